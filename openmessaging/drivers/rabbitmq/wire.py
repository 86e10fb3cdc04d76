"""Tolerant decoding of AMQP 0-9-1 frames, because aiormq is stricter than RabbitMQ.

aiormq drops its connection for a message that it cannot decode, such as one with a correlation id of raw bytes.
RabbitMQ then requeues the message, so it would block its queue for ever. Here decoding a message never fails, and its
raw properties are kept, so that a republished copy differs only in the intended changes.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

import aiormq
from aiormq.connection import FrameReceiver, ReceivedFrame
from pamqp import commands, constants, decode, encode, frame
from pamqp.commands import Basic, Exchange, Queue
from pamqp.header import ContentHeader

from openmessaging.model.errors import error
from openmessaging.model.keys import bytes_of_key, key_of_bytes

MAX_SHORT_BYTES = 255
"""The longest name, routing key or property of AMQP."""
_MAX_CHANNEL = 65_535
_HEAD = struct.Struct(">BHI")
_CONTENT = struct.Struct(">4xQ")
_FIXED = {"octet": 1, "timestamp": 8}
_VALUE_BYTES = {
    ord(kind): size
    for kinds, size in (("V\0", 0), ("tbB", 1), ("suU", 2), ("Iif", 4), ("D", 5), ("lLdT", 8))
    for kind in kinds
}
"""The sizes of the values in a table. The others begin with their length."""

# pamqp takes only names of up to 127 ASCII letters, digits and a few signs, and has no switch for that. RabbitMQ takes
# any 255 bytes, and checks them itself.
for _method in (
    *(Basic.Publish, Basic.Consume, Exchange.Declare, Exchange.Delete, Exchange.Bind, Exchange.Unbind),
    *(Queue.Declare, Queue.Delete, Queue.Bind, Queue.Unbind, Queue.Purge),
):
    _method.validate = lambda _: None  # type: ignore[method-assign]


class Connection(aiormq.Connection):
    """A connection that decodes every message, and on which a closing channel cannot block the others."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self.write_queue = _WriteQueue(self.FRAME_BUFFER_SIZE)
        self._number = 0
        self.on_blocked: Callable[[str], object] = lambda _: None
        """Called with the reason when RabbitMQ stops taking messages, such as `low on memory`."""

    async def channel(self, *_: Any, **named: Any) -> Any:
        """Open a channel under the next free number.

        aiormq would reuse the last one at once, while frames of its closing may be in transit. It would also stop
        reading the connection when a closed channel has got ten more frames; windows limit them instead.
        """
        most = self.connection_tune.channel_max or _MAX_CHANNEL
        for _step in range(most):
            self._number = self._number % most + 1
            if self._number not in self.channels:
                return await super().channel(self._number, frame_buffer_size=0, **named)
        step = "Use fewer consumers in one access point, or raise channel_max of RabbitMQ"
        raise error(1502, f"all {most} channels of the connection are in use", next_step=step)

    async def _Connection__handle_connection_blocked(self, blocked: Any) -> None:  # noqa: N802 - aiormq's, as below
        self.on_blocked(blocked.reason)
        await super()._Connection__handle_connection_blocked(blocked)  # type: ignore[misc]

    async def _Connection__reader(self, receiver: FrameReceiver) -> None:  # noqa: N802 - aiormq's private method
        await super()._Connection__reader(_Receiver(receiver.reader))  # type: ignore[misc]


class _WriteQueue(asyncio.Queue[Any]):
    """A write queue whose size limit does not apply to `put_nowait`. aiormq drops its reply to a channel error if the
    queue is full, and RabbitMQ then ignores that channel number for ever."""

    _is_urgent = False

    def full(self) -> bool:
        return not self._is_urgent and super().full()

    def put_nowait(self, item: Any) -> None:
        self._is_urgent = True
        super().put_nowait(item)
        self._is_urgent = False


class _Receiver(FrameReceiver):
    async def get_frame(self) -> ReceivedFrame:
        try:
            head = await self.reader.readexactly(_HEAD.size)
            data = head + await self.reader.readexactly(_HEAD.unpack(head)[2] + 1)
        except (asyncio.IncompleteReadError, OSError) as cause:
            raise aiormq.exceptions.AMQPConnectionError("the connection was lost") from cause
        return read_frame(data)


class Header(ContentHeader):
    """The header of a received message. `raw` has its properties as they came."""

    def __init__(self, payload: bytes) -> None:
        super().__init__()
        self.raw = payload[_CONTENT.size :]
        try:
            self.unmarshal(payload)
        except Exception:
            (self.body_size,) = _CONTENT.unpack_from(payload)
            for name, data in _fields(self.raw):
                setattr(self.properties, name, _property(name, data))


def read_frame(data: bytes) -> ReceivedFrame:
    """Decode a frame. Text that is not UTF-8 is read as `key_of_bytes` does."""
    kind, channel, _ = _HEAD.unpack_from(data)
    if kind == constants.FRAME_HEADER:
        return len(data), channel, Header(data[_HEAD.size : -1])
    try:
        return frame.unmarshal(data)
    except Exception as cause:
        if kind != constants.FRAME_METHOD or not isinstance(cause.__cause__, UnicodeDecodeError):
            raise aiormq.exceptions.AMQPConnectionError(f"a damaged frame: {cause}") from cause
    method = commands.INDEX_MAPPING[int.from_bytes(data[_HEAD.size : _HEAD.size + 4])]()
    rest = data[_HEAD.size + 4 :]
    for name in method.attributes():  # a delivery's routing key, or an error's text that was cut in a character
        field = method.amqp_type(name)
        value: Any
        if field == "shortstr":
            size, value = rest[0] + 1, key_of_bytes(rest[1 : rest[0] + 1])
        else:
            size, value = decode.by_type(rest, field)
        setattr(method, name, value)
        rest = rest[size or 1 :]
    return len(data), channel, method


class Properties(Basic.Properties):
    """Properties to be sent. Text that `key_of_bytes` decoded from non-UTF-8 bytes is written as the original bytes."""

    def encode_property(self, name: str, value: Any) -> bytes:
        """Encode one property."""
        if type(value) is str and not value.isascii():
            data = bytes_of_key(value)
            return bytes((len(data),)) + data
        return super().encode_property(name, value)


class Edited(Properties):
    """The properties of a received message with some changes. `changes`: properties to set, or with None to remove;
    `without` and `headers`: headers to remove and to set."""

    def __init__(
        self, header: Header, changes: Mapping[str, Any], without: Collection[str], headers: Mapping[str, Any]
    ) -> None:
        super().__init__()
        # Aiormq matches returned messages by id, and generates a missing one.
        self.message_id = header.properties.message_id
        parts = self._parts = dict(_fields(header.raw))
        for name, value in changes.items():
            parts[name] = b"" if value is None else self.encode_property(name, value)
        kept = [
            bytes((len(name),)) + name + value
            for name, value in _entries(parts.get("headers", b""))
            if (text := key_of_bytes(name)) not in without and text not in headers
        ]
        table = b"".join(kept) + encode.field_table(dict(headers))[4:]
        parts["headers"] = len(table).to_bytes(4) + table

    def marshal(self) -> bytes:
        """Encode all properties."""
        parts = self._parts
        if not parts.get("message_id", b"")[1:] and self.message_id:
            parts["message_id"] = self.encode_property("message_id", self.message_id)
        names = [name for name in self.attributes() if parts.get(name)]
        return sum(self.flags[name] for name in names).to_bytes(2) + b"".join(parts[name] for name in names)


def _fields(raw: bytes) -> Iterator[tuple[str, bytes]]:
    flags, at = int.from_bytes(raw[:2]), 2
    for name in Basic.Properties.attributes():
        if flags & Basic.Properties.flags[name]:
            kind = Basic.Properties.amqp_type(name)
            size = _FIXED.get(kind) or (4 + int.from_bytes(raw[at : at + 4]) if kind == "table" else 1 + raw[at])
            yield name, raw[at : at + size]
            at += size


def _entries(table: bytes) -> Iterator[tuple[bytes, bytes]]:
    at = 4
    while (begin := at + 1 + int.from_bytes(table[at : at + 1])) < len(table):
        size = _VALUE_BYTES.get(table[begin])
        end = begin + 1 + (4 + int.from_bytes(table[begin + 1 : begin + 5]) if size is None else size)
        yield table[at + 1 : begin], table[begin:end]
        at = end


def _property(name: str, data: bytes) -> Any:
    match Basic.Properties.amqp_type(name):
        case "octet":
            return data[0]
        case "table":
            return {key_of_bytes(key): _value(value) for key, value in _entries(data)}
        case "timestamp":
            seconds: float = int.from_bytes(data)
            while seconds >= 1 << 32:  # some clients write milli-, micro- or nanoseconds
                seconds /= 1000
            return datetime.fromtimestamp(seconds, UTC)
    return key_of_bytes(data[1:])


def _value(data: bytes) -> Any:
    try:
        return decode.embedded_value(data)[1]
    except Exception:
        return int.from_bytes(data[1:], signed=True) if data[0] in _VALUE_BYTES else data[5:]
