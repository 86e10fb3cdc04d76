"""Sending, with producers created per partition on demand. All messages of a `put` are sent together."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import Sequence
from itertools import count
from typing import Any

import pulsar

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.partial import Outcome
from openmessaging.drivers.pulsar.link import Link, translate_error
from openmessaging.drivers.pulsar.records import offset_of, to_message
from openmessaging.drivers.pulsar.topics import Topics
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import Durability, OutgoingBatch, Placement

_BATCH_DELAY_MS = 1
"""The client's batching delay."""
_MAX_UNBATCHED = 20
"""Sends of up to this many messages are not batched, because a whole entry goes to one consumer."""
SEND_WITHIN = 120.0
"""The send timeout in seconds, within which the client resends over new connections."""
_PENDING = 100_000


class _Batch:
    """A batch in flight. The client reports each message from its own threads, in any order."""

    def __init__(self, loop: asyncio.AbstractEventLoop, messages: int) -> None:
        self.done: asyncio.Future[None] = loop.create_future()
        self.failure: Any = None
        self._loop = loop
        self._messages = messages
        self._places: list[Any] = []
        self._numbers = count(1)

    @property
    def base_offset(self) -> int:
        """The first message's offset, or -1 unless the offsets are consecutive. They are within one entry, whose
        messages the client reports in order."""
        first, last = offset_of(self._places[0]), offset_of(self._places[-1])
        return first if first is not None and last == first + self._messages - 1 else -1

    def on_sent(self, result: Any, message_id: Any) -> None:
        """The client's callback."""
        if result.value:
            self.failed(result)
        else:
            self._places.append(message_id)
            self._count()

    def failed(self, failure: Any) -> None:
        """A message was not stored."""
        self.failure = self.failure or failure
        self._count()

    def _count(self) -> None:
        if next(self._numbers) == self._messages:
            self._loop.call_soon_threadsafe(self._finish)

    def _finish(self) -> None:
        if not self.done.done():
            self.done.set_result(None)


class Sender:
    """Sends batches through cached producers."""

    def __init__(self, link: Link, topics: Topics, durability: Durability) -> None:
        self._link = link
        self._topics = topics
        self._durability = durability
        self._loop = asyncio.get_running_loop()
        self._producers: dict[tuple[str, bool], Any] = {}
        """By topic and whether batching is enabled."""
        self._opening: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._round_robin: dict[str, int] = {}

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches independently."""
        many = sum(outgoing.batch.count for outgoing in batches) > _MAX_UNBATCHED
        started = [await self._start(outgoing, many) for outgoing in batches]
        return [each if isinstance(each, OMSRuntimeException) else await self._finished(*each) for each in started]

    async def _start(
        self, outgoing: OutgoingBatch, many: bool
    ) -> OMSRuntimeException | tuple[OutgoingBatch, str, int, _Batch]:
        try:
            names = await self._topics.names(outgoing.destination)
            partition = outgoing.partition
            if partition is None:
                partition = self._round_robin[outgoing.destination] = (
                    self._round_robin.get(outgoing.destination, -1) + 1
                ) % len(names)
            if not 0 <= partition < len(names):
                return error(1418, f"{outgoing.destination} has no partition {partition}", field="partition")
            delayed = outgoing.timing is not None and outgoing.timing.dues is not None
            # The client sends a delayed message at once, overtaking its open batch. Deduplication relies on rising
            # sequence ids, so the broker would drop the overtaken messages and still confirm them.
            producer = await self._producer(names[partition], many and not delayed)
        except OMSRuntimeException as failure:
            return failure
        records = unpacked(outgoing)
        batch = _Batch(self._loop, len(records))
        self._produce(producer, records, batch, delayed)
        return outgoing, names[partition], partition, batch

    def _produce(self, producer: Any, records: Sequence[Record], batch: _Batch, delayed: bool) -> None:
        for record in records:
            try:
                producer.send_async(record.data, batch.on_sent, **to_message(record, delayed))
            except pulsar.PulsarException as failure:
                batch.failed(failure)

    async def _finished(self, outgoing: OutgoingBatch, topic: str, partition: int, batch: _Batch) -> Outcome:
        await batch.done
        if batch.failure is not None:
            failure = translate_error(batch.failure)
            if failure.code in (
                Code.DESTINATION_NOT_FOUND,
                Code.SERVICE_NOT_AVAILABLE,
            ):  # the topic may have been deleted or recreated
                self._topics.forget(outgoing.destination)
                await self.drop([topic])
            return failure
        return Placement(partition, batch.base_offset, time.time_ns() // 1_000_000, self._durability)

    async def _producer(self, topic: str, many: bool) -> Any:
        found = self._producers.get((topic, many))
        if found is not None:
            return found
        async with self._opening[topic]:
            if (topic, many) not in self._producers:
                self._producers[topic, many] = await self._link.call(
                    self._link.client.create_producer,
                    topic,
                    send_timeout_millis=int(SEND_WITHIN * 1000),
                    max_pending_messages=_PENDING,
                    batching_enabled=many,
                    batching_max_publish_delay_ms=_BATCH_DELAY_MS,
                    # An entry goes to one consumer of a group: with order per key, its messages must be of one key.
                    batching_type=pulsar.BatchingType.KeyBased,
                )
        return self._producers[topic, many]

    async def drop(self, topics: Sequence[str]) -> None:
        """Close the producers of deleted topics."""
        for place in [place for place in self._producers if place[0] in topics]:
            with contextlib.suppress(OMSRuntimeException):
                await self._link.call(self._producers.pop(place).close)
