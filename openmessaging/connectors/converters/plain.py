"""The converters that need no registry: JSON, text and bytes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Raw
from msgspec.structs import replace

from openmessaging.connectors.converters.base import SCHEMA, TYPES, Converter
from openmessaging.connectors.converters.envelope import unwrap, unwrap_key, wrap
from openmessaging.records.record import Record
from openmessaging.records.schema_text import read_schema, write_schema
from openmessaging.records.typed_json import as_text, dumps, loads


class JsonConverter(Converter):
    """Writes the data as plain JSON. Its schema, and the types that JSON lacks, travel in the properties.

    Args:
        envelope: Whether to write and expect `{"schema": ..., "payload": ...}`, as Kafka Connect does with
            `schemas.enable=true`.
    """

    def __init__(self, *, envelope: bool = False) -> None:
        self.envelope = envelope

    def write(self, record: Record, _queue: str, properties: dict[str, str]) -> bytes:
        """See `Converter.write`."""
        if self.envelope:
            return wrap(record)
        if type(record.data) is Raw:
            return bytes(record.data)
        body, types = dumps(record.data)
        if types is not None:
            properties[TYPES] = types
        if record.schema is not None:
            properties[SCHEMA] = write_schema(record.schema)
        return body

    def read(self, body: bytes, _queue: str, properties: Mapping[str, Any]) -> Record:
        """See `Converter.read`. An empty body is null, like a tombstone of Kafka."""
        if not body:
            return Record(None)
        if self.envelope:
            return unwrap(body)
        try:
            record = Record(loads(body, properties.get(TYPES)))
        except ValueError as cause:
            others = "avro, json_schema or protobuf" if body[0] == 0 else "string or bytes"
            raise ValueError(f"cannot read the body: {cause}. If it is not JSON, set `converter` to {others}") from None
        if SCHEMA in properties:
            record.schema = read_schema(properties[SCHEMA])
        return record

    def read_key(self, record: Record) -> None:
        """See `Converter.read_key`."""
        if self.envelope:
            unwrap_key(record)


class BytesConverter(Converter):
    """Passes bodies, keys and properties through unchanged. A string is written as UTF-8, and null as no bytes."""

    def write(self, record: Record, _queue: str, _properties: dict[str, str]) -> bytes:
        """See `Converter.write`."""
        data = record.data
        if isinstance(data, bytes | bytearray | memoryview | None):
            return bytes(data or b"")
        if isinstance(data, str):
            return data.encode()
        raise ValueError(f"the data is a {type(data).__name__}, not bytes or a string. Set `converter` to json")

    def read(self, body: bytes, _queue: str, _properties: Mapping[str, Any]) -> Record:
        """See `Converter.read`."""
        return Record(body)

    def encode(self, record: Record, queue: str) -> tuple[bytes, str | None, dict[str, str] | None]:
        """See `Converter.encode`. Extensions keep their names, so that a copy of a message equals the original."""
        body, key, properties = super().encode(replace(record, extensions=None, timestamp=None), queue)
        return body, key, {**(record.extensions or {}), **properties} if properties else record.extensions

    def decode(self, body: bytes, key: str | None, properties: Mapping[str, Any] | None, queue: str) -> Record:
        """See `Converter.decode`. Nothing is interpreted: all properties become extensions, with their types."""
        return Record(body, key, queue=queue, extensions=dict(properties) if properties else None)


class StringConverter(Converter):
    """Reads bodies as UTF-8 strings. Data that is not a string is written as JSON, and null as an empty body."""

    def write(self, record: Record, _queue: str, _properties: dict[str, str]) -> bytes:
        """See `Converter.write`."""
        data = record.data
        if type(data) is str:
            return data.encode()
        if isinstance(data, bytes):
            data = _text(data)
        return b"" if data is None else as_text(data).encode()

    def read(self, body: bytes, _queue: str, _properties: Mapping[str, Any]) -> Record:
        """See `Converter.read`."""
        return Record(_text(body))


def _text(body: bytes) -> str:
    try:
        return body.decode()
    except UnicodeDecodeError as cause:
        raise ValueError(f"the body is not UTF-8 at byte {cause.start}. Set `converter` to bytes") from None
