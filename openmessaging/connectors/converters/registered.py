"""The converters whose schemas are in a registry: Avro, JSON Schema and Protobuf."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache, partial
from typing import Any, ClassVar, Literal

from openmessaging import schemas
from openmessaging.connectors.converters.avro_types import Mapped, from_avro, to_avro, with_plain_fixed
from openmessaging.connectors.converters.base import ABSENT, SCHEMA, TYPES, Converter, SchemaNeeded
from openmessaging.connectors.converters.json_types import from_json_schema, to_json_schema
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.model.errors import OMSMessageFormatException, OMSRuntimeException
from openmessaging.records import typed_json
from openmessaging.records.compact import pack, unpack
from openmessaging.records.digits import with_floats
from openmessaging.records.inference import UNKNOWN, fit, nullable, per_schema, with_fields
from openmessaging.records.record import Record, Schema
from openmessaging.records.schema_text import read_schema, write_schema
from openmessaging.schemas import formats
from openmessaging.schemas.framing import ID_PROPERTIES

_ARGS = """

    Args:
        registry: The URL of the schema registry. Use the HTTP URL of `oms serve` or of a registry with Confluent's API,
            or the URL of a store.
        subject: The subject under which the schema is registered. `{queue}` stands for the queue's name.
        schema: The schema definition to write with, or `latest` for the subject's latest one. Reading does not need it.
        register: Whether to register a schema that the subject does not have yet.
        framing: Where a message carries its schema's id. `property` puts it in a property, and `confluent` before the
            data. Both forms can be read.
        message: For Protobuf, the name of the message type, if it is not the first one in the definition.
        attributes: The attributes of the connection to the registry, such as `ACCOUNT_KEY`.
    """


class _RecordDeserializer(schemas.Deserializer):
    """A deserializer for connectors. It returns Avro's durations and 16-byte UUIDs as bytes, without conversion."""

    def _value(self, written: formats.Schema, data: bytes) -> Any:
        return _for_reading(written).decode(data)


class _Registered(Converter):
    """Writes one format, and reads whichever a message names."""

    format: ClassVar[str]

    def __init_subclass__(cls) -> None:
        cls.__doc__ = f"{cls.__doc__}{_ARGS}"

    def __init__(
        self,
        *,
        registry: str,
        subject: str = "{queue}-value",
        schema: str | dict[str, Any] | None = None,
        register: bool = True,
        framing: Literal["property", "confluent"] = "property",
        message: str | None = None,
        attributes: dict[str, Any] | None = None,
    ) -> None:
        if message is not None and self.format != "PROTOBUF":
            raise ValueError("`message` is only for protobuf. Remove it")
        if isinstance(schema, str) and schema.endswith((".avsc", ".json", ".proto")):
            raise ValueError(f"`schema` must be the definition itself, not a file name. Write ${{file:{schema}}}")
        with _registry_errors(of_record=False):
            self._registry = schemas.connect(registry, attributes)
        self._subject = subject
        self._given = json.dumps(schema) if isinstance(schema, dict) else schema
        if self.format == "PROTOBUF":  # derived field numbers would change with the order of the fields
            self._given = self._given or "latest"
        self._open = partial(
            schemas.Serializer.open, self._registry, framing=framing, register=register, message=message
        )
        self._deserializer = _RecordDeserializer(self._registry)
        self._serializers: dict[tuple[str, str], schemas.Serializer] = {}
        self._inferred: dict[str, Schema] = {}
        derive = to_avro if self.format == "AVRO" else to_json_schema
        self._derive = per_schema(lambda schema: json.dumps(derive(schema)))

    def write(self, record: Record, queue: str, properties: dict[str, str]) -> bytes:
        for name in ID_PROPERTIES:
            properties.pop(name, None)
        value = record.data
        if value is None:
            return b""
        serializer = self._serializer(record, queue)
        if serializer.schema.format == "AVRO":
            value = _mapped(serializer.schema).write(value)
        elif serializer.schema.format == "JSON":
            if types := typed_json.dumps(value)[1]:
                properties[TYPES], value = types, typed_json.plain(with_floats(value))
            if record.schema is not None:
                properties[SCHEMA] = write_schema(record.schema)
        else:
            value = with_floats(value)
        try:
            body, ids = serializer.encode(value)
            if isinstance(value, dict) and _may_lack_fields(record):
                _, read = self._deserializer.decode_cached(body, ids)
                if absent := [name for name in read if name not in value]:
                    properties[ABSENT] = pack(absent)
        except OMSMessageFormatException as cause:
            raise ValueError(_reason(cause)) from None
        properties.update(ids)
        return body

    def read(self, body: bytes, _: str, properties: Mapping[str, Any]) -> Record:
        if not body and not any(name in properties for name in ID_PROPERTIES):
            return Record(None)
        try:
            written, value = self._deserializer.decode_cached(body, properties)
        except schemas.SchemaNotCached:
            raise SchemaNeeded(partial(self._fetch_reader, body, properties)) from None
        except OMSMessageFormatException as cause:
            raise ValueError(_reason(cause)) from None
        schema = read_schema(properties[SCHEMA]) if SCHEMA in properties else None
        if written.format == "AVRO":
            schema, read, _write = _mapped(written)
            value = read(value)
        elif TYPES in properties:
            value = typed_json.restore(value, properties[TYPES])
        for name in unpack(properties[ABSENT]) if ABSENT in properties else ():
            value.pop(name, None)
        return Record(value, schema=schema)

    def decode(self, body: bytes, key: str | None, properties: Mapping[str, Any] | None, queue: str) -> Record:
        record = super().decode(body, key, properties, queue)
        if record.extensions:
            record.extensions = {
                name: value for name, value in record.extensions.items() if name not in ID_PROPERTIES
            } or None
        return record

    async def close(self) -> None:
        await self._registry.close()

    def _serializer(self, record: Record, queue: str) -> schemas.Serializer:
        definition, start = self._given, record.schema or self._inferred.get(queue)
        schema = start
        if definition is None:
            if start is None:
                raise SchemaNeeded(partial(self._fetch_latest, queue))
            start = _for_changes(start) if record.operation else start
            schema = fit(start, record.data, partial=True)
            definition = self._derive(schema)
        serializer = self._serializers.get((queue, definition))
        if serializer is None:
            raise SchemaNeeded(partial(self._fetch_writer, queue, definition, of_record=schema is not start))
        if record.schema is None and schema is not None:
            self._inferred[queue] = schema
        return serializer

    def _subject_of(self, queue: str) -> str:
        return self._subject.replace("{queue}", queue.rpartition("://")[2])

    async def _fetch_latest(self, queue: str) -> None:
        """Start inference from what is registered, so that a restart does not forget fields and their types."""
        subject = self._subject_of(queue)
        with _registry_errors(of_record=False):
            try:
                latest = await self._open(subject)
            except schemas.RegistryError as failure:
                if not failure.missing:
                    raise
                self._inferred[queue] = UNKNOWN
                return
        parsed = latest.schema
        if parsed.format != self.format:
            raise ConnectException(f"{subject} holds {parsed.format}. Change `converter` or its `subject`")
        if parsed.flaws and self.format == "JSON":
            reason = next(iter(parsed.flaws.values())).reason
            raise ConnectException(f"no types can be taken from {subject}: {reason}. Set `schema: latest`")
        schema = _mapped(parsed).schema if self.format == "AVRO" else from_json_schema(json.loads(parsed.definition))
        self._inferred[queue] = schema
        self._serializers[queue, self._derive(schema)] = latest

    async def _fetch_writer(self, queue: str, text: str, *, of_record: bool) -> None:
        with _registry_errors(of_record=of_record):
            definition = None if text == "latest" else schemas.Definition(self.format, text)
            self._serializers[queue, text] = await self._open(self._subject_of(queue), definition)

    async def _fetch_reader(self, body: bytes, properties: Mapping[str, Any]) -> None:
        with _registry_errors(of_record=True):
            await self._deserializer.fetch(body, properties)


class AvroConverter(_Registered):
    """Writes Avro, with its schema in a registry. By default, the schema is derived from the records."""

    format = "AVRO"


class JsonSchemaConverter(_Registered):
    """Writes JSON that a JSON Schema in a registry validates. By default, the schema is derived from the records."""

    format = "JSON"


class ProtobufConverter(_Registered):
    """Writes Protobuf, with its schema in a registry. By default, the subject's latest schema is used."""

    format = "PROTOBUF"


def _may_lack_fields(record: Record) -> bool:
    if record.operation == "create":  # as the second half of a changed key
        return record.schema is not None and len(record.data) < len(record.schema.fields)
    return record.operation is not None


@lru_cache(256)
def _mapped(schema: formats.Schema) -> Mapped:
    return from_avro(json.loads(schema.normal_form))


@lru_cache(256)
def _for_reading(schema: formats.Schema) -> formats.Schema:
    if schema.format != "AVRO":
        return schema

    written = json.loads(schema.resolved)
    plain = with_plain_fixed(written)
    if plain == written:
        return schema

    return formats.parse("AVRO", json.dumps(plain), strict=False)


@per_schema
def _for_changes(schema: Schema) -> Schema:
    """A schema whose fields are all optional, because a captured change may leave out any of them."""
    fields = {field.name: nullable(field.schema) for field in schema.fields}
    return with_fields(schema, fields) if fields else schema


@contextmanager
def _registry_errors(*, of_record: bool) -> Iterator[None]:
    """Tell a registry that is down, a bad record and bad settings apart. Only the second may be a dead letter."""
    try:
        yield
    except OMSRuntimeException as cause:
        if cause.retryable:
            raise RetriableException(f"the schema registry is unavailable: {_reason(cause)}") from cause
        refused = isinstance(cause, OMSMessageFormatException) or getattr(cause, "error_code", 0) in (409, 40901)
        kind = ValueError if of_record and refused else ConnectException
        raise kind(f"schema registry: {_reason(cause)}") from cause


def _reason(error: OMSRuntimeException) -> str:
    return ". ".join(filter(None, (error.reason, error.next_step)))
