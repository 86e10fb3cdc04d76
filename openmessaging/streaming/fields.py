"""Bodies split into their fields, of which only those that are used are decoded."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec
import pyarrow as pa

from openmessaging.connectors.converters import envelope
from openmessaging.connectors.converters.base import OPERATION, SCHEMA, TYPES
from openmessaging.model.message import Record
from openmessaging.records import record as connect
from openmessaging.records.compact import unpack
from openmessaging.records.digits import has_many_digits, is_long, keeps_digits, may_be_rounded, with_floats
from openmessaging.records.inference import UNKNOWN, fields_of, has_text_keys
from openmessaging.records.record import Schema
from openmessaging.records.schema_text import read_schema
from openmessaging.records.typed_json import loads, parse
from openmessaging.records.widening import MOST_FIELDS, as_column
from openmessaging.schemas.framing import ID_PROPERTIES
from openmessaging.streaming.fitting import DECIMAL_TEXT, LongNumber, first_rounded, parts_of
from openmessaging.streaming.uses import Uses

if TYPE_CHECKING:
    from openmessaging.streaming.bodies import Values

UNFIT = (ValueError, TypeError, OverflowError, RecursionError, msgspec.DecodeError, pa.ArrowException)
IDS = frozenset(ID_PROPERTIES)
DESCRIBED = IDS | {TYPES, SCHEMA}
_COARSE = 1e13
"""From here on, the cast of a double to a decimal may get the cents wrong."""
split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def picked(records: Sequence[Record], names: Collection[str], used: Collection[str]) -> list[list[Any]] | None:
    """The values of the used fields, faster than `Fields` gives them.

    None unless all bodies are JSON objects without other fields than `names`, and the used ones need no types.
    """
    properties = [record.properties for record in records if record.properties]
    if len(names) >= MOST_FIELDS or envelope.PARTS.issubset(names) or not all(map(IDS.isdisjoint, properties)):
        return None
    with suppress(*UNFIT):
        types = map(unpack, {each[TYPES] for each in properties if TYPES in each})
        if all(type(each) is dict and each.keys().isdisjoint(used) for each in types):
            decode = _picker(tuple(used), tuple(name for name in names if name not in used)).decode
            rows = [decode(record.data) for record in records]
            return [list(map(attrgetter(f"field{at}"), rows)) for at in range(len(used))]
    return None


def may_lose_digits(records: Sequence[Record], names: tuple[str, ...]) -> bool:
    """Whether some fields may have a JSON number that is longer than a double."""
    if not names or not has_many_digits(text := b"\n".join([record.data for record in records])):
        return False
    try:
        text = msgspec.json.encode(_picker((), names, is_whole=False).decode_lines(text))
        return may_be_rounded(text, msgspec.json.decode(text))
    except UNFIT:
        return True


@lru_cache(64)
def _picker(decoded: tuple[str, ...], raw: tuple[str, ...], *, is_whole: bool = True) -> msgspec.json.Decoder[Any]:
    names = {f"field{at}": name for at, name in enumerate(decoded + raw)}
    fields: list[Any] = [(each, Any if at < len(decoded) else msgspec.Raw, None) for at, each in enumerate(names)]
    return msgspec.json.Decoder(
        msgspec.defstruct("Row", fields, rename=names, forbid_unknown_fields=is_whole, gc=False)
    )


def is_blank(record: Record) -> bool:
    """Whether a message has no value. In Protobuf, an empty body is one whose fields all have their defaults."""
    return not record.data and IDS.isdisjoint(record.properties or ())


class Fields:
    """The fields of some records' bodies. An empty body has none."""

    def __init__(self, values: Values, records: Sequence[Record], uses: Uses) -> None:
        self._values, self._uses = values, uses
        self.failed: dict[int, Exception] = {}
        """Why a body cannot be read, by index. `column` adds to it."""
        self.rounded: dict[str, int] = {}
        """By field, the index of the first body whose number is longer than its double. `column` adds to it."""
        self.names: dict[str, Any] = {}
        """The names of all fields, as keys in the order of their appearance."""
        self._is_used: dict[str, bool] = {}
        self._texts: list[dict[str, msgspec.Raw]] = []
        self._decoded: dict[int, connect.Record] = {}
        if values.may_split and all(DESCRIBED.isdisjoint(each.properties) for each in records if each.properties):
            with suppress(*UNFIT):
                self._texts = [split(record.data) for record in records]
                self.names = dict.fromkeys(chain.from_iterable(self._texts))
        if not self._texts or self.names.keys() >= envelope.PARTS:
            self.names = {}
            self._texts = [{} if is_blank(record) else self._take(at, record) for at, record in enumerate(records)]
        schemas = {id(each.schema): each.schema for each in self._decoded.values() if each.schema}
        self._written = {key: fields_of(as_column(schema)) for key, schema in schemas.items()}
        self.names |= dict.fromkeys(chain.from_iterable(self._written.values()))

    def names_at(self, at: int) -> list[str]:
        """The names in one body. Unused ones may be missing."""
        return list(self._decoded[at].data if at in self._decoded else self._texts[at])

    def written(self, name: str) -> list[Schema] | None:
        """The type that each body's writer has named for a field; None if none has."""
        named = {key: fields[name] for key, fields in self._written.items() if name in fields}
        if not named:
            return None
        found = [UNKNOWN] * len(self._texts)
        for at, each in self._decoded.items():
            found[at] = named.get(id(each.schema), UNKNOWN)
        return found

    def column(self, name: str, known: Schema = UNKNOWN) -> list[Any]:
        """Return the value of a used field in each body.

        Long numbers keep their digits if the field's type, or the way in which the query uses it, calls for that.
        """
        written = [each[name] for each in self._written.values() if name in each]
        kinds = {part.field_type for each in (known, *written) for part in parts_of(each) if part is not UNKNOWN}
        needs_digits = self._uses.needs_digits(name)
        is_exact = needs_digits or known is DECIMAL_TEXT or not kinds.isdisjoint(("decimal", "json"))

        # Doubles are parsed with all their digits too, so that rounding is noticed.
        values, has_all_digits = self._parse_column(name, with_all_digits=is_exact or "float64" in kinds)

        is_double = any(each.field_type == "float64" and not keeps_digits(each) for each in written)
        if needs_digits and "json" not in kinds and not is_double:
            return list(map(_with_decimals, values))

        first = first_rounded(known, values)
        if first is not None:
            self.rounded[name] = first

        may_have_long_numbers = has_all_digits or self._decoded
        if not is_exact and may_have_long_numbers and Decimal not in map(type, values):
            values = with_floats(values, float)
        return values

    def _parse_column(self, name: str, *, with_all_digits: bool) -> tuple[list[Any], bool]:
        """Return a field's values, and whether their numbers were parsed with all their digits."""
        texts: list[Any] = [each.get(name, b"null") for each in self._texts]
        values: list[Any]
        try:
            array = b"[%b]" % b",".join(texts)
            values = parse(array) if with_all_digits else msgspec.json.decode(array)
        except UNFIT:
            values = [self._value(at, name, bytes(each)) for at, each in enumerate(texts)]
            with_all_digits = True

        for at, record in self._decoded.items():
            values[at] = record.data.get(name)

        return values, with_all_digits

    def _value(self, at: int, name: str, text: bytes) -> Any:
        try:
            return loads(text)
        except ValueError as cause:
            self.failed.setdefault(at, ValueError(f"{name}: {cause}"))
            return None

    def _take(self, at: int, record: Record) -> dict[str, msgspec.Raw]:
        """Return the fields of plain JSON. Other bodies are decoded now."""
        properties, texts = record.properties or {}, None
        if self._values.may_split and IDS.isdisjoint(properties):
            with suppress(*UNFIT):
                texts = split(record.data)
        try:
            if texts is None:
                self._decoded[at] = self._whole(record)
            elif TYPES in properties or SCHEMA in properties:
                data = loads(msgspec.json.encode(self._used(texts)), properties.get(TYPES))
                schema = read_schema(properties[SCHEMA]) if SCHEMA in properties else None
                self._decoded[at] = _with_fields(connect.Record(data, schema=schema))
            elif envelope.holds_row(texts):
                self._decoded[at] = self._unwrapped(texts)
            else:
                self.names.update(texts)
                return texts
        except UNFIT as cause:
            self.failed[at] = cause
        return {}

    def _whole(self, record: Record) -> connect.Record:
        found = self._values.read(record)
        if found.data is None and OPERATION in (record.properties or ()):  # a truncate
            found.data = {}
        self.names.update(_with_fields(found).data)
        return found

    def _used(self, texts: dict[str, Any]) -> dict[str, Any]:
        is_used = self._is_used
        if not texts.keys() <= is_used.keys():
            is_used |= {name: self._uses(name) for name in texts}
            self.names.update(texts)
        return {name: text for name, text in texts.items() if is_used[name]}

    def _unwrapped(self, texts: dict[str, msgspec.Raw]) -> connect.Record:
        found = envelope.unwrap_fields(texts, self._used)
        for name, text in texts.items():  # queries for 0.3.0 unpack it themselves
            if self._uses.names(name) and self._uses(name) and name not in fields_of(found.schema or UNKNOWN):
                found.data[name] = self.names[name] = loads(bytes(text))
        return found


def _with_fields(body: connect.Record) -> connect.Record:
    if not isinstance(body.data, dict) or not has_text_keys(body.data):
        raise ValueError("it is not an object with fields")
    return body


def _with_decimals(value: Any) -> Any:
    """A value with decimals for the numbers whose digits a double would change."""
    if type(value) is dict:
        return {name: _with_decimals(each) for name, each in value.items()}
    if type(value) is list:
        return list(map(_with_decimals, value))
    is_coarse = isinstance(value, float) and _COARSE <= abs(value) < 1e20 and float(f"{value:.15g}") != value
    return LongNumber(repr(value)) if is_coarse or is_long(value) else value
