"""Reads and writes the messages of Kafka's protocol, as their classes in `messages.py` describe them.

From some version on a message is *flexible*: lengths are varints of the length plus one, and each struct ends with
tagged fields. Those are optional, so they are skipped and none is written. The functions for a version are put together
when it is first used.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import cache
from itertools import starmap
from operator import itemgetter
from typing import Any, NamedTuple, get_args

import msgspec

from openmessaging.model.kafka.batch import unsigned, varint

Records = Sequence[bytes | memoryview]
"""Record batches as a list of buffers, so that they are copied only once."""
Parts = list[bytes | memoryview]
MAX_ITEMS = 100_000
"""The maximum of array items in a request: an item of one byte would otherwise take a hundred in memory."""
MAX_STRING_BYTES = (1 << 15) - 1
_ABSENT, _PRESENT = b"\xff", b"\1"
"""The byte before a struct that may be null."""
_FORMATS = {"bool": "?", "int8": "b", "int16": "h", "int32": "i", "int64": "q", "uuid": "16s"}
_FIXED = {kind: struct.Struct(f">{code}") for kind, code in _FORMATS.items()}


class Message(msgspec.Struct, gc=False):
    """A request, a response, or a struct in one. A field that a version lacks keeps its default."""


class Encoded(list[Any]):
    """An array of structs that are already encoded."""


class Wire(NamedTuple):
    """How a field is encoded, and in which versions."""

    kind: str | type[Message]
    array: bool = False
    since: int = 0
    until: int = 99
    null_since: int = 99


class Api(NamedTuple):
    """A request with its response, and the versions that are served."""

    key: int
    request: type[Message]
    response: type[Message]
    oldest: int
    newest: int
    flexible_since: int


class Reader:
    """A position in a frame. Its methods raise ValueError for malformed bytes."""

    __slots__ = ("at", "data", "items")

    def __init__(self, data: bytes, at: int = 0) -> None:
        self.data, self.at, self.items = data, at, 0

    def message[M: Message](self, kind: type[M], version: int, flexible: bool) -> M:
        """Read a message."""
        try:
            found: M = _struct_reader(kind, version, flexible)(self)
        except struct.error:
            raise ValueError("it ends early") from None
        return found

    def take(self, size: int) -> bytes:
        """Read bytes."""
        start, self.at = self.at, self.at + size
        if self.at > len(self.data):
            raise ValueError("it ends early")
        return self.data[start : self.at]

    def varint(self) -> int:
        """Read an unsigned varint."""
        try:
            number, self.at = unsigned(self.data, self.at)
        except IndexError:
            raise ValueError("it ends early") from None
        return number

    def counted(self, count: int) -> range:
        """Charge the items of an array to `MAX_ITEMS`."""
        self.items += count
        if self.items > MAX_ITEMS:
            raise ValueError(f"it has more than {MAX_ITEMS:,} items")
        return range(count)

    def skip_tags(self) -> None:
        """Pass over tagged fields."""
        if count := self.varint():
            for _ in self.counted(count):
                self.varint()
                self.take(self.varint())


def encode(message: Message, version: int, flexible: bool) -> Parts:
    """Write a message."""
    parts: Parts = []
    _struct_writer(type(message), version, flexible)(parts, message)
    return parts


_Read = Callable[[Reader], Any]
_Write = Callable[[Parts, Any], object]


def wires(kind: type[Message], version: int) -> list[tuple[str, Wire]]:
    """The fields that a message has in a version."""
    found = [(name, get_args(hint)[1]) for name, hint in kind.__annotations__.items()]
    return [(name, wire) for name, wire in found if wire.since <= version <= wire.until]


@cache
def _struct_reader(kind: type[Message], version: int, flexible: bool) -> _Read:
    fields = [(name, _reader(wire, version, flexible)) for name, wire in wires(kind, version)]

    def read(reader: Reader) -> Message:
        found = kind(**{name: field(reader) for name, field in fields})
        if flexible:
            reader.skip_tags()
        return found

    return read


def _reader(wire: Wire, version: int, flexible: bool) -> _Read:
    kind = wire.kind
    if wire.array:
        return _sized_reader(wire, version, flexible, _items_reader(kind, version, flexible))
    if not isinstance(kind, str):
        read = _struct_reader(kind, version, flexible)
        return read if version < wire.null_since else lambda reader: None if reader.take(1) == _ABSENT else read(reader)
    if kind in _FIXED:
        return _fixed_reader(_FIXED[kind])
    if kind == "records":
        batches = _sized_reader(Wire(kind, null_since=0), version, flexible, Reader.take)
        return lambda reader: (batches(reader) or b"",)
    return _sized_reader(wire, version, flexible, _string if kind == "string" else Reader.take)


def _items_reader(kind: str | type[Message], version: int, flexible: bool) -> Callable[[Reader, int], list[Any]]:
    """Structs of a fixed size are unpacked together, since each fetch may name thousands of partitions."""
    item = _reader(Wire(kind), version, flexible)

    def read_each(reader: Reader, count: int) -> list[Any]:
        return [item(reader) for _ in reader.counted(count)]

    fields = {} if isinstance(kind, str) else dict(wires(kind, version))
    if isinstance(kind, str) or len(fields) < 2 or any(x.array or x.kind not in _FORMATS for x in fields.values()):
        return read_each
    form = struct.Struct(">" + "".join(_FORMATS[str(each.kind)] for each in fields.values()) + "x" * flexible)
    names, defaults = [*fields, *kind.__struct_fields__], msgspec.structs.astuple(kind())
    arranged = itemgetter(*map(names.index, kind.__struct_fields__))

    def read_all(reader: Reader, count: int) -> list[Any]:
        if flexible and any(reader.data[reader.at + form.size - 1 : reader.at + count * form.size : form.size]):
            return read_each(reader, count)  # one has tagged fields
        rows = form.iter_unpack(reader.take(len(reader.counted(count)) * form.size))
        return list(starmap(kind, rows if len(fields) == len(defaults) else [arranged(x + defaults) for x in rows]))

    return read_all


def _fixed_reader(form: struct.Struct) -> _Read:
    unpack, size = form.unpack_from, form.size

    def read(reader: Reader) -> Any:
        at = reader.at
        reader.at = at + size
        return unpack(reader.data, at)[0]

    return read


def _sized_reader(wire: Wire, version: int, flexible: bool, content: Callable[[Reader, int], Any]) -> _Read:
    fixed, nullable = _fixed_reader(_length(wire)), version >= wire.null_since

    def read(reader: Reader) -> Any:
        size = reader.varint() - 1 if flexible else fixed(reader)
        if size >= 0:
            return content(reader, size)
        return None if nullable else content(reader, 0)

    return read


def _string(reader: Reader, size: int) -> str:
    if size > MAX_STRING_BYTES:
        raise ValueError(f"a string has more than {MAX_STRING_BYTES:,} bytes")
    return reader.take(size).decode()


def _length(wire: Wire) -> struct.Struct:
    """The form of a length in a message that is not flexible."""
    return _FIXED["int16" if wire.kind == "string" and not wire.array else "int32"]


@cache
def _struct_writer(kind: type[Message], version: int, flexible: bool) -> _Write:
    fields = [(name, _writer(wire, version, flexible)) for name, wire in wires(kind, version)]

    def write(parts: Parts, message: Message) -> None:
        for name, field in fields:
            field(parts, getattr(message, name))
        if flexible:
            parts.append(b"\0")

    return write


def _writer(wire: Wire, version: int, flexible: bool) -> _Write:
    kind = wire.kind
    length: Callable[[int], bytes] = (lambda size: varint(size + 1)) if flexible else _length(wire).pack
    null = length(-1 if version >= wire.null_since else 0)
    if wire.array:
        item = _writer(Wire(kind), version, flexible)

        def write_array(parts: Parts, values: Sequence[Any] | None) -> None:
            parts.append(null if values is None else length(len(values)))
            if isinstance(values, Encoded):
                parts += values
                return
            for value in values or ():
                item(parts, value)

        return write_array
    if not isinstance(kind, str):
        write = _struct_writer(kind, version, flexible)

        def write_nullable(parts: Parts, value: Message | None) -> None:
            parts.append(_ABSENT if value is None else _PRESENT)
            if value is not None:
                write(parts, value)

        return write if version < wire.null_since else write_nullable
    if kind in _FIXED:
        pack = _FIXED[kind].pack
        return lambda parts, value: parts.append(pack(value))
    if kind == "records":  # never null, which some clients cannot read
        return lambda parts, pieces: parts.extend((length(sum(map(len, pieces))), *pieces))

    def write_bytes(parts: Parts, value: str | bytes | None) -> None:
        data = value.encode() if isinstance(value, str) else value
        parts += (null,) if data is None else (length(len(data)), data)

    return write_bytes
