"""The builder of OMCI's schemas."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

from openmessaging.connectors.omci.data import LOGICAL_NAMES, Field, Schema
from openmessaging.connectors.omci.errors import ConnectException, SchemaBuilderException
from openmessaging.records.record import FieldType


class SchemaBuilder:
    """Builds a `Schema`. Start with the class method for a type, set details, and end with `build`.

    ```python
    identifier = SchemaBuilder.int64().required().build()
    schema = SchemaBuilder.struct().field("id", identifier).build()
    ```

    Setting a detail again to a different value raises `SchemaBuilderException`.
    """

    def __init__(self, field_type: FieldType) -> None:
        self._type = field_type
        self._details: dict[str, Any] = {}
        self._parameters: dict[str, str] = {}
        self._fields: dict[str, Field] = {}
        if field_type in LOGICAL_NAMES:
            self.name(LOGICAL_NAMES[field_type]).version(1)

    @classmethod
    def int8(cls) -> Self:
        """Start a schema for 8-bit integers."""
        return cls(FieldType.INT8)

    @classmethod
    def int16(cls) -> Self:
        """Start a schema for 16-bit integers."""
        return cls(FieldType.INT16)

    @classmethod
    def int32(cls) -> Self:
        """Start a schema for 32-bit integers."""
        return cls(FieldType.INT32)

    @classmethod
    def int64(cls) -> Self:
        """Start a schema for 64-bit integers."""
        return cls(FieldType.INT64)

    @classmethod
    def float32(cls) -> Self:
        """Start a schema for 32-bit floats."""
        return cls(FieldType.FLOAT32)

    @classmethod
    def float64(cls) -> Self:
        """Start a schema for 64-bit floats."""
        return cls(FieldType.FLOAT64)

    @classmethod
    def bool(cls) -> Self:
        """Start a schema for booleans."""
        return cls(FieldType.BOOLEAN)

    @classmethod
    def string(cls) -> Self:
        """Start a schema for strings."""
        return cls(FieldType.STRING)

    @classmethod
    def bytes(cls) -> Self:
        """Start a schema for binary data."""
        return cls(FieldType.BYTES)

    @classmethod
    def struct(cls) -> Self:
        """Start a schema for `Struct` values. Add its fields with `field`."""
        return cls(FieldType.STRUCT)

    @classmethod
    def date(cls) -> Self:
        """Start a schema for `datetime.date` values."""
        return cls(FieldType.DATE)

    @classmethod
    def time(cls) -> Self:
        """Start a schema for `datetime.time` values."""
        return cls(FieldType.TIME)

    @classmethod
    def timestamp(cls) -> Self:
        """Start a schema for `datetime.datetime` values with a time zone."""
        return cls(FieldType.TIMESTAMP)

    @classmethod
    def decimal(cls, scale: int) -> Self:
        """Start a schema for `decimal.Decimal` values with `scale` decimal places."""
        return cls(FieldType.DECIMAL).parameter("scale", str(scale))

    @classmethod
    def array(cls, value_schema: Schema) -> Self:
        """Start a schema for lists whose items have `value_schema`."""
        return cls(FieldType.ARRAY)._set("value_schema", _require_schema(value_schema))

    @classmethod
    def map(cls, key_schema: Schema, value_schema: Schema) -> Self:
        """Start a schema for dicts whose keys have `key_schema` and whose values have `value_schema`."""
        keys, values = _require_schema(key_schema), _require_schema(value_schema)
        return cls(FieldType.MAP)._set("key_schema", keys)._set("value_schema", values)

    def name(self, name: str) -> Self:
        """Set the name."""
        return self._set("name", name)

    def version(self, version: int) -> Self:
        """Set the version."""
        return self._set("version", version)

    def doc(self, doc: str) -> Self:
        """Set the description."""
        return self._set("doc", doc)

    def optional(self) -> Self:
        """Allow null, which is the default."""
        return self._set("optional", True)

    def required(self) -> Self:
        """Refuse null."""
        return self._set("optional", False)

    def default_value(self, value: Any) -> Self:
        """Set the default, which a field of this schema has when no value is set."""
        return self._set("default_value", value)

    def parameter(self, name: str, value: str) -> Self:
        """Set a parameter."""
        return self.parameters({name: value})

    def parameters(self, parameters: Mapping[str, str]) -> Self:
        """Set several parameters."""
        self._parameters.update(parameters)
        return self

    def field(self, name: str, schema: Schema) -> Self:
        """Add a field to a struct.

        Raises:
            SchemaBuilderException: The schema is not a struct, the name is empty or taken, or `schema` is not a
                `Schema`.
        """
        if self._type is not FieldType.STRUCT:
            raise SchemaBuilderException(f"{self._type} has no fields. Start with SchemaBuilder.struct()")
        if not name or name in self._fields:
            raise SchemaBuilderException(f"the field name {name!r} is empty or already taken")
        self._fields[name] = Field(len(self._fields), name, _require_schema(schema))
        return self

    def build(self) -> Schema:
        """Return the schema.

        Raises:
            SchemaBuilderException: The default value does not fit the schema.
        """
        schema = Schema(self._type, tuple(self._fields.values()), parameters=dict(self._parameters), **self._details)
        if "default_value" in self._details:
            try:
                schema.validate_value(schema.default_value, "the default")
            except ConnectException as cause:
                raise SchemaBuilderException(str(cause)) from None
        return schema

    def _set(self, detail: str, value: Any) -> Self:
        if self._details.setdefault(detail, value) != value:
            raise SchemaBuilderException(f"{detail} is already set to {self._details[detail]!r}")
        return self


def _require_schema(schema: object) -> Schema:
    if not isinstance(schema, Schema):
        raise SchemaBuilderException(f"a {type(schema).__name__} is not a Schema. End it with .build()")
    return schema
