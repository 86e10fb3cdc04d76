"""Creates topics on clusters whose policy may refuse the driver's tuning, or what the user asks for."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, Protocol

from confluent_kafka import KafkaError
from confluent_kafka.admin import NewTopic

from openmessaging.drivers.kafka.failures import kafka_code
from openmessaging.drivers.kafka.settings import BROKERS_CHOICE, IN_SYNC, Brokers, topic_variants
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException

logger = logging.getLogger("openmessaging.driver.kafka")

_BY_POLICY = (KafkaError.POLICY_VIOLATION, KafkaError.INVALID_CONFIG, KafkaError.INVALID_REQUEST)
"""INVALID_REPLICATION_FACTOR is not among them: it is also the answer while a broker is down."""


class CreateRequest(Protocol):
    """A function that sends one CreateTopics request."""

    async def __call__(self, topic: NewTopic, *, dry_run: bool) -> None:
        """Create a topic, or only validate it. Raises OMSRuntimeException."""


class Creator:
    """Creates topics with as much tuning as a cluster accepts. `replicas` is the factor that the user has set."""

    def __init__(self, request: CreateRequest, brokers: Brokers, replicas: int | None) -> None:
        self._request = request
        self._brokers = brokers
        self._replicas = replicas

    async def create(self, native: str, partitions: int, config: Mapping[str, Any], *, dry_run: bool) -> None:
        """Create a topic. Raises OMSUnsupportException if only its compaction is refused, or the brokers' error."""
        try:
            await self._create_best(native, partitions, config, dry_run=dry_run)
        except OMSRuntimeException as failure:
            may_be_compaction = config.get("compact") and kafka_code(failure) in _BY_POLICY
            if not may_be_compaction or not await self._accepts(native, partitions, {**config, "compact": None}):
                raise

            reason = f"the cluster refuses compaction ({failure.reason})"
            step = "Leave out `compact`, or add emulate=table to the URL, which then keeps every message"
            raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field="compact") from failure

    async def _accepts(self, native: str, partitions: int, config: Mapping[str, Any]) -> bool:
        try:
            await self._create_best(native, partitions, config, dry_run=True)
        except OMSRuntimeException:
            return False
        return True

    async def _create_best(self, native: str, partitions: int, config: Mapping[str, Any], *, dry_run: bool) -> None:
        variants = list(topic_variants(config, self._brokers, self._replicas))
        best_factor, best_configs = variants[0]
        refusals = []
        for factor, configs in variants:
            try:
                await self._request(NewTopic(native, partitions, factor, config=configs), dry_run=dry_run)
            except OMSRuntimeException as failure:
                is_wrong_guess = factor != best_factor and failure.code in (Code.BAD_PARAMETER, Code.BAD_REQUEST)
                if kafka_code(failure) in _BY_POLICY:
                    refusals.append(failure)
                elif not is_wrong_guess:
                    raise
                continue

            if not dry_run:
                self._log_concessions(native, factor, sorted(best_configs.keys() - configs))
            return

        raise refusals[-1]  # It had the least tuning, so it is about the user's own settings.

    def _log_concessions(self, native: str, factor: int, left_out: list[str]) -> None:
        if left_out:
            level = logging.WARNING if IN_SYNC in left_out else logging.INFO
            logger.log(
                level,
                "the topic %s has the cluster's own %s, as the cluster's policy requires",
                native,
                " and ".join(left_out),
            )

        if factor == BROKERS_CHOICE:
            logger.warning(
                "the topic %s has the cluster's own replication factor, as the cluster's policy requires", native
            )
        elif self._brokers.absent and factor == self._brokers.count:
            logger.warning("the topic %s has %d replicas, as the other brokers were down", native, factor)
