"""Queues as topics: metadata and administration."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any

import msgspec
from confluent_kafka import OFFSET_INVALID, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
    ResourceType,
    TopicDescription,
)

from openmessaging.drivers.kafka.clients import AdminClient
from openmessaging.drivers.kafka.contact import is_cut_off, log_replaced
from openmessaging.drivers.kafka.creation import Creator
from openmessaging.drivers.kafka.failures import IF_NO_CONFIGS, UNANSWERED, translate_error
from openmessaging.drivers.kafka.login import blame_login
from openmessaging.drivers.kafka.settings import (
    LARGEST,
    POLICY,
    Brokers,
    changes,
    durability_of,
    is_compacted,
    overruled,
)
from openmessaging.drivers.naming import Naming, in_use
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.model.spi import Durability
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import detach
from openmessaging.system.threads import in_thread

logger = logging.getLogger("openmessaging.driver.kafka")
NAMING = Naming(".")
UNSEEN = (Code.DESTINATION_NOT_FOUND, Code.FORBIDDEN)
"""The error codes for a topic or group that does not exist, or that the account may not describe."""
_INTERNAL = re.compile(r"__(?![0-9a-f]{2})")
"""The prefix of Kafka's internal topics."""
_LONGEST_NAME = 249
_REQUEST_TIMEOUT = 3.0
"""The timeout of one admin request before it is retried, in seconds."""
_GLANCE = 1.0
"""The timeout of a request whose answer can be done without, in seconds."""


class Topic(msgspec.Struct, frozen=True):
    """A queue's topic."""

    name: str
    """The queue's full name."""
    native: str
    partitions: int
    replicas: int
    config: dict[str, str]
    """The topic's configs, including the brokers' defaults. Empty if the account may not read it."""
    rights: frozenset[str] | None
    """The account's authorized operations; None if the broker does not report them."""
    durability: Durability
    compact: bool
    max_bytes: int
    """The size of the largest record; 0 if unknown."""
    id: str
    """Kafka's topic id, which changes when the topic is recreated."""
    partitioner: str | None = None
    """The partitioner's name, once it is configured or detected."""

    def allows(self, operation: str) -> bool:
        """Whether the account has a permission such as READ. True if its permissions are unknown."""
        return self.rights is None or operation in self.rights


class Topics:
    """Topic administration. `timeout` is in seconds. `partitions` applies to auto-created topics; None disables
    auto-creation. `replicas` is the replication factor of new topics; None derives it from the cluster. `settings`
    are those of a client that takes over from `admin`."""

    def __init__(
        self,
        admin: AdminClient,
        settings: dict[str, Any],
        brokers: Brokers,
        timeout: float,
        partitions: int | None,
        replicas: int | None,
    ) -> None:
        self.admin = admin
        self._settings = settings
        self._former: AdminClient | None = None
        """The client that was replaced, kept so that its requests end with their timeouts."""
        self.brokers = brokers
        self._has_seen_configs = bool(brokers.config)
        self._timeout = timeout
        self.new_partitions = partitions
        self.creates = partitions is not None
        self._creator = Creator(self._request_creation, brokers, replicas)
        self._refreshing: asyncio.Task[None] | None = None
        """The running metadata refresh."""
        self._new: dict[str, float] = {}
        """For each topic that was just created, the time until which a broker that lags may not know it."""

    async def native(self, name: str) -> str:
        """The name of a queue's topic. Raises `Code.BAD_PARAMETER` if it is too long for Kafka."""
        native = await in_use(NAMING.spellings(name), self._exists)
        if len(native) > _LONGEST_NAME:
            raise bad_argument(f"topic {native!r} has over {_LONGEST_NAME} characters", next_step="Use a shorter name")
        return native

    async def _exists(self, native: str) -> bool:
        try:
            return len(native) <= _LONGEST_NAME and bool(await self._described(native))
        except OMSRuntimeException as failure:
            if failure.code not in UNSEEN:
                raise
            return False

    async def use(self, name: str, partitions: int | None = None, config: Mapping[str, Any] | None = None) -> Topic:
        """Return a queue's topic. A missing one is created if auto-creation is on or `partitions` is given.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """
        count = partitions or self.new_partitions
        try:
            return await self.find(name)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND or count is None:
                raise
        try:
            await self.create(name, count, config or {})
        except OMSRuntimeException as failure:  # it may have been created concurrently
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            await self._await_propagation(await self.native(name), True)
        return await self.find(name)

    async def find(self, name: str) -> Topic:
        """Return a queue's topic. Raises `Code.DESTINATION_NOT_FOUND`."""
        native = await self.native(name)
        found = await self._described_once_known(native)
        allowed = found.authorized_operations
        rights = frozenset(each.name for each in allowed) if allowed else None
        config: dict[str, str] = {}
        if rights is None or "DESCRIBE_CONFIGS" in rights:
            config = await self._configuration_if_shown(native)
        replicas = len(found.partitions[0].replicas)
        facts = durability_of(config, replicas), is_compacted(config), int(config.get(LARGEST) or 0)
        return Topic(name, native, len(found.partitions), replicas, config, rights, *facts, str(found.topic_id))

    async def _described_once_known(self, native: str) -> TopicDescription:
        attempts = Attempts(first=0.02, longest=0.05)
        while True:
            try:
                return await self._described(native)
            except OMSRuntimeException as failure:
                if failure.code != Code.DESTINATION_NOT_FOUND or time.monotonic() > self._new.get(native, 0.0):
                    raise
                await attempts.pause()

    async def _described(self, native: str) -> TopicDescription:
        async def ask(seconds: float) -> TopicDescription:
            options = {"request_timeout": seconds, "include_authorized_operations": True}
            asked: Future[TopicDescription] = self.admin.describe_topics(TopicCollection([native]), **options)[native]
            return await self.awaited(asked, native)

        return await self._retry(ask)

    async def are_current(self, topics: Sequence[Topic]) -> list[bool | OMSRuntimeException]:
        """Whether each topic still has its id and number of partitions, or the error for it, from one request."""
        if not topics:
            return []
        natives = TopicCollection(list({topic.native for topic in topics}))
        answers = self.admin.describe_topics(natives, request_timeout=_REQUEST_TIMEOUT)
        found: list[bool | OMSRuntimeException] = []
        for topic in topics:
            try:
                now = await self.awaited(answers[topic.native], topic.native)
                found.append((len(now.partitions), str(now.topic_id)) == (topic.partitions, topic.id))
            except OMSRuntimeException as failure:
                found.append(failure)
        return found

    async def _retry[T](self, ask: Callable[[float], Awaitable[T]]) -> T:
        """Run a read-only request, retrying while a topic is new or a broker has just started.

        Each retry refreshes the metadata, or the client would use stale partition leaders for 90 seconds.
        """
        attempts = Attempts(self._timeout, longest=0.2)
        while True:
            left = attempts.left
            try:
                return await ask(min(max(left, 0.1), _REQUEST_TIMEOUT))
            except OMSRuntimeException as failure:
                if failure.code not in UNANSWERED or left < 0.1:
                    raise
                await asyncio.wait([self._refresh()], timeout=left)
                await attempts.pause()

    async def awaited[T](self, future: Future[T], what: str, right: str = "") -> T:
        """Await a future of the admin client. Raises OMSRuntimeException; see `translate_error`."""
        try:
            return await asyncio.wrap_future(future)
        except KafkaException as cause:
            failure = translate_error(cause, what, right)
            if failure.code in UNANSWERED:
                self._refresh()
            raise blame_login(failure, self._settings) from cause

    def _refresh(self) -> asyncio.Task[None]:
        """Start a refresh of the metadata, or return the one that runs."""
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = detach("kafka-metadata-refresh", in_thread(self._refresh_or_replace))
        return self._refreshing

    def _refresh_or_replace(self) -> None:
        """Have the client ask for all metadata, and replace it if only a new one gets that; see `contact.py`."""
        if not is_cut_off(self.admin, None, _REQUEST_TIMEOUT):
            return
        with contextlib.suppress(KafkaException):
            fresh = AdminClient(self._settings)
            if fresh.list_topics(timeout=_REQUEST_TIMEOUT).brokers and is_cut_off(self.admin, None, _REQUEST_TIMEOUT):
                log_replaced("describes topics")
                self._former, self.admin = self.admin, fresh

    async def _configuration_if_shown(self, native: str) -> dict[str, str]:
        """Return a topic's configs, or an empty dict if the brokers do not let this client read them.

        A topic without configs is assumed to have the weakest durability.

        Raises OMSRuntimeException if brokers that have shown configs before do not answer, because that is an outage.
        """
        if not self.brokers.shows_configs:
            return {}

        try:
            config = await self._configuration(native)
        except OMSRuntimeException as failure:
            if failure.code not in UNANSWERED:
                return {}
            if self._has_seen_configs:
                raise

            logger.warning("the compaction and size limit of %s are unknown. %s", native, IF_NO_CONFIGS)
            return {}

        self._has_seen_configs = True
        return config

    async def _configuration(self, native: str) -> dict[str, str]:
        resource = ConfigResource(ResourceType.TOPIC, native)

        async def ask(seconds: float) -> dict[str, ConfigEntry]:
            futures = self.admin.describe_configs([resource], request_timeout=seconds)
            asked: Future[dict[str, ConfigEntry]] = futures[resource]
            return await self.awaited(asked, native)

        attempts = Attempts(_REQUEST_TIMEOUT, first=0.02, longest=0.05)
        while True:
            try:
                return {each.name: each.value or "" for each in (await self._retry(ask)).values()}
            except OMSRuntimeException as failure:  # this request may go to a broker that does not know a new topic yet
                if failure.code != Code.DESTINATION_NOT_FOUND or not await attempts.pause():
                    raise

    async def create(self, name: str, partitions: int, config: Mapping[str, Any], dry_run: bool = False) -> None:
        """Create a topic.

        Raises `Code.DESTINATION_ALREADY_EXISTS`, `Code.BAD_PARAMETER`, or OMSUnsupportException for a setting that
        Kafka lacks.
        """
        native = await self.native(name)
        try:
            await self._creator.create(native, partitions, config, dry_run=dry_run)
        except OMSRuntimeException as failure:
            is_refused = failure.code in (Code.FORBIDDEN, Code.BAD_PARAMETER, Code.BAD_REQUEST)
            is_from_kafka = failure.__cause__ is not None
            if is_refused and is_from_kafka and await self._exists(native):  # Kafka checks that last.
                reason = f"topic {native!r} exists"
                raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step="Use another name") from failure
            raise
        if dry_run:
            return

        await self._await_propagation(native, True)
        if config and (differences := overruled(config, await self._configuration_if_shown(native))):
            logger.warning("the cluster has overruled settings of the topic %s: %s", native, ", ".join(differences))

    async def _request_creation(self, topic: NewTopic, *, dry_run: bool) -> None:
        answers = self.admin.create_topics([topic], request_timeout=self._timeout, validate_only=dry_run)
        await self.awaited(answers[topic.topic], topic.topic, "CREATE")

    async def _await_propagation(self, native: str, exists: bool) -> None:
        """Wait until a topic's creation or deletion has propagated to the brokers."""
        await self._await_brokers(lambda: self._exists(native), exists)
        now = time.monotonic()
        self._new = {each: until for each, until in self._new.items() if until > now and each != native}
        if exists and self.brokers.count > 1:  # the polls may all have missed one of them
            self._new[native] = now + _REQUEST_TIMEOUT

    async def _await_brokers(self, read: Callable[[], Awaitable[bool]], wanted: bool) -> None:
        """Poll until `read` returns `wanted` several times in a row, because each request may go to another broker."""
        agreed = 0
        async for _ in Attempts(self._timeout, first=0.01, longest=0.02):
            agreed = agreed + 1 if await read() is wanted else 0
            if agreed >= min(2 * self.brokers.count - 1, 5):
                return

    async def update(self, name: str, config: Mapping[str, Any]) -> None:
        """Change the settings that differ, and log that.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` or OMSUnsupportException.
        """
        topic = await self.find(name)
        changed = changes(config, topic.config, topic.replicas)
        if not changed:
            return
        await self.alter(topic, changed)
        logger.warning("the topic %s was changed: %s", topic.native, described_changes(changed, topic))

        async def is_seen() -> bool:
            return await self._configuration(topic.native) != topic.config

        if topic.config:
            await self._await_brokers(is_seen, True)

    async def alter(self, topic: Topic, configs: Mapping[str, str], *, dry_run: bool = False) -> None:
        """Set configs of a topic. Raises `Code.FORBIDDEN`, `Code.BAD_PARAMETER` or OMSUnsupportException."""
        resource = ConfigResource(ResourceType.TOPIC, topic.native)
        for key, value in configs.items():
            resource.add_incremental_config(ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET))

        answers = self.admin.incremental_alter_configs([resource], request_timeout=self._timeout, validate_only=dry_run)
        await self.awaited(answers[resource], topic.name, "ALTER_CONFIGS")

    async def delete(self, name: str) -> None:
        """Delete a topic. Raises `Code.DESTINATION_NOT_FOUND`."""
        native = await self.native(name)
        await self.awaited(self.admin.delete_topics([native], request_timeout=self._timeout)[native], name, "DELETE")
        await self._await_propagation(native, False)

    async def offsets(self, topic: Topic) -> list[tuple[int, int]]:
        """(first, next) offset per partition."""
        numbers = range(topic.partitions)
        first, last = await asyncio.gather(
            self.list_offsets([(TopicPartition(topic.native, each), OffsetSpec.earliest()) for each in numbers]),
            self.list_offsets([(TopicPartition(topic.native, each), OffsetSpec.latest()) for each in numbers]),
        )
        return list(zip(first, last, strict=True))

    async def newest_times(self, topic: Topic) -> list[int]:
        """The timestamp in ms of each partition's newest record; -1 if it has none, or the brokers do not tell."""
        places = [TopicPartition(topic.native, each) for each in range(topic.partitions)]
        wanted = {place: OffsetSpec.max_timestamp() for place in places}
        answers = self.admin.list_offsets(wanted, request_timeout=_GLANCE)

        futures = [asyncio.wrap_future(answers[place]) for place in places]
        found = await asyncio.gather(*futures, return_exceptions=True)
        return [-1 if isinstance(each, BaseException) else each.timestamp for each in found]

    async def probe(self, topic: Topic, partitions: Sequence[int]) -> None:
        """Return once the leaders of these partitions have answered."""
        if partitions:
            await self.list_offsets([(TopicPartition(topic.native, each), OffsetSpec.latest()) for each in partitions])

    async def list_offsets(self, wanted: Sequence[tuple[TopicPartition, Any]]) -> list[int]:
        """Resolve offset specs; -1 for a timestamp after the last message."""

        async def ask(seconds: float) -> list[int]:
            futures = self.admin.list_offsets(dict(wanted), request_timeout=seconds)
            try:
                found = await asyncio.gather(*[self.awaited(futures[each], each.topic) for each, _ in wanted])
            except OMSRuntimeException as failure:
                if failure.code == Code.DESTINATION_NOT_FOUND and await self._exists(wanted[0][0].topic):
                    raise error(
                        Code.SERVICE_NOT_AVAILABLE,
                        failure.reason,
                        next_step="Try again when the partition's leader knows the topic",
                    ) from failure
                raise
            if any(each.offset == OFFSET_INVALID for each in found):  # the only sign of a broken connection
                step = "Try again when Kafka answers"
                reason = f"{wanted[0][0].topic}: the broker returned no offsets"
                raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step)
            return [each.offset for each in found]

        return await self._retry(ask)

    async def purge(self, name: str) -> int:
        """Delete all records and return their number, which includes transaction markers."""
        topic = await self.find(name)
        if "delete" not in topic.config.get(POLICY, "delete"):
            raise unsupported("purging a compacted topic", next_step="Delete the queue, and create it again")
        spans = await self.offsets(topic)
        ends = [TopicPartition(topic.native, each, end) for each, (_, end) in enumerate(spans)]
        deleted = self.admin.delete_records(ends, request_timeout=self._timeout)
        await asyncio.gather(*[self.awaited(each, name, "DELETE") for each in deleted.values()])
        return sum(end - first for first, end in spans)

    async def all_partitions(self) -> list[TopicPartition]:
        """All partitions of all topics."""
        try:
            metadata = await in_thread(self.admin.list_topics, timeout=self._timeout)
        except KafkaException as failure:
            self._refresh()
            raise blame_login(translate_error(failure), self._settings) from failure
        return [TopicPartition(each, at) for each, topic in metadata.topics.items() for at in topic.partitions]

    async def names(self) -> list[str]:
        """Full names of all queues, sorted."""
        natives = {each.topic for each in await self.all_partitions() if not _INTERNAL.match(each.topic)}
        return sorted({name for name in map(NAMING.queue_of, natives) if name is not None})

    async def namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one, sorted."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in await self.names())})

    async def list(self, namespace: str) -> list[str]:
        """Full names of the queues of a namespace. Raises `Code.NAMESPACE_NOT_FOUND` where there is none."""
        found = [name for name in await self.names() if split_name(name)[0] == namespace]
        if not found and namespace != DEFAULT_NAMESPACE:
            raise error(Code.NAMESPACE_NOT_FOUND, f"namespace {namespace!r} has no queue", next_step="Create one in it")
        return found


def described_changes(changed: Mapping[str, str], topic: Topic) -> str:
    """Format changed configs with their old and new values, for a log or error message."""
    return ", ".join(f"{name} from {topic.config.get(name, 'unknown')} to {value}" for name, value in changed.items())
