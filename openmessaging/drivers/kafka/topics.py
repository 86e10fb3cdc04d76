"""Queues as topics: metadata and administration."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, TypeVar

import msgspec
from confluent_kafka import OFFSET_INVALID, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
    ResourceType,
    TopicDescription,
)

from openmessaging.drivers.kafka.failures import translate_error
from openmessaging.drivers.naming import Naming
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import Code, OMSRuntimeException, error, unsupported
from openmessaging.model.spi import Durability
from openmessaging.system.threads import in_thread

NAMING = Naming(".")
_HIDDEN = "__"
"""The name prefix of Kafka's internal topics."""
_LONGEST_NAME = 249
_REQUEST_TIMEOUT = 3.0
"""The timeout of one admin request before it is retried, in seconds."""
T = TypeVar("T")


class Topic(msgspec.Struct, frozen=True):
    """The topic metadata needed for sending."""

    native: str
    partitions: int
    durability: Durability
    compact: bool = False


class Topics:
    """Topic administration. `timeout` is in seconds. `partitions` applies to auto-created topics; None disables
    auto-creation."""

    def __init__(self, admin: AdminClient, timeout: float, partitions: int | None) -> None:
        self._admin = admin
        self._timeout = timeout
        self._partitions = partitions
        self._refreshing: asyncio.Task[None] | None = None
        """The running metadata refresh."""

    async def use(self, name: str, partitions: int | None = None) -> Topic:
        """Return a queue's topic, auto-creating it if enabled. Raises OMSDestinationException 1404."""
        count = partitions or self._partitions
        try:
            return await self.find(name)
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND or count is None:
                raise
        try:
            await self.create(name, count, {})
        except OMSRuntimeException as failure:  # it may have been created concurrently
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            await self._await_propagation(name, True)
        return await self.find(name)

    async def find(self, name: str) -> Topic:
        """Return a queue's topic. Raises OMSDestinationException 1404."""
        native = native_name(name)
        found = await self._described(name)
        try:
            config = await self.configuration(name)
        except Exception:  # no permission to read configs: assume the weakest durability
            config = {}
        replicas = len(found.partitions[0].replicas)
        return Topic(
            native,
            len(found.partitions),
            _durability(config, replicas),
            "compact" in config.get("cleanup.policy", ""),
        )

    async def _described(self, name: str) -> TopicDescription:
        native = native_name(name)

        async def ask(seconds: float) -> TopicDescription:
            options = {"request_timeout": seconds}
            return await awaited(self._admin.describe_topics(TopicCollection([native]), **options)[native], name)

        return await self._retry(ask)

    async def _retry(self, ask: Callable[[float], Awaitable[T]]) -> T:
        """Run a read-only request, retrying while a topic is new or a broker has just started.

        Each retry refreshes the metadata, or the client would use stale partition leaders for 90 seconds.
        """
        until = time.monotonic() + self._timeout
        while True:
            left = until - time.monotonic()
            try:
                return await ask(min(max(left, 0.1), _REQUEST_TIMEOUT))
            except OMSRuntimeException as failure:
                if failure.code not in (Code.REQUEST_TIMEOUT, Code.SERVICE_NOT_AVAILABLE) or left < 0.1:
                    raise
                if self._refreshing is None or self._refreshing.done():  # shared by all waiting requests
                    self._refreshing = asyncio.ensure_future(self._refresh_metadata())
                await asyncio.wait([self._refreshing], timeout=left)
                await asyncio.sleep(0.1)

    async def _refresh_metadata(self) -> None:
        with contextlib.suppress(KafkaException):
            await in_thread(self._admin.list_topics, timeout=_REQUEST_TIMEOUT)

    async def configuration(self, name: str) -> dict[str, str]:
        """A topic's configuration, including broker defaults."""
        resource = ConfigResource(ResourceType.TOPIC, native_name(name))

        async def ask(seconds: float) -> dict[str, ConfigEntry]:
            return await awaited(self._admin.describe_configs([resource], request_timeout=seconds)[resource], name)

        return {each.name: each.value or "" for each in (await self._retry(ask)).values()}

    async def create(self, name: str, partitions: int, config: Mapping[str, Any]) -> None:
        """Create a topic. Raises 1406, 1418, or OMSUnsupportException for a setting that Kafka lacks."""
        topic = NewTopic(native_name(name), partitions, -1, config=native_config(config))
        await awaited(self._admin.create_topics([topic], request_timeout=self._timeout)[topic.topic], name)
        await self._await_propagation(name, True)

    async def _await_propagation(self, name: str, exists: bool) -> None:
        """Wait until a topic's creation or deletion has propagated to the brokers."""
        until = time.monotonic() + self._timeout
        while time.monotonic() < until:
            try:
                await self._described(name)
                found = True
            except OMSRuntimeException as failure:
                if failure.code != Code.DESTINATION_NOT_FOUND:
                    raise
                found = False
            if found is exists:
                return
            await asyncio.sleep(0.01)

    async def update(self, name: str, config: Mapping[str, Any]) -> None:
        """Change settings. Raises 1404, 1418, OMSUnsupportException."""
        await self.find(name)
        resource = ConfigResource(ResourceType.TOPIC, native_name(name))
        for key, value in native_config(config).items():
            entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
            resource.add_incremental_config(entry)
        if config:
            changed = self._admin.incremental_alter_configs([resource], request_timeout=self._timeout)
            await awaited(changed[resource], name)

    async def delete(self, name: str) -> None:
        """Delete a topic. Raises 1404."""
        native = native_name(name)
        await awaited(self._admin.delete_topics([native], request_timeout=self._timeout)[native], name)
        await self._await_propagation(name, False)

    async def offsets(self, name: str, partitions: int) -> list[tuple[int, int]]:
        """(first, next) offset per partition."""
        native = native_name(name)
        first, last = await asyncio.gather(
            self.list_offsets([(TopicPartition(native, each), OffsetSpec.earliest()) for each in range(partitions)]),
            self.list_offsets([(TopicPartition(native, each), OffsetSpec.latest()) for each in range(partitions)]),
        )
        return list(zip(first, last, strict=True))

    async def list_offsets(self, wanted: Sequence[tuple[TopicPartition, Any]]) -> list[int]:
        """Resolve offset specs; -1 for a timestamp after the last message."""

        async def ask(seconds: float) -> list[int]:
            futures = self._admin.list_offsets(dict(wanted), request_timeout=seconds)
            found = await asyncio.gather(*[awaited(futures[each], each.topic) for each, _ in wanted])
            if any(each.offset == OFFSET_INVALID for each in found):  # the only sign of a broken connection
                step = "Try again when Kafka answers"
                raise error(1503, f"{wanted[0][0].topic}: the broker returned no offsets", next_step=step)
            return [each.offset for each in found]

        return await self._retry(ask)

    async def purge(self, name: str) -> int:
        """Delete all records and return their number, which includes transaction markers."""
        topic = await self.find(name)
        spans = await self.offsets(name, topic.partitions)
        ends = [TopicPartition(topic.native, each, end) for each, (_, end) in enumerate(spans)]
        deleted = self._admin.delete_records(ends, request_timeout=self._timeout)
        await asyncio.gather(*[awaited(each, name) for each in deleted.values()])
        return sum(end - first for first, end in spans)

    async def all_partitions(self) -> list[TopicPartition]:
        """All partitions of all topics."""
        try:
            metadata = await in_thread(self._admin.list_topics, timeout=self._timeout)
        except KafkaException as failure:
            raise translate_error(failure) from failure
        return [TopicPartition(each, at) for each, topic in metadata.topics.items() for at in topic.partitions]

    async def names(self) -> list[str]:
        """Full names of all queues, sorted."""
        natives = {each.topic for each in await self.all_partitions() if not each.topic.startswith(_HIDDEN)}
        found = map(NAMING.full, natives)
        return sorted(each[0] for each in found if each is not None and each[1] is None)

    async def namespaces(self) -> list[str]:
        """Namespaces that have queues, and the default one, sorted."""
        return sorted({DEFAULT_NAMESPACE, *(split_name(name)[0] for name in await self.names())})

    async def list(self, namespace: str) -> list[str]:
        """Full names of the queues of a namespace. Raises 1405 where there is none."""
        found = [name for name in await self.names() if split_name(name)[0] == namespace]
        if not found and namespace != DEFAULT_NAMESPACE:
            raise error(1405, f"namespace {namespace!r} has no queue", next_step="Create one in it")
        return found


def native_name(name: str) -> str:
    """The topic of a queue. Raises OMSRuntimeException 1418 for a name that is too long for Kafka."""
    native = NAMING.native(name)
    if len(native) > _LONGEST_NAME:
        raise error(1418, f"topic {native!r} has over {_LONGEST_NAME} characters", next_step="Use a shorter name")
    return native


def native_config(config: Mapping[str, Any]) -> dict[str, str]:
    """Convert queue settings to topic configs. Raises OMSUnsupportException for one that Kafka lacks."""
    given: dict[str, str] = {}
    for name, value in config.items():
        if value is None:
            continue
        match name:
            case "retention" if value == "keep":
                given.setdefault("retention.ms", "-1")
            case "retention_age":
                given["retention.ms"] = str(int(value * 1000))
            case "retention_bytes":
                given["retention.bytes"] = str(value)
            case "compact":
                given["cleanup.policy"] = "compact" if value else "delete"
            case "tombstone_age":
                given["delete.retention.ms"] = str(int(value * 1000))
            case _:
                raise unsupported(f"{name}={value!r}", next_step="Kafka retains by age, size or compaction")
    return given


def config_of(native: Mapping[str, str]) -> dict[str, Any]:
    """Convert topic configs to queue settings."""
    age, size = int(native.get("retention.ms") or -1), int(native.get("retention.bytes") or -1)
    compact = "compact" in native.get("cleanup.policy", "")
    return {
        "retention": "keep",
        "retention_age": None if age < 0 or compact else age / 1000,
        "retention_bytes": None if size < 0 else size,
        "compact": compact,
        "tombstone_age": int(native.get("delete.retention.ms") or 86_400_000) / 1000,
    }


def _durability(config: Mapping[str, str], replicas: int) -> Durability:
    """The durability of a message acknowledged by all in-sync replicas."""
    if config.get("flush.messages") != "1":
        return Durability.MEMORY
    in_sync = int(config.get("min.insync.replicas") or 1)
    return Durability.QUORUM if replicas > 1 and in_sync > replicas // 2 else Durability.FSYNC


async def awaited(future: Future[T], what: str) -> T:
    """Await an admin client future. Raises OMSRuntimeException."""
    try:
        return await asyncio.wrap_future(future)
    except KafkaException as failure:
        raise translate_error(failure, what) from failure
