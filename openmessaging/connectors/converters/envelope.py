"""Kafka Connect's JSON with a schema in every message: `{"schema": ..., "payload": ...}`.

Kafka Connect's own times end at milliseconds. Finer ones, and the types that it lacks, get Debezium's names.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from functools import lru_cache
from typing import Any
from uuid import UUID

import msgspec

from openmessaging.records import logical
from openmessaging.records.digits import long_number
from openmessaging.records.inference import UNKNOWN, fit
from openmessaging.records.record import Field, FieldType, Record, Schema
from openmessaging.records.typed_json import dumps, loads

PARTS = frozenset(("schema", "payload"))
_Read = Callable[[Any], Any]
_KAFKA = "org.apache.kafka.connect.data."
_ROCKETMQ = "io.openmessaging.connector.api.data.logical."
_DEBEZIUM = "io.debezium.time."
_DECIMAL = f"{_KAFKA}Decimal"
_PRECISION = "connect.decimal.precision"
_COUNTED = {
    f"{_KAFKA}Date": ("date", "int32", "days"),
    f"{_KAFKA}Time": ("time", "int32", "milliseconds"),
    f"{_KAFKA}Timestamp": ("timestamp", "int64", "milliseconds"),
    f"{_DEBEZIUM}Date": ("date", "int32", "days"),
    f"{_DEBEZIUM}Time": ("time", "int32", "milliseconds"),
    f"{_DEBEZIUM}MicroTime": ("time", "int64", "microseconds"),
    f"{_DEBEZIUM}MicroTimestamp": ("datetime", "int64", "microseconds"),
    f"{_DEBEZIUM}Timestamp": ("datetime", "int64", "milliseconds"),
}
"""Logical types that are numbers: our type, the stored type and the unit. The first that loses nothing is written."""
_TEXTS: dict[str, tuple[str, _Read]] = {
    f"{_DEBEZIUM}ZonedTimestamp": ("timestamp", datetime.fromisoformat),
    f"{_DEBEZIUM}ZonedTime": ("time", time.fromisoformat),
    "io.debezium.data.Uuid": ("uuid", UUID),
    "io.debezium.data.Json": ("json", lambda text: loads(text.encode())),
}
_FLOATS = {"float32": "float", "float64": "double"}


class _Envelope(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_decode = msgspec.json.Decoder(_Envelope).decode
_split = msgspec.json.Decoder(dict[str, msgspec.Raw] | None).decode
_decode_exactly = msgspec.json.Decoder(float_hook=Decimal).decode


def wrap(record: Record) -> bytes:
    """The envelope of a record's data. Without a schema, one is inferred. Raises ValueError."""
    if record.data is None:
        return b""
    described, (payload,) = _write(fit(record.schema or UNKNOWN, record.data, partial=True), [record.data])
    return dumps({"schema": described, "payload": payload})[0]


def unwrap(body: bytes) -> Record:
    """The data and schema in an envelope. Raises ValueError."""
    try:
        envelope = _decode(body)
    except msgspec.DecodeError, RecursionError:
        raise ValueError(
            'the body is not {"schema": ..., "payload": ...}. For plain JSON, remove `envelope` from the converter'
        ) from None
    described = bytes(envelope.schema)
    if described == b"null":
        return Record(loads(bytes(envelope.payload)))
    return _read(described, envelope.payload)


def holds_row(parts: dict[str, msgspec.Raw]) -> bool:
    """Whether the fields of a JSON object are those of an envelope around a struct."""
    return parts.keys() == PARTS and bool(_fields(bytes(parts["schema"])))


def unwrap_fields(parts: dict[str, msgspec.Raw], select: Callable[[dict[str, Any]], dict[str, Any]]) -> Record:
    """The fields that `select` keeps of a dict by name, from an envelope that `holds_row`. Raises ValueError."""
    whole = bytes(parts["schema"])
    described = _narrowed(whole, tuple(select(_fields(whole))))
    payload = _split(parts["payload"])
    return Record({}) if payload is None else _read(described, msgspec.json.encode(select(payload)))


@lru_cache(256)
def _fields(described: bytes) -> dict[str, Any]:
    """The descriptions of a struct's fields by name; none for anything else."""
    with suppress(ValueError, LookupError, TypeError):
        if (found := loads(described))["type"] == "struct":
            return {str(each["field"]): each for each in found["fields"]}
    return {}


@lru_cache(256)
def _narrowed(described: bytes, names: tuple[str, ...]) -> bytes:
    return dumps({"type": "struct", "fields": [_fields(described)[name] for name in names]})[0]


def _read(described: bytes, payload: bytes | msgspec.Raw) -> Record:
    try:
        schema, read = _cached_reader(described)
        return Record(read(_decode_exactly(payload)), schema=schema)
    except (ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError) as cause:
        raise ValueError(f"the envelope's schema is invalid, or its payload does not fit: {cause}") from None


def unwrap_key(record: Record) -> None:
    """Replace a key that is an envelope by its payload. Other keys stay, as Kafka Connect converts keys separately."""
    if record.key.startswith('{"schema":'):
        key = unwrap(record.key.encode())
        record.key, record.key_schema = key.data, key.schema


def _write(schema: Schema, values: list[Any]) -> tuple[dict[str, Any], list[Any]]:
    """Describe a schema, and convert all of the record's values that have it: they must agree on scale and unit."""
    if schema.default_value is not None:
        values = [*values, schema.default_value]
    present = [value for value in values if value is not None]
    details, written = _write_present(schema, present)
    described = {"type": _FLOATS.get(schema.field_type, schema.field_type.value)} | {
        part: value for part in ("name", "version", "doc", "parameters") if (value := getattr(schema, part))
    }
    described |= {"optional": schema.optional or len(present) < len(values), **details}
    remaining = iter(written)
    payloads = [None if value is None else next(remaining) for value in values]
    if schema.default_value is not None:
        described["default"] = payloads.pop()
    return described, payloads


def _write_present(schema: Schema, values: list[Any]) -> tuple[dict[str, Any], list[Any]]:
    """The details of a schema's description, and the converted values, of which none is null.

    This is a flat dispatch on the type, which runs for each field of each record.
    """
    kind = schema.field_type
    if kind == "struct":
        fields = []
        rows: list[dict[str, Any]] = [{} for _ in values]
        for field in schema.fields:
            try:
                described, column = _write(field.schema, [value.get(field.name) for value in values])
            except ValueError as cause:
                raise ValueError(f"{field.name}: {cause}") from None
            fields.append(described | {"field": field.name})
            for row, value, item in zip(rows, values, column, strict=True):
                if field.name in value:
                    row[field.name] = item
        return {"fields": fields}, rows

    if kind == "array":
        described, items = _write_groups(schema.value_schema, values)
        return {"items": described}, items

    if kind == "map":
        of_keys, keys = _write_groups(schema.key_schema, values)
        of_values, items = _write_groups(schema.value_schema, [value.values() for value in values])
        pairs: Any = map(zip, keys, items, strict=False)
        container = dict if of_keys["type"] == "string" else list  # JSON objects have only strings as keys
        return {"keys": of_keys, "values": of_values}, list(map(container, pairs))

    if kind == "decimal":
        places = [-int(value.as_tuple().exponent) for value in map(Decimal, values) if value.is_finite()]
        scale = int(schema.parameters.get("scale", max([0, *places])))
        parameters = {"scale": str(scale)}
        if "precision" in schema.parameters:
            parameters[_PRECISION] = schema.parameters["precision"]
        details = {"type": "bytes", "name": _DECIMAL, "version": 1, "parameters": parameters}
        return details, [logical.decimal_to_bytes(value, scale) for value in values]

    # Dates and times take the first logical type that holds all values exactly, and otherwise become strings.
    for name, (ours, stored, unit) in _COUNTED.items():
        if ours == kind:
            with suppress(ValueError):
                return {"type": stored, "name": name, "version": 1}, [logical.to_count(value, unit) for value in values]

    for name, (ours, _) in _TEXTS.items():
        if ours == kind:
            texts = [dumps(value)[0].decode() for value in values] if kind == "json" else values
            return {"type": "string", "name": name, "version": 1}, texts
    return {}, values


def _write_groups(schema: Schema | None, groups: list[Any]) -> tuple[dict[str, Any], list[Any]]:
    described, items = _write(schema or UNKNOWN, [item for group in groups for item in group])
    remaining = iter(items)
    return described, [[next(remaining) for _ in group] for group in groups]


@lru_cache(256)
def _cached_reader(described: bytes) -> tuple[Schema, _Read]:
    return _reader(json.loads(described, parse_float=Decimal))


def _reader(described: dict[str, Any]) -> tuple[Schema, _Read]:
    kind, details, read = _logical_reader(described) or _plain_reader(described)
    optional = bool(described.get("optional"))
    default = None if described.get("default") is None else read(described["default"])

    def read_nullable(value: Any) -> Any:
        if value is not None:
            return read(value)
        if not optional and default is None:
            raise ValueError(f"{described.get('field', 'a value')} is required, but null or missing")
        return None if optional else default

    schema = Schema(FieldType(kind), optional=optional, default_value=default, doc=described.get("doc"), **details)
    return schema, read_nullable


def _logical_reader(described: dict[str, Any]) -> tuple[str, dict[str, Any], _Read] | None:
    name = str(described.get("name")).replace(_ROCKETMQ, _KAFKA)
    if name == _DECIMAL:
        given = described["parameters"]
        scale = int(given["scale"])
        parameters = {"scale": str(scale)} | ({"precision": given[_PRECISION]} if _PRECISION in given else {})
        return "decimal", {"parameters": parameters}, lambda value: _decimal(value, scale)
    if name == "io.debezium.data.VariableScaleDecimal":
        return "decimal", {}, lambda value: _decimal(value["value"], value["scale"])
    if name in _TEXTS:
        return _TEXTS[name][0], {}, _TEXTS[name][1]
    if name not in _COUNTED:
        return None
    kind, _, unit = _COUNTED[name]

    def read(value: Any) -> Any:
        count = _expect(int, value, described)
        if kind == "time":
            return logical.time_from_count(count, unit)
        moment = logical.timestamp_from_count(count, unit)
        return moment.date() if kind == "date" else moment if kind == "timestamp" else moment.replace(tzinfo=None)

    return kind, {}, read


def _plain_reader(described: dict[str, Any]) -> tuple[str, dict[str, Any], _Read]:
    kind = {theirs: ours for ours, theirs in _FLOATS.items()}.get(described["type"], described["type"])
    details = {part: described[part] for part in ("name", "version", "parameters") if described.get(part)}
    if kind == "struct":
        parts = {field["field"]: _reader(field) for field in described["fields"]}
        details["fields"] = tuple(Field(name, schema) for name, (schema, _) in parts.items())

        def read_struct(row: Any) -> Any:
            if extra := _expect(dict, row, described).keys() - parts.keys():
                raise ValueError(f"the field {min(extra)!r} is not in the schema")
            return {
                name: read(row.get(name)) for name, (part, read) in parts.items() if name in row or not part.optional
            }

        return kind, details, read_struct
    if kind == "array":
        details["value_schema"], read_item = _reader(described["items"])
        return kind, details, lambda items: list(map(read_item, _expect(list, items, described)))
    if kind == "map":
        details["key_schema"], read_key = _reader(described["keys"])
        details["value_schema"], read_item = _reader(described["values"])
        return kind, details, lambda pairs: {read_key(key): read_item(item) for key, item in dict(pairs).items()}
    if kind == "bytes":
        return kind, details, lambda text: b64decode(text, validate=True)
    if kind in _FLOATS:
        return kind, details, _float
    expected = {"string": str, "boolean": bool}.get(kind, int)
    return kind, details, lambda value: _expect(expected, value, described)


def _float(value: Any) -> float | Decimal:
    return long_number(str(value)) if type(value) in (Decimal, int) else float(value)


def _decimal(value: Any, scale: int) -> Decimal:
    if isinstance(value, str):
        return logical.decimal_from_bytes(b64decode(value, validate=True), scale)
    return Decimal(value)


def _expect(kind: type, value: Any, described: dict[str, Any]) -> Any:
    if type(value) is not kind:
        raise ValueError(f"{described.get('field', 'a value')} is a {type(value).__name__}, not {described['type']}")
    return value
