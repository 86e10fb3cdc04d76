"""Finds out what a cluster allows, since services that speak Kafka's protocol leave out parts of it.

Only a definite answer turns a feature off. Silence may be an outage, so it leaves the feature on and is reported.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import ClusterMetadata, ConfigResource, ResourceType

from openmessaging.drivers.kafka.clients import AdminClient, Producer
from openmessaging.drivers.kafka.failures import (
    IF_NO_CONFIGS,
    IF_NO_IDEMPOTENCE,
    IF_NO_TRANSACTIONS,
    TRANSACTION_RIGHTS,
    is_retriable,
    translate_error,
)
from openmessaging.drivers.kafka.membership import GROUP_SETTINGS
from openmessaging.drivers.kafka.settings import Brokers
from openmessaging.drivers.kafka.transactions import FENCED, LOG, TRANSACTIONAL_ID, transactional_settings
from openmessaging.model.driver.checking import Problem, Unanswered
from openmessaging.model.errors import Code, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.threads import in_thread
from openmessaging.transport.failures import NAME_THE_AUTHORITY

logger = logging.getLogger("openmessaging.driver.kafka")

CONNECT_TIMEOUT = 5.0
"""Seconds within which a broker must answer."""
_INIT_PRODUCER_ID = 22
_TRANSACTION_REQUESTS = frozenset((_INIT_PRODUCER_ID, 24, 25, 26, 28))
"""The others are AddPartitionsToTxn, AddOffsetsToTxn, EndTxn and TxnOffsetCommit."""
_NOT_OFFERED = (
    KafkaError.UNSUPPORTED_VERSION,
    KafkaError.UNSUPPORTED_FOR_MESSAGE_FORMAT,
    KafkaError.INVALID_REQUEST,
    KafkaError.POLICY_VIOLATION,
    KafkaError._UNSUPPORTED_FEATURE,
)
_IF_UNVERIFIED = f"{NAME_THE_AUTHORITY}. A certificate that has expired, or names another host, gives the same error"
_EMULATE = "Add emulate=transactions to the URL, or use a cluster that has them"
_STEP_BY_REFUSAL = {
    **dict.fromkeys(_NOT_OFFERED, _EMULATE),
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: TRANSACTION_RIGHTS,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: TRANSACTION_RIGHTS,
    KafkaError.INVALID_TRANSACTION_TIMEOUT: 'Lower "transaction.timeout.ms" in KAFKA_SETTINGS',
}


class Overrides(msgspec.Struct, frozen=True):
    """What the user says that a cluster has. None leaves it to be found out."""

    transactions: bool | None = None
    idempotence: bool | None = None
    describe_configs: bool | None = None


class Feature(msgspec.Struct, frozen=True):
    """Whether the driver uses a feature, with the problem to report if it is missing or in doubt."""

    is_used: bool = True
    problem: Problem | None = None


class Cluster(msgspec.Struct, frozen=True):
    """A cluster as it was found at the time of connecting."""

    brokers: Brokers
    transactions: Feature
    idempotence: Feature

    def problems(self) -> list[Problem]:
        """List what is missing or in doubt."""
        return [each.problem for each in (self.transactions, self.idempotence) if each.problem is not None]


def common_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of clients that neither join a group nor run transactions."""
    return {name: value for name, value in settings.items() if name not in (*GROUP_SETTINGS, TRANSACTIONAL_ID)}


def producer_settings(settings: Mapping[str, Any], *, is_idempotent: bool = True) -> dict[str, Any]:
    """Return the settings of producers, without a transactional id."""
    fixed: dict[str, Any] = {"enable.idempotence": is_idempotent, "acks": "all"}
    if not is_idempotent:
        fixed["max.in.flight"] = 1  # Otherwise a later request could overtake one that is retried.
    return {"queue.buffering.max.messages": 0, **common_settings(settings), **fixed}


async def discover(url: str, settings: Mapping[str, Any], overrides: Overrides) -> tuple[AdminClient, Cluster]:
    """Connect to a cluster, and find out what it allows.

    Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if no broker answers, `Code.UNAUTHORIZED`, and KafkaException for
    settings that a client refuses.
    """
    common = common_settings(settings)
    admin, metadata = await _connect(url, common)
    brokers, offered = await asyncio.gather(
        _describe_brokers(admin, metadata, shows_configs=overrides.describe_configs is not False),
        in_thread(_offered_requests, common),
    )

    probes = _Probes(settings, overrides, brokers, offered)
    transactions = await in_thread(probes.transactions, LOG in metadata.topics)
    idempotence = Feature() if transactions.is_used else await in_thread(probes.idempotence)
    return admin, Cluster(brokers, transactions, idempotence)


async def _connect(url: str, settings: Mapping[str, Any]) -> tuple[AdminClient, ClusterMetadata]:
    failures: deque[KafkaError] = deque(maxlen=1_000)  # The client goes on reporting for as long as it lives.
    admin = await in_thread(AdminClient, {**settings, "error_cb": failures.append})
    try:
        return admin, await _metadata(admin)
    except KafkaException as cause:
        admin.poll(0)  # This runs the error callback.
        if refusals := [each for each in failures if each.code() == KafkaError._AUTHENTICATION]:
            raise translate_error(refusals[0]) from cause

        unverified = [each for each in failures if "certificate verify failed" in each.str()]
        reasons = unverified or failures
        why = f" ({reasons[0].str()})" if reasons else ""
        step = _IF_UNVERIFIED if unverified else "Check the address and that Kafka is running"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: {cause.args[0].str()}{why}", next_step=step) from cause


async def _metadata(admin: AdminClient) -> ClusterMetadata:
    """Return the brokers and topics. It retries, because a starting broker may answer before it joins the cluster."""
    async for _ in Attempts(CONNECT_TIMEOUT, longest=0.2):
        metadata = await in_thread(admin.list_topics, timeout=CONNECT_TIMEOUT)
        if metadata.brokers:
            return metadata
    raise KafkaException(KafkaError(KafkaError._ALL_BROKERS_DOWN, "its brokers have not joined the cluster"))


async def _describe_brokers(admin: AdminClient, metadata: ClusterMetadata, *, shows_configs: bool) -> Brokers:
    partitions = [each for topic in metadata.topics.values() for each in topic.partitions.values()]
    absent = {broker for each in partitions for broker in each.replicas}.difference(metadata.brokers)
    config = await _broker_config(admin, metadata) if shows_configs else {}
    return Brokers(len(metadata.brokers), config, len(absent), shows_configs)


async def _broker_config(admin: AdminClient, metadata: ClusterMetadata) -> dict[str, str]:
    """Return the config of the broker that has just answered, and so is up. It is empty if it cannot be read."""
    broker = metadata.orig_broker_id if metadata.orig_broker_id in metadata.brokers else next(iter(metadata.brokers))
    resource = ConfigResource(ResourceType.BROKER, str(broker))
    try:
        future = admin.describe_configs([resource], request_timeout=CONNECT_TIMEOUT)[resource]
        return {name: entry.value or "" for name, entry in (await asyncio.wrap_future(future)).items()}
    except KafkaException as cause:
        if is_retriable(cause.args[0]):
            logger.warning("the brokers did not send their configs, so Kafka's defaults are assumed. %s", IF_NO_CONFIGS)
        return {}


class _DebugLog:
    """A logger that keeps a client's debug lines, for the answers that librdkafka shows nowhere else."""

    def __init__(self, context: str) -> None:
        self._context = context
        self.text = ""

    def settings(self) -> dict[str, Any]:
        return {"logger": self, "debug": self._context, "log_level": 7}

    def log(self, _level: int, template: str, *arguments: object) -> None:
        self.text += f"{template % arguments}\n"


def _offered_requests(settings: Mapping[str, Any]) -> set[int]:
    """Return the API keys of the requests that a broker offers, or none if it does not answer."""
    log = _DebugLog("feature")
    client = AdminClient({**settings, **log.settings()})
    with suppress(KafkaException):
        client.list_topics(LOG, CONNECT_TIMEOUT)
        client.poll(0)  # Only after an answer is the list certain to be whole.
    return {int(key) for key in re.findall(r"ApiKey \S+ \((\d+)\) Versions", log.text)}


class _Probes:
    """Decides on each feature from the URL, then from what the brokers say of themselves, and last by trying it."""

    def __init__(self, settings: Mapping[str, Any], overrides: Overrides, brokers: Brokers, offered: set[int]) -> None:
        self._producing = {**producer_settings(settings), "log_level": 0}
        self._prefix = settings.get(TRANSACTIONAL_ID)
        self._overrides = overrides
        self._brokers = brokers
        self._missing = _TRANSACTION_REQUESTS - offered if offered else frozenset()
        self._is_unrestricted = bool(offered) and not self._missing and not brokers.has_acls

    def transactions(self, has_log: bool) -> Feature:
        if self._overrides.transactions:
            return Feature()
        if self._overrides.transactions is False or self._overrides.idempotence is False:
            return _without_transactions("the URL turns transactions off", _EMULATE)
        if self._missing:
            return _without_transactions("the brokers offer no transactions", _EMULATE)

        needed = self._brokers.number("transaction.state.log.replication.factor", 1)
        present = self._brokers.count + self._brokers.absent
        if needed > present and not has_log:
            reason = f"transaction.state.log.replication.factor is {needed}, but there are {present} brokers"
            logger.warning("Kafka is used without transactions: %s", reason)  # The others may only be late.
            return _without_transactions(reason, "Lower it in the brokers")

        return Feature() if self._is_unrestricted else self._try_transactions()

    def _try_transactions(self) -> Feature:
        # All probes share an id, since brokers remember each one for days.
        settings = transactional_settings({**self._producing, TRANSACTIONAL_ID: self._prefix}, "probe")
        producer = Producer(settings)
        try:
            producer.list_topics(LOG, CONNECT_TIMEOUT)  # Without a connection the next call pauses for half a second.
            producer.init_transactions(CONNECT_TIMEOUT)
        except KafkaException as cause:
            failure: KafkaError = cause.args[0]
        else:
            return Feature()

        if failure.code() in (*FENCED, KafkaError.CONCURRENT_TRANSACTIONS):  # Another process is probing too.
            return Feature()
        if step := _STEP_BY_REFUSAL.get(failure.code()):
            reason = f"the brokers refuse the transactional id {settings[TRANSACTIONAL_ID]} ({failure.name()})"
            return _without_transactions(reason, step)
        return _in_doubt("transactions", failure, IF_NO_TRANSACTIONS)

    def idempotence(self) -> Feature:
        if self._overrides.idempotence is False:
            return _without_idempotence("the URL turns idempotence off")
        if self._overrides.idempotence or self._is_unrestricted:
            return Feature()
        if _INIT_PRODUCER_ID in self._missing:
            return _without_idempotence("the brokers offer no idempotence")

        try:
            self._await_producer_id()
        except KafkaException as cause:
            failure: KafkaError = cause.args[0]
        else:
            return Feature()

        if failure.code() in _NOT_OFFERED:
            return _without_idempotence(f"the brokers refuse idempotence ({failure.name()})")
        if failure.code() == KafkaError.CLUSTER_AUTHORIZATION_FAILED:  # So is any account that may not write yet.
            step = "Grant WRITE on a topic, or IDEMPOTENT_WRITE before Kafka 2.8, or add idempotence=false to the URL"
            return Feature(problem=Problem("the account may not open an idempotent producer", step, fatal=False))
        return _in_doubt("idempotence", failure, IF_NO_IDEMPOTENCE)

    def _await_producer_id(self) -> None:
        """Wait until an idempotent producer has its id. Raises KafkaException."""
        log = _DebugLog("eos")
        producer = Producer({**self._producing, **log.settings()})
        deadline = time.monotonic() + CONNECT_TIMEOUT
        with suppress(KafkaException):  # The poll raises the cause.
            producer.list_topics(LOG, CONNECT_TIMEOUT)

        while True:
            producer.poll(0.02)
            if "Acquired PID" in log.text:
                return
            for refusal in map(KafkaError, _NOT_OFFERED):  # The client would try again forever.
                if refusal.str() in log.text:
                    raise KafkaException(refusal)
            if time.monotonic() > deadline:
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT))


def _without_transactions(reason: str, step: str) -> Feature:
    effect = "unless they are emulated, a list may be stored in part, and a result may be sent twice after a crash"
    return Feature(False, Problem(f"{reason}: {effect}", step, fatal=False))


def _without_idempotence(reason: str) -> Feature:
    effect = "a message may be stored twice after a lost connection"
    return Feature(False, Problem(f"{reason}: {effect}", "Drop duplicates by their message id", fatal=False))


def _in_doubt(feature: str, failure: KafkaError, step: str) -> Feature:
    logger.warning("Kafka did not confirm that it has %s, which is assumed: %s. %s", feature, failure.str(), step)
    return Feature(problem=Unanswered.of(f"whether the brokers have {feature} ({failure.str()})", step))
