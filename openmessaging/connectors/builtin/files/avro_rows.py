"""The records of an Avro container file.

Its blocks are unpacked here, because fastavro does that without a limit, and does not compare Snappy's checksum.
"""

from __future__ import annotations

import bz2
import io
import json
import lzma
import zlib
from collections.abc import Iterator
from typing import IO, Any

import fastavro

from openmessaging.connectors.builtin.files.formats import Entry, Unreadable, decompressed, require
from openmessaging.connectors.converters.avro_types import from_avro, with_plain_fixed
from openmessaging.connectors.interface import ConnectException
from openmessaging.records.record import Record
from openmessaging.records.typed_json import dumps
from openmessaging.schemas.formats.avro.definition import Type, rewritten

_MAGIC = b"Obj\x01"
_BLOCK_BYTES = 64 << 20
_MAX_VALUES = 1_000_000
"""The limit on values in one record. A file's size is no limit, since a null takes no bytes in it."""
_UNCOUNTED_BYTES = 1 << 18
_CODECS = ("null", "deflate", "snappy", "zstandard", "bzip2", "xz", "lz4")
_WIDTHS = {"null": 0, "boolean": 1, "float": 4, "double": 8}


class _TooLarge(Exception):
    """A block or record is beyond a limit. The text says which."""


def read_avro(file: IO[bytes], name: str) -> Iterator[Entry | None]:
    """Yield a file's records. Raises Unreadable too."""
    file = decompressed(file)
    if (magic := file.read(4)) != _MAGIC:
        if _MAGIC.startswith(magic):
            raise EOFError("the header is cut short")
        raise Unreadable("is not an Avro container file. Set `format`")
    schema, codec, sync = _header(file)
    mapped, counter = from_avro(schema), _Counter(schema)
    # fastavro reads a file faster than single records. Each block becomes a file of its own, without compression.
    fastavro.writer(header := io.BytesIO(), schema, [], sync_marker=sync)
    done = 0
    while first := file.read(1):
        try:
            count, size = _long(file, first), _long(file)
            stored = _bytes(file, size)
            if _bytes(file, 16) != sync or count < 0:
                raise ValueError("it does not end with the file's marker")
            block = _unpacked(stored, codec)
            counter.check(block, count)
            content = b"".join((header.getvalue(), _encoded(count), _encoded(len(block)), block, sync))
            del block, stored
        except _TooLarge as error:
            raise ConnectException(f"{name}, from record {done + 1} on: {error}") from None
        except ValueError as error:
            cause = f"a block is damaged ({error}). Get the file again"
            raise ConnectException(f"{name}, from record {done + 1} on: {cause}") from None
        try:
            for data in map(mapped.read, fastavro.reader(io.BytesIO(content))):
                yield dumps(data)[0], Record(data, schema=mapped.schema)
                done += 1
        except (ValueError, ArithmeticError, LookupError, EOFError) as error:
            fault = f"{type(error).__name__}: {error}"
        else:
            if not count:
                yield None
            continue
        # Without the cause, since an EOFError here does not mean that the file is still being written.
        raise ConnectException(
            f"{name}, record {done + 1} cannot be read ({fault}). Correct the program that writes it"
        )


def _header(file: IO[bytes]) -> tuple[Any, str, bytes]:
    metadata: dict[bytes, bytes] = {}
    try:
        while count := _long(file):
            if count < 0:
                _long(file)
            for _ in range(abs(count)):
                key, value = _bytes(file, _long(file)), _bytes(file, _long(file))
                if key in (b"avro.schema", b"avro.codec"):
                    metadata[key] = value
        sync = _bytes(file, 16)
    except _TooLarge, ValueError:
        raise Unreadable("has a damaged header. Get the file again") from None
    codec = metadata.get(b"avro.codec", b"null").decode(errors="replace")
    if codec not in _CODECS:
        raise Unreadable(f"has the codec {codec[:40]!r}. Write it with one of {', '.join(_CODECS)}")
    try:
        # Defaults play no part in reading, and many writers let wrong ones pass.
        schema = rewritten(json.loads(metadata[b"avro.schema"]), _without_default)
        return fastavro.parse_schema(with_plain_fixed(schema)), codec, sync
    except Exception as error:
        raise Unreadable(f"has no valid schema ({type(error).__name__}: {error!s:.200}). Write it again") from None


def _without_default(node: Type) -> Type:
    return {key: part for key, part in node.items() if key != "default"}


def _long(file: IO[bytes], first: bytes = b"") -> int:
    number = 0
    for shift in range(0, 70, 7):
        byte, first = (first or _bytes(file, 1))[0], b""
        number |= (byte & 127) << shift
        if byte < 128:
            return (number >> 1) ^ -(number & 1)
    raise ValueError("a number is too long")


def _encoded(number: int) -> bytes:
    fastavro.schemaless_writer(buffer := io.BytesIO(), "long", number)
    return buffer.getvalue()


def _bytes(file: IO[bytes], size: int) -> bytes:
    if len(content := file.read(_within_limit(size))) < size:
        raise EOFError("a block is cut short")
    return content


def _within_limit(size: int) -> int:
    if size < 0:
        raise ValueError("a length is negative")
    if size > _BLOCK_BYTES:
        raise _TooLarge(f"a block has more than {_BLOCK_BYTES >> 20} MiB. Write smaller blocks, or shorter records")
    return size


def _unpacked(stored: bytes, codec: str) -> bytes:
    if codec == "null":
        return stored
    content: bytes
    arrow = require("pyarrow", "connect") if codec in ("snappy", "zstandard", "lz4") else None
    try:
        if arrow is None:
            kinds: dict[str, Any] = {
                "bzip2": bz2.BZ2Decompressor,
                "xz": lambda: lzma.LZMADecompressor(memlimit=1 << 28),
            }
            content = kinds.get(codec, lambda: zlib.decompressobj(-15))().decompress(stored, _BLOCK_BYTES + 1)
        elif codec == "zstandard":
            stream, parts = arrow.CompressedInputStream(arrow.BufferReader(stored), "zstd"), []
            while part := stream.read(1 << 18):
                parts.append(part)
                _within_limit((len(parts) - 1) << 18)
            content = b"".join(parts)
        elif codec == "lz4":  # as fastavro writes it
            size = _within_limit(int.from_bytes(stored[:4], "little"))
            content = arrow.decompress(stored[4:], size, "lz4_raw", asbytes=True)
        else:
            signed = _long(io.BytesIO(stored))  # Snappy's own length has no sign
            size = _within_limit(signed << 1 if signed >= 0 else ~(signed << 1))
            content = arrow.decompress(stored[:-4], size, "snappy", asbytes=True)
            if zlib.crc32(content) != int.from_bytes(stored[-4:], "big"):
                raise ValueError("its checksum does not match")
    except (OSError, zlib.error, lzma.LZMAError) as error:
        raise ValueError(str(error)) from None
    _within_limit(len(content))
    return content


class _Counter:
    """Counts the values of a block's records without building them, where they could be too many."""

    def __init__(self, schema: Any) -> None:
        self._schema = schema
        self._named: dict[str, Any] = {}
        self._items: list[Any] = []
        self._collect(schema)
        self._always = any(self._is_empty(item) for item in self._items)
        self._left = 0

    def _collect(self, schema: Any) -> None:
        if isinstance(schema, list):
            for branch in schema:
                self._collect(branch)
        elif isinstance(schema, dict):
            if "name" in schema:
                self._named[schema["name"]] = schema
            if schema["type"] in ("array", "map"):
                self._items.append(item := schema["items" if schema["type"] == "array" else "values"])
                self._collect(item)
            elif schema["type"] in ("record", "error"):
                self._collect([field["type"] for field in schema["fields"]])

    def _resolved(self, schema: Any) -> tuple[str, Any]:
        schema = self._named.get(schema, schema) if isinstance(schema, str) else schema
        return "union" if isinstance(schema, list) else schema if isinstance(schema, str) else schema["type"], schema

    def _is_empty(self, schema: Any) -> bool:
        kind, schema = self._resolved(schema)
        if kind in ("record", "error"):
            return all(self._is_empty(field["type"]) for field in schema["fields"])
        return kind == "null" or (kind == "fixed" and not schema["size"])

    def check(self, block: bytes, count: int) -> None:
        if self._always or (self._items and len(block) > _UNCOUNTED_BYTES):
            file = io.BytesIO(block)
            for _ in range(min(count, len(block) + 1)):
                self._left = _MAX_VALUES
                try:
                    self._skip(file, self._schema)
                except EOFError, IndexError, OverflowError:
                    return  # reading the record tells which it is

    def _skip(self, file: IO[bytes], schema: Any) -> None:
        self._left -= 1
        if self._left < 0:
            raise _TooLarge(f"a record has more than {_MAX_VALUES:,} values. Write shorter records")
        kind, schema = self._resolved(schema)
        if kind in _WIDTHS or kind == "fixed":
            file.seek(schema["size"] if kind == "fixed" else _WIDTHS[kind], 1)
        elif kind in ("record", "error"):
            for field in schema["fields"]:
                self._skip(file, field["type"])
        elif kind in ("array", "map"):
            while count := _long(file):
                if count < 0:
                    _long(file)
                for _ in range(abs(count)):
                    if kind == "map":
                        self._skip(file, "string")
                    self._skip(file, schema["items" if kind == "array" else "values"])
        else:
            number = _long(file)
            if kind == "union":
                self._skip(file, schema[number])
            elif kind in ("string", "bytes"):
                file.seek(number, 1)
