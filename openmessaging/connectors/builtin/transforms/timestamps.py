"""The transform that converts between timestamps, their texts and Unix times."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time, tzinfo
from decimal import Decimal
from fractions import Fraction
from typing import Any, Literal
from zoneinfo import ZoneInfo

from openmessaging.connectors.builtin.transforms.base import FieldTransform, Part
from openmessaging.records import logical
from openmessaging.records.casts import number, parse_iso
from openmessaging.records.digits import Number
from openmessaging.records.record import FieldType, Schema


class TimestampConverter(FieldTransform):
    """Converts between timestamps, strings and Unix times. Precision that the new type cannot hold is cut off.

    Args:
        to: The new type, which is `timestamp`, `datetime` (without a time zone), `date`, `time`, `string` or `unix`.
        fields: The fields to convert. By default, the whole value is converted.
        format: The `strftime` format of strings, such as `%d.%m.%Y %H:%M`. By default, strings are in ISO 8601.
        unit: The unit of Unix times.
        timezone: The time zone of the results, such as `Europe/Berlin`. Values without a time zone are read in it too.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(
        self,
        *,
        to: Literal["timestamp", "datetime", "date", "time", "string", "unix"],
        fields: list[str] | None = None,
        format: str | None = None,
        unit: Literal["seconds", "milliseconds", "microseconds", "nanoseconds"] = "milliseconds",
        timezone: str = "UTC",
        part: Part = "data",
    ) -> None:
        super().__init__(part, fields)
        self._to, self._format, self._unit = to, format and checked_format(format), unit
        try:
            self._zone: tzinfo = UTC if timezone == "UTC" else ZoneInfo(timezone)
        except KeyError, ValueError, OSError:
            raise ValueError(f"there is no time zone {timezone!r}. Give a name such as Europe/Berlin") from None

    def convert(self, value: Any, _: str) -> Any:
        """See `FieldTransform.convert`."""
        moment = self._read(value)
        if moment.tzinfo is None:
            moment = moment.replace(tzinfo=self._zone)
            if self._to in ("timestamp", "unix") and moment.utcoffset() != moment.replace(fold=1).utcoffset():
                raise ValueError(f"the clocks in {self._zone} skip or repeat this time. Give it with its UTC offset")
        moment = moment.astimezone(self._zone)
        match self._to:
            case "unix":
                count = logical.to_count(moment, "nanoseconds") // logical.NANOSECONDS[self._unit]
                if count.bit_length() > 63:
                    raise ValueError("the time does not fit 64 bits. Set a coarser `unit`")
                return count
            case "string":
                return moment.strftime(self._format) if self._format else moment.isoformat()
            case "datetime":
                return moment.replace(tzinfo=None)
            case "date":
                return moment.date()
            case "time":
                return moment.time()
        return moment

    def converted(self, schema: Schema, _: str) -> Schema:
        """See `FieldTransform.converted`."""
        return Schema(FieldType("int64" if self._to == "unix" else self._to), optional=schema.optional, doc=schema.doc)

    def _read(self, value: Any) -> datetime:
        if isinstance(value, str):
            try:
                return datetime.strptime(value, self._format) if self._format else parse_iso(value)[0]
            except ValueError:
                raise ValueError(
                    f"the string is not a time in the format {self._format or 'ISO 8601'}. Set `format`"
                ) from None
        if isinstance(value, date):
            return value if isinstance(value, datetime) else datetime.combine(value, time())
        if isinstance(value, time):
            return datetime.combine(logical.EPOCH, value)
        if type(value) not in (int, float, Number, Decimal) or abs(number(value).adjusted()) > 30:
            raise ValueError(f"this {type(value).__name__} is not a time. Check `fields`")
        try:
            count = value if type(value) is int else Fraction(number(value))
            return logical.timestamp_from_count(count * logical.NANOSECONDS[self._unit] // 1000, "microseconds")
        except ValueError, OverflowError:
            raise ValueError(f"in {self._unit}, the number is outside the years 1 to 9999. Set `unit`") from None


def checked_format(format: str) -> str:
    """A format for `strftime`. Raises ValueError for Java's notation and unknown directives, which it would print."""
    if "%" not in format:
        raise ValueError(f"the format {format!r} has no % directive. For yyyy-MM-dd, write %Y-%m-%d")
    for directive in re.findall("%-?.?", format):
        if not re.fullmatch("%-?[aAbBcCdDefFgGhHIjklmMnpPrRStTuUVwWxXyYzZ%]", directive):
            raise ValueError(f"{directive} in the format is not a portable strftime directive. For a % sign, write %%")
    return format
