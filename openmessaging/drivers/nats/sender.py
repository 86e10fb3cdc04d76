"""Publishing to streams: as atomic batches on NATS 2.12 and later, otherwise message by message.

Messages are resent after a lost connection under the same `Nats-Msg-Id`, which the stream stores once within its
duplicate window.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Sequence
from itertools import repeat

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.mapping import PREFIX, unpacked
from openmessaging.drivers.nats.codec import MESSAGE_ID, OWN_ID, SUBJECT, to_headers
from openmessaging.drivers.nats.connection import (
    FORBIDDEN,
    PAUSE,
    REPLY_TIMEOUT,
    Connection,
    parse_response,
)
from openmessaging.drivers.nats.failures import PASSING, ApiError, ConnectionLost, NoResponders, forbidden
from openmessaging.drivers.nats.layout import NAMES, Stream
from openmessaging.drivers.nats.reader import Reader
from openmessaging.drivers.nats.streams import Streams
from openmessaging.drivers.nats.times import at_time
from openmessaging.drivers.nats.wire import Outgoing, header_lines
from openmessaging.drivers.partial import Outcome, check_partition, stored_in_part
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.formats.http_headers import encode_value
from openmessaging.model.message import Record, body_too_large
from openmessaging.model.spi import Durability, Original, OutgoingBatch, Placement
from openmessaging.model.timing import NEVER, due_ms, expires_ms

MAX_BATCH = 1_000
"""The server's limit of messages per atomic batch."""
_HEADER_FRAME = len(b"NATS/1.0\r\n\r\n")
_MAX_HEADER = 64 << 10
"""The server's limit of a stored message's headers, in bytes."""
_FRAMING = 160
"""The bytes reserved for the header block's first and last line, and for the atomic batch headers."""
_NOT_ATOMIC = frozenset((10174, 10177, 10199, 10201, 10210))
"""Error codes: atomic batches are disabled, limited or too many, or the batch contains an id that is already stored."""
_AGAIN = frozenset((10175, 10176))
"""The server lost part of the batch, or the user may not publish it. Nothing was stored."""
_ATOMIC_TRIES = 3
_PART = 256
"""The limit of pending acks when publishing message by message."""
_REPLICATED_TIMEOUT = 4.0
"""The reply timeout of a replicated stream, whose leader may die with the request. An election takes about as long."""


def header_room(max_payload: int) -> int:
    """The bytes of the server's `max_payload` that are reserved for headers."""
    return min(_MAX_HEADER, max_payload // 4)


_Ack = tuple[int, bool]
"""The sequence number of a stored message, and whether the stream had it already."""


class _Encoded(msgspec.Struct):
    """A batch as NATS messages."""

    partition: int
    messages: list[Outgoing]
    delayed: bool


class Sender:
    """Stores batches."""

    def __init__(self, connection: Connection, streams: Streams, reader: Reader, sync_always: bool) -> None:
        self._connection = connection
        self._streams = streams
        self._reader = reader
        self._sync_always = sync_always
        self._prefix = secrets.token_urlsafe(9)
        self._number = 0
        self._round_robin = 0
        self._loop = asyncio.get_running_loop()

    async def put(self, batches: Sequence[OutgoingBatch]) -> list[Outcome]:
        """Store the batches of one queue independently, in order."""
        try:
            stream = await self._streams.get(batches[0].destination)
        except OMSRuntimeException as failure:
            return [failure] * len(batches)
        outcomes: list[Outcome] = []
        waiting: list[_Encoded] = []
        size = 0
        for batch in batches:
            key = None if batch.unique is None else batch.unique.key
            if waiting and (key is not None or size + batch.batch.count > MAX_BATCH):
                outcomes += await self._store_all(stream, waiting)
                waiting, size = [], 0
            try:
                encoded = self._encode(stream, batch, key)
                if key is None:
                    waiting.append(encoded)
                    size += len(encoded.messages)
                else:
                    outcomes.append(await self._store_once(stream, encoded, batch))
            except OMSRuntimeException as failure:
                outcomes += [*await self._store_all(stream, waiting), failure]
                waiting, size = [], 0
        return outcomes + await self._store_all(stream, waiting)

    def _partition(self, stream: Stream, chosen: int | None) -> int:
        if chosen is not None:
            check_partition(stream.queue, chosen, stream.partitions)
            return chosen
        self._round_robin += 1
        return self._round_robin % stream.partitions

    def _encode(self, stream: Stream, batch: OutgoingBatch, key: str | None) -> _Encoded:
        """Encode a batch, with the `key` to deduplicate by, if any.

        Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE`, `Code.MESSAGE_BODY_TOO_LARGE` or `Code.BAD_PARAMETER`.
        """
        partition, timed = self._partition(stream, batch.partition), batch.timing is not None
        fixed = stream.fixed_subject(partition)
        now_ms = time.time_ns() // 1_000_000
        limit, is_foreign = self._connection.client.max_payload, not stream.ours
        encoded = _Encoded(partition, [], False)
        for record in unpacked(batch):
            headers = to_headers(record)
            subject = fixed or stream.subject_for(partition, record)
            self._number += 1
            headers[MESSAGE_ID] = headers.pop(OWN_ID, "") or f"{self._prefix}{self._number:x}"
            if key is not None:
                headers[MESSAGE_ID] = (
                    key if key and key.isprintable() and key == key.strip() else f'"{encode_value(key)}"'
                )
            if is_foreign:
                headers.pop(SUBJECT, None)
            if stream.tombstone_ttl and not record.data and not timed:
                headers["Nats-TTL"] = f"{stream.tombstone_ttl}s"
            if timed:
                subject = _timed(stream, partition, subject, record, headers, now_ms)
                encoded.delayed |= "Nats-Schedule" in headers
            lines = header_lines(headers)
            if (size := len(lines) + _FRAMING) > _MAX_HEADER:
                reason = f"the key and properties take {size:,} bytes as headers; NATS stores {_MAX_HEADER:,}"
                raise error(Code.MESSAGE_ATTRIBUTES_TOO_LARGE, reason, next_step="Move them into the body")
            if size + len(record.data) > limit:
                raise body_too_large(len(record.data), limit - size)
            if 0 < stream.max_message_bytes < (whole := len(lines) + _HEADER_FRAME + len(record.data)):
                self._streams.forget(stream.queue)  # the limit may be raised before the next send
                reason = f"a message takes {whole:,} bytes; {stream.queue} stores {stream.max_message_bytes:,}"
                raise error(
                    Code.MESSAGE_BODY_TOO_LARGE,
                    reason,
                    next_step="Send less in one message, or raise max_msg_size of the stream",
                )
            encoded.messages.append((subject, lines, record.data))
        return encoded

    async def _store_once(self, stream: Stream, encoded: _Encoded, batch: OutgoingBatch) -> Placement:
        """Store a message unless the stream has seen its key as a `Nats-Msg-Id`."""
        if not stream.deduplicates:
            stream = await self._streams.refresh(stream.queue)
        if not stream.deduplicates:
            step = "Give the queue a `deduplication_window`"
            raise bad_argument(f"{stream.queue} does not deduplicate by key", next_step=step, field="key")
        acks: list[_Ack | None] = [None]
        await self._store(stream, encoded.messages[:1], acks)
        assert acks[0] is not None
        sequence, is_duplicate = acks[0]
        offset = -1 if encoded.delayed else sequence
        placement = Placement(encoded.partition, offset, time.time_ns() // 1_000_000, self.durability(stream))
        if not is_duplicate:
            return placement
        first = None
        with contextlib.suppress(OMSRuntimeException):  # the user may not read
            first = await self._reader.at(stream, sequence)
        if first is None:
            return replace(placement, original=(0, 0, sequence))
        first_id = first.headers.get(f"{PREFIX}messageId", "")
        if first_id == (unpacked(batch)[0].headers or {})["messageId"]:
            return placement  # this very send, repeated after a lost answer
        original = _parts_of(first_id) or (first.stored_ms, 0, sequence)
        first_partition = stream.position(first.subject, sequence, 0).partition
        return replace(placement, partition=first_partition, store_ms=first.stored_ms, original=original)

    async def _store_all(self, stream: Stream, waiting: Sequence[_Encoded]) -> list[Outcome]:
        """Store several batches together and return their outcomes."""
        if not waiting:
            return []
        everything = [message for each in waiting for message in each.messages]
        acks: list[_Ack | None] = []
        failure = None
        for begin in range(0, len(everything), MAX_BATCH):
            part = everything[begin : begin + MAX_BATCH]
            found: list[_Ack | None] = [None] * len(part)
            try:
                if failure is None:
                    await self._store(stream, part, found)
            except OMSRuntimeException as cause:
                failure = cause
            acks += found
        outcomes: list[Outcome] = []
        at = 0
        now_ms = time.time_ns() // 1_000_000
        for each in waiting:
            count = len(each.messages)
            mine = [ack[0] for ack in acks[at : at + count] if ack is not None]
            at += count
            if failure is not None and len(mine) < count:
                outcomes.append(stored_in_part(failure) if mine else failure)
            else:
                base = mine[0] if mine[-1] - mine[0] == count - 1 and not each.delayed else -1
                outcomes.append(Placement(each.partition, base, now_ms, self.durability(stream)))
        return outcomes

    def durability(self, stream: Stream) -> Durability:
        """The durability of an acknowledged message."""
        if not self._sync_always or not stream.on_disk:
            return Durability.MEMORY
        return Durability.QUORUM if stream.replicas > 1 else Durability.FSYNC

    async def _store(self, stream: Stream, messages: Sequence[Outgoing], acks: list[_Ack | None]) -> None:
        """Store messages, with retries, and fill in their `acks`. After an error, those tell which are stored."""
        outage = self._connection.retries.begin(longest=PAUSE)
        atomic_tries = _ATOMIC_TRIES if stream.atomic and len(messages) > 1 else 0
        timeout = _REPLICATED_TIMEOUT if stream.replicas > 1 else REPLY_TIMEOUT
        unanswered = False

        while True:
            await self._connection.await_connection(outage)
            try:
                if atomic_tries:
                    return await self._store_atomic(messages, timeout, acks)
                return await self._store_each(messages, timeout, acks)
            except ApiError as refusal:
                if atomic_tries and refusal.code in _AGAIN:
                    atomic_tries -= 1
                    continue
                if atomic_tries and refusal.code in _NOT_ATOMIC:
                    atomic_tries = 0
                    continue
                if refusal.code not in PASSING or not outage.left:
                    self._streams.forget(stream.queue)
                if refusal.code not in PASSING:
                    raise refusal.translate_error(stream.queue) from refusal
                await outage.wait(refusal.translate_error(stream.queue))
            except NoResponders:
                if stream.unseen is None or not unanswered:
                    try:
                        await self._look_again(stream)
                    except OMSRuntimeException as failure:
                        raise outage.error(failure) from None
                await outage.wait(_not_accepting(stream.queue))
            except ConnectionLost as cause:
                unanswered = True
                await outage.wait(_in_doubt(stream.queue, cause))
            except OMSRuntimeException as failure:
                self._streams.forget(stream.queue)
                if stream.unseen is not None and failure.code == Code.FORBIDDEN:
                    reason = f"{failure.reason}, and {stream.unseen}"
                    raise error(Code.FORBIDDEN, reason, next_step=failure.next_step) from None
                raise

    async def _look_again(self, before: Stream) -> None:
        """Look up a stream again after "no responders". Raises unless the same messages can be resent."""
        self._streams.forget(before.queue)
        stream = await self._streams.get(before.queue)  # If it was deleted, this raises or creates it again.
        if stream.unseen is not None:
            reason = f"no stream answers on the subject {stream.subject}, and {stream.unseen}"
            raise error(Code.FORBIDDEN, reason, next_step="Allow that, or name a subject of a stream that exists")
        if stream.partitions < before.partitions:
            reason = f"{stream.queue} was recreated with {stream.partitions} partition(s), not {before.partitions}"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Try again")
        if stream.fixed_subject(0) != before.fixed_subject(0) or stream.ours != before.ours:
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                f"the stream of {stream.queue} has other subjects now",
                next_step="Try again",
            )

    async def _store_atomic(self, messages: Sequence[Outgoing], timeout: float, acks: list[_Ack | None]) -> None:
        """Publish an atomic batch, which gets one ack."""
        self._number += 1
        batch = f"Nats-Batch-Id: {self._prefix}{self._number:x}\r\nNats-Batch-Sequence: ".encode()
        numbered = [
            (subject, b"%b%b%d\r\n" % (lines, batch, number), body)
            for number, (subject, lines, body) in enumerate(messages, 1)
        ]
        subject, lines, body = numbered[-1]
        numbered[-1] = subject, lines + b"Nats-Batch-Commit: 1\r\n", body
        (answer,) = await self._connection.ask_all(numbered, timeout)
        last = int(parse_response(answer.data)["seq"])
        acks[:] = zip(range(last - len(messages) + 1, last + 1), repeat(False))

    async def _store_each(self, messages: Sequence[Outgoing], timeout: float, acks: list[_Ack | None]) -> None:
        """Publish messages individually, with one ack each. Raises the first refusal."""
        for begin in range(0, len(messages), _PART):
            part = messages[begin : begin + _PART]
            refusal: Exception | None = None
            for at, reply in enumerate(await self._connection.ask_all(part, timeout, len(part)), begin):
                if reply is FORBIDDEN:
                    refusal = refusal or forbidden(messages[at][0])
                    continue
                try:
                    answer = parse_response(reply.data)
                    if "seq" not in answer:
                        raise ApiError(0, f"a subscriber of {messages[at][0]} that is not a stream answered")
                    acks[at] = int(answer["seq"]), bool(answer.get("duplicate"))
                except ApiError as cause:
                    refusal = refusal or cause
            if refusal is not None:
                raise refusal


def _parts_of(message_id: str) -> Original | None:
    """Split a message id of this library, as `make_id` joined it."""
    try:
        return int(message_id[:12], 16), int(message_id[12:22], 16), int(message_id[22:], 16)
    except ValueError:
        return None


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
        step = (
            "Create the queue with this library on NATS 2.12 or newer, without max_backlog, `interest` retention or "
            "`discard: new`; or connect its producers and consumers with `?native_delays=false&emulate=delay`"
        )
        raise bad_argument(
            f"the stream of {stream.queue} does not support delayed messages", next_step=step, field="delayTime"
        )
    headers["Nats-Schedule"] = at_time(due)
    headers["Nats-Schedule-Target"] = subject
    return f"{stream.native}.delayed.{partition}.{NAMES.group(own['messageId'])}"


def _not_accepting(queue: str) -> OMSRuntimeException:
    step = "Check that a majority of the nodes that hold its stream are running"
    return error(Code.SERVICE_NOT_AVAILABLE, f"{queue} is not accepting messages", next_step=step)


def _in_doubt(queue: str, cause: ConnectionLost) -> OMSRuntimeException:
    reason = f"{queue}: the server did not confirm the message: {cause}"
    return error(Code.REQUEST_TIMEOUT, reason, next_step="It may have been stored anyway")
