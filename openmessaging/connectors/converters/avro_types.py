"""The mapping between the schemas of records and those of Avro.

What Avro lacks is a string with the attribute `connect.type`: a decimal of unknown size, and free JSON.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Context, Decimal
from functools import partial
from typing import Any, NamedTuple

from openmessaging.records.digits import Number, as_float
from openmessaging.records.inference import PLAIN, UNKNOWN, mismatch, nullable
from openmessaging.records.record import Field, FieldType, Schema
from openmessaging.records.typed_json import dumps, loads
from openmessaging.schemas.formats.avro.definition import Type, rewritten

_PRIMITIVES = {
    "int32": "int",
    "int64": "long",
    "float32": "float",
    "float64": "double",
    "boolean": "boolean",
    "string": "string",
    "bytes": "bytes",
}
_LOGICAL = {
    "date": ("int", "date"),
    "time": ("long", "time-micros"),
    "timestamp": ("long", "timestamp-micros"),
    "datetime": ("long", "local-timestamp-micros"),
    "uuid": ("string", "uuid"),
}
_FROM_PRIMITIVES = {theirs: ours for ours, theirs in _PRIMITIVES.items()} | {"enum": "string", "fixed": "bytes"}
_FROM_LOGICAL = {theirs: ours for ours, theirs in _LOGICAL.items()} | {
    ("int", "time-millis"): "time",
    ("long", "timestamp-millis"): "timestamp",
    ("long", "local-timestamp-millis"): "datetime",
}
_TYPE = "connect.type"
_NAME = r"[A-Za-z_][A-Za-z0-9_]*"


def to_avro(schema: Schema) -> Any:
    """The Avro schema, as JSON values, of data that is not null. Raises ValueError for a name that Avro forbids."""
    return _required(schema, re.sub(r"[^\w.]|\b(?=\d)", "_", schema.name or "Record", flags=re.ASCII))


def _nullable(schema: Schema, name: str) -> Any:
    if schema is UNKNOWN:
        return ["null"]  # which a later version can widen to any optional type
    return ["null", _required(schema, name)] if schema.optional else _required(schema, name)


def _required(schema: Schema, name: str) -> Any:
    kind = schema.field_type.value
    if kind in _PRIMITIVES:
        return _PRIMITIVES[kind]
    if kind in _LOGICAL:
        return dict(zip(("type", "logicalType"), _LOGICAL[kind], strict=True))
    if kind == "decimal" and {"precision", "scale"} <= schema.parameters.keys():
        size = {part: int(schema.parameters[part]) for part in ("precision", "scale")}
        if 0 <= size["scale"] <= size["precision"]:
            return {"type": "bytes", "logicalType": "decimal", **size}
    if kind in ("array", "map"):
        return {"type": kind, "items" if kind == "array" else "values": _nullable(schema.value_schema or UNKNOWN, name)}
    if kind == "struct":
        return {"type": "record", "name": name, "fields": [_field(field, name) for field in schema.fields]}
    return {"type": "int" if kind in ("int8", "int16") else "string", _TYPE: kind}


def _field(field: Field, parent: str) -> dict[str, Any]:
    if not re.fullmatch(_NAME, field.name):
        raise ValueError(
            f"Avro does not allow the field name {field.name!r}. Use the transform change_case or replace_field"
        )
    described = {"name": field.name, "type": _nullable(field.schema, f"{parent}.{field.name}.Record")}
    if field.schema.doc:
        described["doc"] = field.schema.doc
    return described | {"default": None} if field.schema.optional else described


def _same(value: Any) -> Any:
    return value


class Mapped(NamedTuple):
    """An Avro type as a record's schema, and the conversions of values from and to fastavro.

    `write` raises ValueError for what fastavro would drop or round.
    """

    schema: Schema
    read: Callable[[Any], Any] = _same
    write: Callable[[Any], Any] = _same


_ANY = Mapped(PLAIN[FieldType.JSON])


def from_avro(avro: Any, named: dict[str, Mapped] | None = None, path: str = "data") -> Mapped:
    """Map a valid Avro schema with full names. A recursive type, and a union of several types, is free JSON."""
    named = {} if named is None else named
    if isinstance(avro, list):
        branches = [from_avro(branch, named, path) for branch in avro if branch != "null"]
        if len(branches) != 1:
            return _ANY if branches else from_avro("null", named, path)
        schema, read, write = branches[0]
        return Mapped(nullable(schema), _unless_null(read), _unless_null(write))
    if avro in ("record", "enum", "fixed", "array", "map"):  # by itself, such a word is the name of a type
        return named.get(avro, _ANY)
    avro = {"type": avro} if isinstance(avro, str) else avro
    kind = avro["type"]
    if kind == "null":
        return Mapped(UNKNOWN, write=lambda value: value if value is None else _refuse(f"{path} can only be null"))
    if kind in ("array", "map"):
        return _container(kind, from_avro(avro["items" if kind == "array" else "values"], named, path), path)
    if kind != "record" and kind not in _FROM_PRIMITIVES:
        return named.get(kind, _ANY)
    mapped = _record(avro, named, path) if kind == "record" else _scalar(avro, path)
    if "name" in avro:
        named[avro["name"]] = mapped
    return mapped


def with_plain_fixed(avro: Any) -> Any:
    """Return a copy of an Avro schema without the logical types `duration` and `uuid` on its `fixed` types.

    fastavro then reads these values as bytes, which is their type in a connector's records. Newer versions would
    otherwise convert them, and would count a month as 30 days.
    """

    def plain(node: Type) -> Type:
        if node.get("type") == "fixed" and node.get("logicalType") in ("duration", "uuid"):
            del node["logicalType"]
        return node

    return rewritten(avro, plain)


def _unless_null(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return convert if convert is _same else lambda value: None if value is None else convert(value)


def _refuse(reason: str) -> Any:
    raise ValueError(f"{reason}. Change the Avro schema, or the record with a transform")


def _container(kind: str, item: Mapped, path: str) -> Mapped:
    def each(convert: Callable[[Any], Any], value: Any) -> Any:
        if kind == "array" and isinstance(value, list | tuple):
            return list(map(convert, value))
        if kind == "map" and isinstance(value, dict):
            return {key: convert(part) for key, part in value.items()}
        return _refuse(f"{path} is a {type(value).__name__} that does not fit {kind}")

    keys = PLAIN[FieldType.STRING] if kind == "map" else None
    schema = Schema(FieldType(kind), key_schema=keys, value_schema=item.schema, optional=False)
    return Mapped(schema, _same if item.read is _same else partial(each, item.read), partial(each, item.write))


def _record(avro: dict[str, Any], named: dict[str, Mapped], path: str) -> Mapped:
    fields = {field["name"]: from_avro(field["type"], named, f"{path}.{field['name']}") for field in avro["fields"]}
    changed = {name: field.read for name, field in fields.items() if field.read is not _same}

    def read(row: dict[str, Any]) -> Any:
        return row | {name: convert(row[name]) for name, convert in changed.items()}

    def write(row: Any) -> Any:
        if not isinstance(row, dict):
            _refuse(f"{path} is a {type(row).__name__}, not a struct")
        if extra := row.keys() - fields.keys():
            _refuse(f"{path}.{extra.pop()} is not in the schema")
        return {name: fields[name].write(item) for name, item in row.items()}

    parts = tuple(Field(name, field.schema) for name, field in fields.items())
    return Mapped(Schema(FieldType.STRUCT, parts, optional=False, name=avro["name"]), read if changed else _same, write)


def _scalar(avro: dict[str, Any], path: str) -> Mapped:
    stored, logical, marked = avro["type"], str(avro.get("logicalType")), avro.get(_TYPE)
    if (stored, marked) == ("string", "json"):
        return Mapped(_ANY.schema, lambda text: loads(text.encode()), lambda value: dumps(value)[0].decode())
    kind, parameters = _FROM_LOGICAL.get((stored, logical)) or _FROM_PRIMITIVES[stored], {}
    if (stored, marked) in (("int", "int8"), ("int", "int16"), ("string", "decimal")):
        kind = avro[_TYPE]
    elif logical == "decimal" and kind == "bytes" and "precision" in avro:
        kind, parameters = "decimal", {"precision": str(avro["precision"]), "scale": str(avro.get("scale", 0))}
    schema = Schema(FieldType(kind), optional=False, parameters=parameters)

    def write(value: Any) -> Any:
        if type(value) is Number:
            value = as_float(value)
        if kind == "float32" and type(value) is int and abs(value) <= 1 << 24:
            return value
        if problem := mismatch(schema, value, path):
            _refuse(problem)
        if kind == "decimal":
            return _decimal(Decimal(value), parameters, path) if parameters else str(value)
        if (logical.endswith("millis") and getattr(value, "microsecond", 0) % 1000) or (
            kind == "time" and value.tzinfo
        ):
            _refuse(f"{logical} would lose a part of {path}")
        return value

    return Mapped(schema, Decimal if kind == "decimal" and not parameters else _same, write)


def _decimal(value: Decimal, parameters: dict[str, str], path: str) -> Decimal:
    """A decimal with exactly the schema's scale, since fastavro counts trailing zeros as digits."""
    if not value.is_finite():
        _refuse(f"{path} is {value}, which Avro's decimal cannot hold")
    return value.quantize(Decimal(f"1e-{parameters['scale']}"), context=Context(int(parameters["precision"])))
