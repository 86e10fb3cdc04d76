"""The logical types of OMCI. `from_logical` gives the stored form of a value, and `to_logical` is its inverse.

Both raise ValueError instead of rounding. Records hold the Python values, so only a converter needs these.
"""

from __future__ import annotations

import datetime
import decimal

from openmessaging.connectors.omci.builder import SchemaBuilder
from openmessaging.connectors.omci.data import LOGICAL_NAMES, Schema
from openmessaging.records import logical
from openmessaging.records.record import FieldType


class Decimal:
    """The logical type for `decimal.Decimal` values, which are stored as bytes."""

    LOGICAL_NAME = LOGICAL_NAMES[FieldType.DECIMAL]
    builder = SchemaBuilder.decimal

    @staticmethod
    def schema(scale: int) -> Schema:
        """Return the schema for decimals with `scale` decimal places."""
        return SchemaBuilder.decimal(scale).build()

    @staticmethod
    def from_logical(schema: Schema, value: decimal.Decimal) -> bytes:
        """Return the unscaled value as big-endian bytes in two's complement."""
        return logical.decimal_to_bytes(value, _scale(schema))

    @staticmethod
    def to_logical(schema: Schema, value: bytes) -> decimal.Decimal:
        """Return the decimal for the bytes of an unscaled value."""
        return logical.decimal_from_bytes(value, _scale(schema))


class Date:
    """The logical type for `datetime.date` values, which are stored as int32."""

    LOGICAL_NAME = LOGICAL_NAMES[FieldType.DATE]
    SCHEMA = SchemaBuilder.date().build()
    builder = SchemaBuilder.date

    @staticmethod
    def from_logical(schema: Schema, value: datetime.date) -> int:
        """Return a date as the number of days since the Unix epoch."""
        _expect(schema, FieldType.DATE)
        return logical.to_count(value, "days")

    @staticmethod
    def to_logical(schema: Schema, value: int) -> datetime.date:
        """Return the date for a number of days since the Unix epoch."""
        _expect(schema, FieldType.DATE)
        return logical.timestamp_from_count(value, "days").date()


class Time:
    """The logical type for `datetime.time` values, which are stored as int32."""

    LOGICAL_NAME = LOGICAL_NAMES[FieldType.TIME]
    SCHEMA = SchemaBuilder.time().build()
    builder = SchemaBuilder.time

    @staticmethod
    def from_logical(schema: Schema, value: datetime.time) -> int:
        """Return a time as the number of milliseconds since midnight."""
        _expect(schema, FieldType.TIME)
        return logical.to_count(value, "milliseconds")

    @staticmethod
    def to_logical(schema: Schema, value: int) -> datetime.time:
        """Return the time for a number of milliseconds since midnight."""
        _expect(schema, FieldType.TIME)
        return logical.time_from_count(value, "milliseconds")


class Timestamp:
    """The logical type for `datetime.datetime` values, which are stored as int64."""

    LOGICAL_NAME = LOGICAL_NAMES[FieldType.TIMESTAMP]
    SCHEMA = SchemaBuilder.timestamp().build()
    builder = SchemaBuilder.timestamp

    @staticmethod
    def from_logical(schema: Schema, value: datetime.datetime) -> int:
        """Return a timestamp as the number of milliseconds since the Unix epoch."""
        _expect(schema, FieldType.TIMESTAMP)
        return logical.to_count(value, "milliseconds")

    @staticmethod
    def to_logical(schema: Schema, value: int) -> datetime.datetime:
        """Return the timestamp for a number of milliseconds since the Unix epoch."""
        _expect(schema, FieldType.TIMESTAMP)
        return logical.timestamp_from_count(value, "milliseconds")


def _scale(schema: Schema) -> int:
    _expect(schema, FieldType.DECIMAL)
    if "scale" not in schema.parameters:
        raise ValueError("the decimal's schema has no scale. Cast the field to a type such as decimal(10,2)")
    return int(schema.parameters["scale"])


def _expect(schema: Schema, wanted: FieldType) -> None:
    if schema.field_type is not wanted:
        raise ValueError(f"the schema is {schema.field_type}, not {wanted}")
