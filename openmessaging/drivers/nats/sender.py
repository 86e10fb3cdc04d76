"""Publishing to streams: as atomic batches on NATS 2.12 and later, otherwise message by message.

Messages are resent after a lost connection under the same `Nats-Msg-Id`, which the stream deduplicates for two minutes.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.nats.codec import to_headers
from openmessaging.drivers.nats.connection import (
    RETRY_TIMEOUT,
    ApiError,
    Connection,
    ConnectionLost,
    NoResponders,
    parse_response,
)
from openmessaging.drivers.nats.streams import NAMES, Stream, Streams
from openmessaging.drivers.partial import Outcome, check_partition
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Record, body_too_large
from openmessaging.model.spi import Durability, OutgoingBatch, Placement
from openmessaging.model.timing import NEVER, due_ms, expires_ms

MAX_BATCH = 1_000
"""The server's limit of messages per atomic batch."""
HEADER_ROOM = 64 << 10
"""Bytes of the server's limit that are kept for headers."""
_NOT_ATOMIC = frozenset((10174, 10201))
"""Error codes: atomic batches are disabled, or the batch contains an id that is already stored."""
_AGAIN = frozenset((10175, 10176))
"""The server lost the beginning of the batch, and stored nothing."""
_PART = 256
"""The limit of pending acks when publishing message by message."""


class _Item(NamedTuple):
    subject: str
    headers: dict[str, str]
    body: bytes


class Sender:
    """Stores batches."""

    def __init__(self, connection: Connection, streams: Streams, sync_always: bool) -> None:
        self._connection = connection
        self._streams = streams
        self._sync_always = sync_always
        self._prefix = secrets.token_urlsafe(9)
        self._number = 0
        self._round_robin = 0
        self._loop = asyncio.get_running_loop()

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store batches independently, in order within each queue."""
        queues: dict[str, list[int]] = {}
        for place, batch in enumerate(batches):
            queues.setdefault(batch.destination, []).append(place)
        outcomes: list[Outcome | None] = [None] * len(batches)

        async def store(queue: str, places: list[int]) -> None:
            for place, outcome in zip(
                places, await self._put_queue(queue, [batches[at] for at in places]), strict=True
            ):
                outcomes[place] = outcome

        if len(queues) == 1:
            await store(*next(iter(queues.items())))
        else:
            await asyncio.gather(*(store(queue, places) for queue, places in queues.items()))
        return [outcome for outcome in outcomes if outcome is not None]

    async def _put_queue(self, queue: str, batches: list[OutgoingBatch]) -> list[Outcome]:
        try:
            stream = await self._streams.get(queue)
        except OMSRuntimeException as failure:
            return [failure] * len(batches)
        outcomes: list[Outcome] = []
        waiting: list[tuple[int, list[_Item]]] = []
        size = 0
        for batch in batches:
            try:
                partition = self._partition(stream, batch.partition)
                items = self._items(stream, partition, unpacked(batch), batch.timing is not None)
            except OMSRuntimeException as failure:
                outcomes += await self._store_all(stream, waiting)
                outcomes.append(failure)
                waiting, size = [], 0
                continue
            if size + len(items) > MAX_BATCH and waiting:
                outcomes += await self._store_all(stream, waiting)
                waiting, size = [], 0
            waiting.append((partition, items))
            size += len(items)
        return outcomes + await self._store_all(stream, waiting)

    def _partition(self, stream: Stream, chosen: int | None) -> int:
        if chosen is not None:
            check_partition(stream.queue, chosen, stream.partitions)
            return chosen
        self._round_robin += 1
        return self._round_robin % stream.partitions

    def _items(self, stream: Stream, partition: int, records: list[Record], timed: bool) -> list[_Item]:
        subject = stream.subject(partition)
        now_ms = time.time_ns() // 1_000_000
        items = []
        for record in records:
            headers = to_headers(record)
            self._number += 1
            headers["Nats-Msg-Id"] = f"{self._prefix}{self._number:x}"
            size = len(record.data) + sum(map(len, headers)) + sum(map(len, headers.values())) + 4 * len(headers)
            if size > self._connection.client.max_payload:
                raise body_too_large(len(record.data), self._connection.client.max_payload - HEADER_ROOM)
            items.append(_Item(_timed(stream, partition, subject, record, headers, now_ms), headers, record.data)
                         if timed else _Item(subject, headers, record.data))  # fmt: skip
        return items

    async def _store_all(self, stream: Stream, waiting: Sequence[tuple[int, list[_Item]]]) -> list[Outcome]:
        """Store several batches together and return their outcomes."""
        if not waiting:
            return []
        everything = [item for _, items in waiting for item in items]
        sequences: list[int] = []
        try:
            for begin in range(0, len(everything), MAX_BATCH):
                sequences += await self._store(stream, everything[begin : begin + MAX_BATCH])
        except OMSRuntimeException as failure:
            return [failure] * len(waiting)
        outcomes: list[Outcome] = []
        at = 0
        now_ms = time.time_ns() // 1_000_000
        for partition, items in waiting:
            mine = sequences[at : at + len(items)]
            at += len(items)
            delayed = "Nats-Schedule" in items[0].headers
            follow = mine[-1] - mine[0] == len(mine) - 1
            base = mine[0] if follow and not delayed else -1
            outcomes.append(Placement(partition, base, now_ms, self.durability(stream)))
        return outcomes

    def durability(self, stream: Stream) -> Durability:
        """The durability of an acknowledged message."""
        if not self._sync_always or not stream.on_disk:
            return Durability.MEMORY
        return Durability.QUORUM if stream.replicas > 1 else Durability.FSYNC

    async def _store(self, stream: Stream, items: Sequence[_Item]) -> Sequence[int]:
        """Store messages, with retries, and return their sequence numbers."""
        deadline = self._loop.time() + RETRY_TIMEOUT
        whole = stream.atomic and len(items) > 1
        sent = False
        while True:
            try:
                await self._connection.ready(deadline)
                sent = True
                return await (self._store_atomic(items) if whole else self._store_each(items))
            except ApiError as refusal:
                if whole and refusal.code in _NOT_ATOMIC:
                    whole = False
                elif not (whole and refusal.code in _AGAIN and self._loop.time() < deadline):
                    self._streams.forget(stream.queue)
                    raise refusal.translate_error(stream.queue) from refusal
            except NoResponders:
                self._streams.forget(stream.queue)
                partitions = stream.partitions
                stream = await self._streams.get(stream.queue)  # deleted: raises 1404 or recreates it
                if stream.partitions < partitions:
                    reason = f"{stream.queue} was recreated with {stream.partitions} partition(s), not {partitions}"
                    raise error(1503, reason, next_step="Try again") from None
                if self._loop.time() >= deadline:
                    raise error(1404, f"{stream.queue} takes no messages", next_step="Check its stream") from None
            except ConnectionLost as cause:
                if self._loop.time() >= deadline:
                    raise _in_doubt(stream.queue) from cause
            except OMSRuntimeException as failure:
                raise (
                    _in_doubt(stream.queue) if sent and failure.code == Code.SERVICE_NOT_AVAILABLE else failure
                ) from failure

    async def _store_atomic(self, items: Sequence[_Item]) -> Sequence[int]:
        """Publish an atomic batch, which gets one ack."""
        self._number += 1
        batch_id = f"{self._prefix}{self._number:x}"
        publish = self._connection.publish
        for number, (subject, headers, body) in enumerate(items, 1):
            headers["Nats-Batch-Id"], headers["Nats-Batch-Sequence"] = batch_id, str(number)
            if number < len(items):
                await publish(subject, body, headers)
        answer = await self._connection.ask(subject, body, {**headers, "Nats-Batch-Commit": "1"})
        last = int(parse_response(answer.data)["seq"])
        return range(last - len(items) + 1, last + 1)

    async def _store_each(self, items: Sequence[_Item]) -> list[int]:
        """Publish messages individually, with one ack each."""
        if len(items) == 1:  # no task: saves two event-loop iterations
            return [await self._store_one(items[0])]
        sequences: list[int] = []
        for begin in range(0, len(items), _PART):
            storing = (self._store_one(item) for item in items[begin : begin + _PART])
            for answer in await asyncio.gather(*storing, return_exceptions=True):
                if isinstance(answer, BaseException):
                    raise answer
                sequences.append(answer)
        return sequences

    async def _store_one(self, item: _Item) -> int:
        for name in ("Nats-Batch-Id", "Nats-Batch-Sequence"):
            item.headers.pop(name, None)
        answer = await self._connection.ask(item.subject, item.body, item.headers)
        return int(parse_response(answer.data)["seq"])


def _timed(stream: Stream, partition: int, subject: str, record: Record, headers: dict[str, str], now_ms: int) -> str:
    """Add the schedule and TTL headers, and return the subject to publish to."""
    own = record.headers or {}
    born_ms = own["bornTimestamp"]
    due, expires = due_ms(born_ms, own), expires_ms(born_ms, own)
    later = due > now_ms and bool(own.get("delayTime"))
    if expires != NEVER and stream.ttl:
        # TTLs are whole seconds, so round up. The consumer drops messages that expire in between.
        seconds = max(1, -(-(expires - max(due, now_ms)) // 1000))
        headers["Nats-Schedule-TTL" if later else "Nats-TTL"] = f"{seconds}s"
    if not later:
        return subject
    if not stream.schedules:
        step = "Create the queue with this library, on a server of version 2.12 or newer"
        raise error(
            1418, f"the stream of {stream.queue} does not support delayed messages", next_step=step, field="delayTime"
        )
    headers["Nats-Schedule"] = at_time(due)
    headers["Nats-Schedule-Target"] = subject
    return f"{stream.native}.delayed.{partition}.{NAMES.group(own['messageId'])}"


def at_time(moment_ms: int) -> str:
    """The `Nats-Schedule` value for a single delivery."""
    return f"@at {rfc3339(moment_ms)}"


def rfc3339(moment_ms: int) -> str:
    """Format a time as RFC 3339."""
    moment = datetime.fromtimestamp(moment_ms / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _in_doubt(queue: str) -> OMSRuntimeException:
    reason = f"{queue}: the connection broke before the answer, and did not come back within {RETRY_TIMEOUT:g} s"
    return error(1410, reason, next_step="It may have been stored anyway")
