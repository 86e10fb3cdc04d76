"""The schemas, structs and records of OMCI, and their conversion to and from those of a pipeline."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal, NamedTuple, Self

from msgspec.structs import asdict

from openmessaging.connectors.omci.errors import ConnectException, invalid_data
from openmessaging.model.key_value import KeyValue
from openmessaging.records import record as plain
from openmessaging.records.inference import mismatch, per_schema
from openmessaging.records.record import FieldType

LOGICAL_NAMES = {
    kind: f"io.openmessaging.connector.api.data.logical.{kind.capitalize()}"
    for kind in (FieldType.DECIMAL, FieldType.DATE, FieldType.TIME, FieldType.TIMESTAMP)
}


@dataclass(frozen=True)
class Field:
    """A field of a struct schema. `index` is its position among the fields, counted from 0."""

    index: int
    name: str
    schema: Schema


@dataclass(frozen=True)
class Schema:
    """The type of a value. Build one with `SchemaBuilder`."""

    field_type: FieldType
    fields: tuple[Field, ...] = ()
    key_schema: Schema | None = None
    value_schema: Schema | None = None
    optional: bool = True
    default_value: Any = None
    name: str | None = None
    version: int | None = None
    doc: str | None = None
    parameters: dict[str, str] = dataclasses.field(default_factory=dict)

    def get_field(self, name: str) -> Field | None:
        """Return the field with this name, or None if there is none."""
        return self._by_name.get(name)

    def validate_value(self, value: Any, name: str = "value") -> None:
        """Check a value against the schema, including all nested values.

        Args:
            value: The value to check.
            name: What the error message calls the value. Default: "value".

        Raises:
            ConnectException: A value is null although it is required, has the wrong class, or is out of range
                (`ErrorCode.INVALID_DATA`).
        """
        if problem := mismatch(self._plain, to_plain_value(value), name):
            raise invalid_data(problem)

    @cached_property
    def _by_name(self) -> dict[str, Field]:
        return {field.name: field for field in self.fields}

    @cached_property
    def _plain(self) -> plain.Schema:
        # A logical type needs no name, which would go with each message.
        is_logical = self.name in LOGICAL_NAMES.values()
        return plain.Schema(
            self.field_type,
            tuple(plain.Field(field.name, field.schema._plain) for field in self.fields),
            to_plain_schema(self.key_schema),
            to_plain_schema(self.value_schema),
            optional=self.optional,
            default_value=to_plain_value(self.default_value),
            name=None if is_logical else self.name,
            version=None if is_logical else self.version,
            doc=self.doc,
            parameters=self.parameters,
        )


class Struct:
    """A value of a struct schema.

    ```python
    order = Struct(schema).put("id", 1)
    assert order.get_int64("id") == 1
    ```

    Its methods raise `ConnectException` with `ErrorCode.INVALID_DATA` for an unknown field or a wrong type.

    Args:
        schema: The struct's schema.
    """

    def __init__(self, schema: Schema) -> None:
        if schema.field_type is not FieldType.STRUCT:
            raise invalid_data(f"a Struct needs a struct schema, not {schema.field_type}")
        self.schema = schema
        self._values: dict[str, Any] = {}
        self._omitted: frozenset[str] = frozenset()
        """The columns that a captured change leaves out. They must not come back as nulls."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Struct) and self.schema == other.schema and self._row() == other._row()

    def __repr__(self) -> str:
        return f"Struct({self._row()!r})"

    def put(self, field: str | Field, value: Any) -> Self:
        """Check a value and set a field to it. Returns the struct, so that calls can be chained."""
        found = self._field(field)
        found.schema.validate_value(value, found.name)
        self._values[found.name] = value
        return self

    def get(self, field: str | Field) -> Any:
        """Return a field's value, or the default of its schema if the value is null."""
        value = self.get_without_default(field)
        return self._field(field).schema.default_value if value is None else value

    def get_without_default(self, field: str | Field) -> Any:
        """Return a field's value, or None if it is not set."""
        return self._values.get(self._field(field).name)

    def validate(self) -> None:
        """Check that every required field has a value or a default."""
        self.schema.validate_value(self)

    def get_int8(self, name: str) -> int | None:
        """The value of a field of type int8."""
        return self._typed(name, FieldType.INT8, int)

    def get_int16(self, name: str) -> int | None:
        """The value of a field of type int16."""
        return self._typed(name, FieldType.INT16, int)

    def get_int32(self, name: str) -> int | None:
        """The value of a field of type int32."""
        return self._typed(name, FieldType.INT32, int)

    def get_int64(self, name: str) -> int | None:
        """The value of a field of type int64."""
        return self._typed(name, FieldType.INT64, int)

    def get_float32(self, name: str) -> float | None:
        """The value of a field of type float32."""
        return self._typed(name, FieldType.FLOAT32, float)

    def get_float64(self, name: str) -> float | None:
        """The value of a field of type float64."""
        return self._typed(name, FieldType.FLOAT64, float)

    def get_boolean(self, name: str) -> bool | None:
        """The value of a field of type boolean."""
        return self._typed(name, FieldType.BOOLEAN, bool)

    def get_string(self, name: str) -> str | None:
        """The value of a field of type string."""
        return self._typed(name, FieldType.STRING, str)

    def get_bytes(self, name: str) -> bytes | None:
        """The value of a field of type bytes."""
        return self._typed(name, FieldType.BYTES, bytes)

    def get_array(self, name: str) -> list[Any] | None:
        """The value of a field of type array."""
        return self._typed(name, FieldType.ARRAY, list)

    def get_map(self, name: str) -> dict[Any, Any] | None:
        """The value of a field of type map."""
        return self._typed(name, FieldType.MAP, dict)

    def get_struct(self, name: str) -> Struct | None:
        """The value of a field of type struct."""
        return self._typed(name, FieldType.STRUCT, Struct)

    def _typed[T](self, name: str, wanted: FieldType, _: type[T]) -> T | None:
        found = self._field(name).schema.field_type
        if found is not wanted:
            raise invalid_data(f"the field {name} is {found}, not {wanted}")
        value: T | None = self.get(name)
        return value

    def _field(self, field: str | Field) -> Field:
        name = field if isinstance(field, str) else field.name
        found = self.schema.get_field(name)
        if found is None:
            raise invalid_data(f"there is no field {name!r}. The fields are: {', '.join(self.schema._by_name)}")
        return found

    def _row(self) -> dict[str, Any]:
        return {
            field.name: self._values.get(field.name, field.schema.default_value)
            for field in self.schema.fields
            if field.name in self._values or field.name not in self._omitted
        }


class SchemaAndValue(NamedTuple):
    """A value and its schema, if it has one."""

    schema: Schema | None
    value: Any


@dataclass(frozen=True)
class RecordPartition:
    """A part of a source's input, described by a mapping of JSON values.

    In a sink, the mapping has the keys `topic`, `brokerName` (always empty) and `queueId`.
    """

    partition: Mapping[str, Any]

    def __hash__(self) -> int:
        return hash(frozenset(item for item in self.partition.items() if isinstance(item[1], str | int)))


@dataclass(frozen=True)
class RecordOffset:
    """A position in a partition, described by a mapping of JSON values.

    In a sink, the mapping has the key `queueOffset`.
    """

    offset: Mapping[str, Any]


class RecordPosition(NamedTuple):
    """The partition and the offset that a record comes from."""

    partition: RecordPartition
    offset: RecordOffset


@dataclass(kw_only=True)
class ConnectRecord:
    """A record, as OMCI's connectors and transforms see it.

    A source's record goes to the queue that its extension `topic` names, or otherwise to the pipeline's queue.
    """

    data: Any = None
    """The record's value."""
    schema: Schema | None = None
    """The schema of `data`, if it has one."""
    key: Any = None
    """The record's key, if it has one."""
    key_schema: Schema | None = None
    """The schema of `key`, if it has one."""
    position: RecordPosition | None = None
    """Where the record comes from. The worker stores the position of a source's record as its offset."""
    timestamp: int | None = None
    """The record's time, in milliseconds since the Unix epoch."""
    extensions: KeyValue = dataclasses.field(default_factory=KeyValue)
    """Metadata that travels with the record as properties of its message."""
    operation: Literal["create", "update", "delete", "truncate"] | None = None
    """The kind of change, for change data capture. The standard has had no field for this since `EntryType`."""

    def add_extension(self, name: str, value: str) -> None:
        """Set an extension."""
        self.extensions[name] = value

    def get_extension(self, name: str) -> str | None:
        """Return the value of an extension as a string, or None if it is not set."""
        return str(self.extensions[name]) if name in self.extensions else None


def to_plain_schema(schema: Schema | None) -> plain.Schema | None:
    """A schema as a pipeline has it."""
    return None if schema is None else schema._plain


def to_plain_value(value: Any) -> Any:
    """A value with dicts in place of structs."""
    if isinstance(value, Struct):
        value = value._row()
    if isinstance(value, dict):
        return {name: to_plain_value(item) for name, item in value.items()}
    return [to_plain_value(item) for item in value] if isinstance(value, list | tuple) else value


def to_plain(schema: Schema | None, value: Any) -> tuple[plain.Schema | None, Any]:
    """A schema and value as a pipeline has them. A struct brings its own schema."""
    return to_plain_schema(value.schema if isinstance(value, Struct) else schema), to_plain_value(value)


def to_record(record: ConnectRecord) -> plain.Record:
    """A record as a pipeline has it, without its position."""
    if not isinstance(record, ConnectRecord):
        raise ConnectException(f"an OMCI class returned a {type(record).__name__}. Return a ConnectRecord")
    schema, data = to_plain(record.schema, record.data)
    key_schema, key = to_plain(record.key_schema, record.key)
    extensions: dict[str, Any] = dict(record.extensions)
    queue = extensions.pop("topic", None)
    return plain.Record(
        data,
        key,
        queue=queue,
        timestamp=record.timestamp,
        extensions=extensions or None,
        operation=record.operation,
        schema=schema,
        key_schema=key_schema,
    )


def from_plain(schema: plain.Schema | None, value: Any) -> SchemaAndValue:
    """A pipeline's schema and value, with structs in place of dicts where the schema says so."""
    converted = None if schema is None else _from_plain_schema(schema)
    return SchemaAndValue(converted, _with_structs(converted, value))


def position_of(record: plain.Record) -> RecordPosition:
    """A record's position in its queue."""
    partition = RecordPartition({"topic": record.queue, "brokerName": "", "queueId": record.partition})
    return RecordPosition(partition, RecordOffset({"queueOffset": record.offset}))


def from_record(record: plain.Record) -> ConnectRecord:
    """A pipeline's record as OMCI has it."""
    schema, data = from_plain(record.schema, record.data)
    key_schema, key = from_plain(record.key_schema, record.key)
    return ConnectRecord(
        data=data,
        schema=schema,
        key=key,
        key_schema=key_schema,
        position=position_of(record),
        timestamp=record.timestamp,
        extensions=KeyValue(record.extensions or {}),
        operation=record.operation,
    )


@per_schema
def _from_plain_schema(schema: plain.Schema) -> Schema:
    details = asdict(schema)
    details["fields"] = tuple(
        Field(index, field.name, _from_plain_schema(field.schema)) for index, field in enumerate(schema.fields)
    )
    for part in ("key_schema", "value_schema"):
        details[part] = details[part] and _from_plain_schema(details[part])
    if schema.name is None and schema.field_type in LOGICAL_NAMES:
        details |= {"name": LOGICAL_NAMES[schema.field_type], "version": 1}
    return Schema(**details)


def _with_structs(schema: Schema | None, value: Any) -> Any:
    if schema is None or not isinstance(value, dict | list):
        return value
    if isinstance(value, list):
        return [_with_structs(schema.value_schema, item) for item in value]
    if schema.field_type is not FieldType.STRUCT:
        return {key: _with_structs(schema.value_schema, item) for key, item in value.items()}
    struct = Struct(schema)
    struct._values = {name: _with_structs(struct._field(name).schema, item) for name, item in value.items()}
    struct._omitted = frozenset(schema._by_name.keys() - value.keys())
    return struct
