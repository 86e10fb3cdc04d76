"""Reading by offset directly from brokers, because proxies only serve groups.

Source of the commit log format: RocketMQ, `MessageDecoder`.
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from openmessaging.drivers.mapping import stored_deliveries
from openmessaging.drivers.rocketmq.codec import from_native
from openmessaging.drivers.rocketmq.dead_letters import describe_letter
from openmessaging.drivers.rocketmq.remoting import NOT_FOUND, Brokers, together
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery

Queue = tuple[str, int]
"""A message queue of a topic: the name of its broker, and its id there."""
_PULL, _QUERY, _TIME, _NEXT, _FIRST = 11, 12, 29, 30, 31
_READER = "TOOLS_CONSUMER"
"""A built-in group for tools; it stores no offsets."""
_WAITING, _WITH_FILTER = 2, 4
_NOTHING = frozenset((19, 20, 21))
_LONGEST_WAIT = 15.0
_PAUSE = 0.05
_AT_ONCE, _MOST_FOUND = 32, 64
_START = struct.Struct(">IIIIIqqIq")
_LONG_TOPICS = 0xDAA320AB
_COMPRESSED, _BORN_V6, _STORED_V6 = 1, 16, 32


class Stored(NamedTuple):
    """A message as a broker stores it."""

    offset: int
    born_ms: int
    stored_ms: int
    compressed: bool
    properties: dict[str, str]
    body: bytes

    @property
    def origin(self) -> str:
        """The topic that a dead letter was moved from."""
        return self.properties.get("RETRY_TOPIC", "")

    def record(self) -> Record:
        """Convert it to a record."""
        from rocketmq.grpc_protocol import definition_pb2

        types: Any = definition_pb2
        given = self.properties
        system = types.SystemProperties(
            tag=given.get("TAGS", ""),
            keys=given.get("KEYS", "").split(),
            message_id=given.get("UNIQ_KEY", ""),
            message_group=given.get("__SHARDINGKEY", ""),
            born_host=given.get("BORN_HOST", ""),
            body_encoding=types.Encoding.GZIP if self.compressed else types.Encoding.IDENTITY,
        )
        system.born_timestamp.FromMilliseconds(self.born_ms)
        system.store_timestamp.FromMilliseconds(self.stored_ms)
        record = from_native(types.Message(system_properties=system, user_properties=given, body=self.body))
        record.headers = {**(record.headers or {}), "offset": self.offset}
        return record


class Reader:
    """A reader of message queues by offset. Topics are given by their names in RocketMQ."""

    def __init__(self, brokers: Brokers) -> None:
        self._brokers = brokers

    async def read(self, native: str, queue: Queue, offset: int, maximum: int, wait: float) -> list[Stored]:
        """Read messages from an offset; waits for one at the end."""
        until = time.monotonic() + wait
        while True:
            found = await self.pull(native, queue, offset, maximum, max(until - time.monotonic(), 0.0))
            if found or time.monotonic() >= until:
                return found

    async def read_before(self, native: str, queue: Queue, offset: int) -> list[Stored]:
        """The message before an offset, if there is one."""
        first, following = await self.span(native, queue)
        place = min(offset, following) - 1
        return await self.pull(native, queue, place, 1) if place >= first else []

    async def span(self, native: str, queue: Queue) -> tuple[int, int]:
        """First and next offset."""
        return await self._number(native, queue, _FIRST), await self._number(native, queue, _NEXT)

    async def spans(self, native: str, queues: list[Queue]) -> list[tuple[int, int]]:
        """First and next offset of several message queues."""
        return await together(self.span(native, queue) for queue in queues)

    async def find_time(self, native: str, queue: Queue, timestamp_ms: int) -> int:
        """The first offset stored at or after a time."""
        place = await self._number(native, queue, _TIME, timestamp=timestamp_ms, boundaryType="LOWER")
        first, following = await self.span(native, queue)
        found = await self.pull(native, queue, max(place, first), 1) if place < following else []
        return place + 1 if found and found[0].stored_ms < timestamp_ms else max(place, first)

    async def by_id(self, native: str, broker: str, message_id: str) -> list[Stored]:
        """The newest messages with an id. Brokers index a message a moment after they confirm it."""
        fields = {
            "topic": native,
            "key": message_id,
            "maxNum": _MOST_FOUND,
            "beginTimestamp": 0,
            "endTimestamp": 1 << 62,
        }
        answer = await self._brokers.ask_broker(broker, _QUERY, fields, accept=(NOT_FOUND,))
        return [each for each in _decoded(answer.body) if each.properties.get("UNIQ_KEY") == message_id]

    async def _number(self, native: str, queue: Queue, code: int, **more: Any) -> int:
        answer = await self._brokers.ask_broker(queue[0], code, {"topic": native, "queueId": queue[1], **more})
        return int(answer.fields["offset"])

    async def pull(self, native: str, queue: Queue, offset: int, maximum: int, wait: float = 0.0) -> list[Stored]:
        """Long-poll for messages from an offset, or from the oldest retained one."""
        wait = min(wait, _LONGEST_WAIT)
        fields = {
            "topic": native,
            "queueId": queue[1],
            "consumerGroup": _READER,
            "queueOffset": offset,
            "maxMsgNums": min(maximum, _AT_ONCE),
            "sysFlag": _WITH_FILTER | (_WAITING if wait else 0),
            "commitOffset": 0,
            "suspendTimeoutMillis": int(wait * 1000),
            "subscription": "*",
            "subVersion": 0,
            "expressionType": "TAG",
        }
        answer = await self._brokers.ask_broker(queue[0], _PULL, fields, accept=_NOTHING, more=wait)
        if not answer.code:
            return list(_decoded(answer.body))
        following = int(answer.fields.get("nextBeginOffset", offset))
        if following > offset:  # the messages in between were deleted
            return await self.pull(native, queue, following, maximum, wait)
        await asyncio.sleep(min(wait, _PAUSE))  # an offset past the end returns immediately
        return []


def _decoded(body: bytes) -> Iterator[Stored]:
    """Decode messages in commit log format."""
    at = 0
    while at < len(body):
        size = int.from_bytes(body[at : at + 4], "big")
        yield _stored(body[at : at + size])
        at += size


def _stored(data: bytes) -> Stored:
    _, magic, _, _, _, offset, _, flags, born_ms = _START.unpack_from(data)
    at = _START.size + (20 if flags & _BORN_V6 else 8)
    stored_ms = int.from_bytes(data[at : at + 8], "big")
    at += 8 + (20 if flags & _STORED_V6 else 8) + 12
    body, at = _sized(data, at, 4)
    _, at = _sized(data, at, 2 if magic == _LONG_TOPICS else 1)
    text, _ = _sized(data, at, 2)
    given = dict(pair.split("\1", 1) for pair in text.decode(errors="replace").split("\2") if "\1" in pair)
    return Stored(offset, born_ms, stored_ms, bool(flags & _COMPRESSED), given, body)


def _sized(data: bytes, at: int, width: int) -> tuple[bytes, int]:
    begin = at + width
    end = begin + int.from_bytes(data[at:begin], "big")
    return data[begin:end], end


def deliveries_of(queue: str, native: str, partition: int, messages: list[Stored]) -> list[Delivery]:
    """Convert the messages that were read from a partition to deliveries."""
    records = [each.record() for each in messages]
    for record, message in zip(records, messages, strict=True):
        describe_letter(record, native, message.origin)
    offsets, times = [each.offset for each in messages], [each.stored_ms for each in messages]
    return stored_deliveries(queue, partition, records, offsets, times)
