"""Sending, with producers created per partition on demand. All messages of a `put` are sent together."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import Any

import pulsar

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome, check_partition
from openmessaging.drivers.pulsar.codec import to_message
from openmessaging.drivers.pulsar.connection import Connection
from openmessaging.drivers.pulsar.failures import translate_error
from openmessaging.drivers.pulsar.offsets import Layout, position_in
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.drivers.pulsar.topics import Topic, Topics
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.model.timing import unpack_times
from openmessaging.system.loops import settle

_BATCH_DELAY_MS = 1
"""The client's batching delay."""
_MAX_UNBATCHED = 20
"""Sends of up to this many messages are not batched, because a whole entry goes to one consumer."""
_LONGEST_MS = (1 << 31) - 1
"""The longest send timeout that the client takes."""
_PENDING = 100_000
_ALONE = ("chunking_enabled", "producer_name", "access_mode")
"""Settings with which a partition has one producer, which does not batch."""


class _Batch:
    """A batch in flight. The client reports each message from its own threads, in any order."""

    def __init__(self, loop: asyncio.AbstractEventLoop, messages: int) -> None:
        self.done: asyncio.Future[None] = loop.create_future()
        self.failure: Any = None
        self._loop = loop
        self._messages = messages
        self._places: list[Any] = []
        self._numbers = count(1)

    def base_offset(self, layout: Layout) -> int:
        """The first message's offset, or -1 unless the offsets are consecutive. They are within one entry, whose
        messages the client reports in order."""
        first, last = layout.offset(*position_in(self._places[0])), layout.offset(*position_in(self._places[-1]))
        return first if first is not None and last == first + self._messages - 1 else -1

    @property
    def last_ledger(self) -> int:
        """The ledger of the message that was stored last."""
        return int(self._places[-1].ledger_id())

    @property
    def entries(self) -> set[tuple[int, int]]:
        """The ledgers and entries of its stored messages."""
        return {position_in(each)[:2] for each in self._places}

    def on_sent(self, result: Any, message_id: Any) -> None:
        """The client's callback."""
        if result.value:
            self.failed(result)
        else:
            self._places.append(message_id)
            self._count()

    def failed(self, failure: Any) -> None:
        """Record that a message was not stored."""
        self.failure = self.failure or failure
        self._count()

    def _count(self) -> None:
        if next(self._numbers) == self._messages:
            with suppress(RuntimeError):  # the loop is closed, and the client's thread cannot handle an exception
                self._loop.call_soon_threadsafe(settle, self.done, None, None)


class _Declared(pulsar.schema.BytesSchema):  # type: ignore[misc] # the client has no types
    """A topic's schema, for bodies that are encoded already."""

    def __init__(self, info: Any) -> None:
        super().__init__()
        self._schema_info = info


class Sender:
    """Sends batches through cached producers."""

    def __init__(self, connection: Connection, topics: Topics, settings: Settings) -> None:
        self._connection = connection
        self._topics = topics
        self._settings = settings
        given = settings.producer
        self._batches = given.get("batching_enabled", True) and not any(given.get(name) for name in _ALONE)
        self._loop = asyncio.get_running_loop()
        self._producers: dict[tuple[str, bool], tuple[Topic, Any]] = {}
        """By partition and whether batching is enabled."""
        self._opening: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._round_robin: dict[str, int] = {}

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches independently."""
        many = self._batches and sum(outgoing.batch.count for outgoing in batches) > _MAX_UNBATCHED
        refused: dict[tuple[str, int | None], OMSRuntimeException] = {}
        started: list[OMSRuntimeException | tuple[Topic, int, _Batch]] = []
        for outgoing in batches:
            place = outgoing.destination, outgoing.partition
            try:
                started.append(refused.get(place) or await self._start(outgoing, many))
            # Remembered, or each batch for that partition would wait for the same error.
            except OMSRuntimeException as failure:
                started.append(refused.setdefault(place, failure))
        outcomes = [each if isinstance(each, OMSRuntimeException) else await self._finished(*each) for each in started]
        if strays := [each for each in started if isinstance(each, tuple) and each[0].deleted]:
            await self._take_back(strays)
        return outcomes

    async def _take_back(self, strays: Sequence[tuple[Topic, int, _Batch]]) -> None:
        """Remove what was sent to deleted topics, because it would keep them from being created again."""
        entries: defaultdict[str, set[tuple[int, int]]] = defaultdict(set)
        for topic, partition, batch in strays:
            entries[topic.names[partition]] |= batch.entries
        for topic in {topic for topic, _, _ in strays}:
            await self.drop(topic.names)
            with suppress(OMSRuntimeException):  # creating the queue names what is left
                await self._topics.remove_leftovers(topic, {name: len(each) for name, each in entries.items()})

    async def _start(self, outgoing: OutgoingBatch, many: bool) -> OMSRuntimeException | tuple[Topic, int, _Batch]:
        queue, partition = outgoing.destination, outgoing.partition
        topic = await self._topics.get(queue)
        if partition is None:
            partition = self._round_robin[queue] = (self._round_robin.get(queue, -1) + 1) % len(topic.names)
        elif not 0 <= partition < len(topic.names):
            topic = await self._topics.look_up(queue)
            check_partition(queue, partition, len(topic.names))
        records = unpacked(outgoing)
        if topic.compact and not all(record.message_key for record in records):
            reason = f"{queue} is compacted, so its messages need a key"
            return bad_argument(reason, next_step="Give each message a key", field="messageKey")
        dues = outgoing.timing.dues if outgoing.timing is not None else None
        delayed = dues is not None
        if dues is not None and (ttl := await self._topics.ttl(topic)):
            delay = max(unpack_times(dues, len(records))) / 1000 - time.time()
            if delay >= ttl:
                reason = (
                    f"Pulsar drops messages of {queue} after {ttl} s, so one delayed by {delay:.0f} s would be lost"
                )
                return bad_argument(reason, next_step="Shorten the delay, or raise messageTTL", field="delayTime")
        # The client sends a delayed message at once, overtaking its open batch. Deduplication relies on rising sequence
        # ids, so the broker would drop the overtaken messages and still confirm them.
        producer = await self._producer(topic, topic.names[partition], many and not delayed)
        batch = _Batch(self._loop, len(records))
        self._produce(producer, records, batch, delayed)
        return topic, partition, batch

    def _produce(self, producer: Any, records: Sequence[Record], batch: _Batch, delayed: bool) -> None:
        for record in records:
            try:
                producer.send_async(record.data, batch.on_sent, **to_message(record, delayed))
            except pulsar.PulsarException as failure:
                batch.failed(failure)

    async def _finished(self, topic: Topic, partition: int, batch: _Batch) -> Outcome:
        await batch.done
        if batch.failure is not None:
            failure = translate_error(batch.failure)
            if failure.code in (Code.DESTINATION_NOT_FOUND, Code.SERVICE_NOT_AVAILABLE):  # deleted, or made again
                self._topics.forget(topic.queue)
                await self.drop(topic.names[partition : partition + 1])
            return failure
        if not await self._topics.owns(topic, partition, batch.last_ledger):
            reason = f"the queue {topic.queue} was deleted"
            return error(Code.DESTINATION_NOT_FOUND, reason, next_step="Create it, and send again")
        offset = batch.base_offset(topic.layouts[partition])
        return Placement(partition, offset, time.time_ns() // 1_000_000, self._settings.durability)

    async def _producer(self, topic: Topic, name: str, many: bool) -> Any:
        found = self._producers.get((name, many))
        if found is None or found[0] is not topic:
            async with self._opening[name]:
                found = self._producers.get((name, many))
                if found is None or found[0] is not topic:
                    if found is not None:  # of an earlier topic with this name
                        await self._connection.release(self._producers.pop((name, many))[1])
                    own = {
                        "send_timeout_millis": int(min(self._settings.send_timeout * 1000, _LONGEST_MS)),
                        "max_pending_messages": _PENDING,
                        "batching_max_publish_delay_ms": _BATCH_DELAY_MS,
                        # An entry goes to one consumer of a group: with order per key, it must have one key.
                        "batching_type": pulsar.BatchingType.KeyBased,
                    }
                    arguments = {**own, **self._settings.producer, "batching_enabled": many}
                    found = self._producers[name, many] = topic, await self._open(name, arguments)
        return found[1]

    async def _open(self, name: str, arguments: dict[str, Any]) -> Any:
        try:
            if self._settings.use_schemas and (schema := await self._schema(name)):
                arguments = {**arguments, "schema": schema}
            return await self._connection.call(self._connection.client.create_producer, name, **arguments)
        except OMSRuntimeException as failure:
            reason = f"sending to {name}: {failure.reason}"
            raise error(failure.code, reason, next_step=failure.next_step) from failure

    async def _schema(self, name: str) -> _Declared | None:
        """The latest schema of a partition's topic, if it has one."""
        try:
            info = await self._connection.call(getattr(self._connection.client, "_client").get_schema_info, name, -1)  # noqa: B009
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            return None
        if info.schema_type().name == "KEY_VALUE":
            raise unsupported("a KeyValue schema", next_step="pulsar-client cannot send these; leave out use_schemas")
        return _Declared(info)

    async def probe(self, topic: Topic) -> None:
        """Test sending by opening and closing a producer. Raises the error that a send would get."""
        await self._connection.release(await self._open(topic.names[0], {}))

    async def drop(self, names: Sequence[str]) -> None:
        """Close the producers of deleted partitions."""
        for _, producer in [self._producers.pop(place) for place in list(self._producers) if place[0] in names]:
            await self._connection.release(producer)
