"""Avro schemas, encoded and decoded by fastavro."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, partial
from typing import Any, Self

import fastavro
from fastavro import _read_py, _validation_py
from fastavro.io.binary_decoder import BinaryDecoder
from fastavro.validation import ValidationError

from openmessaging.schemas.formats.avro.compatibility import Comparison
from openmessaging.schemas.formats.avro.definition import IGNORED, NAMED, PRIMITIVES, Definition, Type, rewritten
from openmessaging.schemas.formats.limits import MAX_DEPTH, Budget, invalid, shortened
from openmessaging.schemas.formats.schema import Incompatibility, Schema

_NUMBERS = ("int", "long", "float", "double")
_SYMBOLS = f"{IGNORED}symbols"
_KINDS = {*NAMED, "array", "map", "union", "error", "request", "error_union"}
"""The names that fastavro always reads as Avro's own types."""
MAX_EMPTY_VALUES = 1_000_000
"""The values in one message that are in arrays and take no bytes."""


class AvroSchema(Schema):
    """An Avro schema. Its data is Avro's binary encoding of one value, without a header."""

    format = "AVRO"

    def __init__(self, definition: str, references: Mapping[str, str]) -> None:
        self.definition = definition
        self._types = Definition(definition, references)
        root, self.flaws = self._types.root, self._types.flaws
        # Avro's own canonical form would not do: it drops defaults, aliases and logical types.
        self.normal_form = json.dumps(root, sort_keys=True, separators=(",", ":"))
        self.name = str(root.get("name", "")) if isinstance(root, dict) else ""
        self.is_bytes = _kind(root) == "bytes"
        try:
            self._parsed = self._for_fastavro(root, reading=False)
            self._as_reader = self._for_fastavro(_exact(root, self._types.namesakes), reading=True)
        except Exception as cause:  # fastavro's errors have no common base
            raise invalid(str(cause)) from None
        # fastavro's C code overflows the stack on deeply nested values, where its Python code raises RecursionError.
        deep = self._types.recursive or len(self._types.named) > MAX_DEPTH
        self._read: Any = _read_py.schemaless_reader if deep else fastavro.schemaless_reader
        if width := self._types.empty_item_width:
            self._read = partial(_read_bounded, MAX_EMPTY_VALUES // width)
        self._validate: Any = _validation_py.validate if deep else fastavro.validate
        self._has_uuid = '"logicalType":"uuid"' in self.normal_form

    def _for_fastavro(self, root: Any, *, reading: bool) -> Any:
        if not _KINDS.isdisjoint(self._types.named):
            root = _in_namespace(root)
        root = rewritten(root, partial(_adapted, reading=reading))
        if not self.flaws:
            return fastavro.parse_schema(root)
        # fastavro refuses symbols that are no names, but only while it parses.
        named: dict[str, Any] = {}
        parsed = fastavro.parse_schema(rewritten(root, _without_symbols), named)
        tops = [each for each in (parsed if isinstance(parsed, list) else [parsed]) if isinstance(each, dict)]
        for each in (*named.values(), *tops):
            each.update(each.pop(_SYMBOLS, {}))
        for each in tops:
            each.update({"__fastavro_parsed": True, "__named_schemas": named})
        return parsed

    @property
    def resolved(self) -> str:
        """See `Schema.resolved`."""
        return json.dumps(rewritten(self._types.root, _as_given), separators=(",", ":"))

    @cached_property
    def lookup_form(self) -> str:
        """See `Schema.lookup_form`. It leaves out what Java's library does not write back."""
        return json.dumps(rewritten(self._types.root, _plain), sort_keys=True)

    def encode(self, value: Any) -> bytes:
        """See `Schema.encode`. A field that the schema lacks is an error."""
        stream = io.BytesIO()
        try:
            # The writer alone would make 1 of 1.5 and true of "false".
            if not self._validate(value, self._parsed, raise_errors=False):
                self._validate(value, self._parsed)
            fastavro.schemaless_writer(stream, self._parsed, value, strict_allow_default=True)
            if self._has_uuid:  # any string is written as a UUID, and only the reader objects
                self._read(io.BytesIO(stream.getvalue()), self._parsed)
        except Exception as cause:
            raise self._misfit(_reason(cause)) from None
        return stream.getvalue()

    def decode(self, data: bytes, writer: Schema | None = None) -> Any:
        """See `Schema.decode`."""
        source, stream = self._writer(writer), io.BytesIO(data)
        try:
            value = source._read(
                stream, source._parsed, None if source.normal_form == self.normal_form else self._as_reader
            )
        except Exception as cause:
            raise self._unreadable(_reason(cause)) from None
        if stream.tell() < len(data):
            raise self._unreadable(f"the value ends after {stream.tell()} of {len(data)} bytes")
        return value

    def _compare(self, writer: Self, budget: Budget) -> Iterable[Incompatibility]:
        return Comparison(self._types, writer._types, budget).compare(self._types.root, writer._types.root, "$")


class _BoundedDecoder(BinaryDecoder):
    """A decoder that stops after a number of items in arrays that take no bytes."""

    def __init__(self, stream: io.BytesIO, items: int) -> None:
        super().__init__(stream)  # type: ignore[no-untyped-call]
        self._stream, self._left = stream, items

    def iter_array(self, _no_bytes: bool = False) -> Iterator[None]:
        # Newer versions of fastavro pass the argument for a limit of their own, which is higher than ours.
        for _ in super().iter_array():  # type: ignore[no-untyped-call]
            start = self._stream.tell()
            yield
            self._left -= self._stream.tell() == start
            if self._left < 0:
                raise ValueError(f"it has more than {MAX_EMPTY_VALUES} values that take no bytes")


def _read_bounded(items: int, stream: io.BytesIO, writer: Any, reader: Any = None) -> Any:
    named: dict[str, Any] = {"writer": {}, "reader": {}}
    writer = fastavro.parse_schema(writer, named["writer"])
    reader = reader and fastavro.parse_schema(reader, named["reader"])
    return _read_py.read_data(_BoundedDecoder(stream, items), writer, named, reader, {})  # type: ignore[no-untyped-call]


def _in_namespace(node: Any) -> Any:
    """A type in which each name has a namespace, so that none is taken for one of `_KINDS`."""
    if isinstance(node, str):
        return node if node in PRIMITIVES or "." in node else f"_.{node}"
    if isinstance(node, list):
        return [_in_namespace(each) for each in node]
    key = {"array": "items", "map": "values"}.get(node["type"], "name" if node["type"] in NAMED else "type")
    node = node | {key: _in_namespace(node[key])}
    if node["type"] == "record":
        node["fields"] = [each | {"type": _in_namespace(each["type"])} for each in node["fields"]]
    return node


def _kind(node: Any) -> Any:
    return node["type"] if isinstance(node, dict) else node


def _exact(node: Any, namesakes: set[str]) -> Any:
    """A reader's type, changed so that fastavro reads a value of a union with the branch of its own type.

    fastavro takes the first branch that the value can be promoted to, or that has its name in any namespace. So narrow
    numbers go first, and namesakes keep their full name only as an alias.
    """
    if isinstance(node, str):
        return f"{node}__" if node in namesakes else node
    if isinstance(node, list):
        # Other branches stay in place, because a default is read as the first.
        numbers = (each for kind in _NUMBERS for each in node if _kind(each) == kind)
        return [next(numbers) if _kind(each) in _NUMBERS else _exact(each, namesakes) for each in node]
    match node["type"]:
        case "record":
            node = node | {"fields": [each | {"type": _exact(each["type"], namesakes)} for each in node["fields"]]}
        case "array" | "map" as kind:
            key = "items" if kind == "array" else "values"
            node = node | {key: _exact(node[key], namesakes)}
    if node["type"] in NAMED and (name := node["name"]) in namesakes:
        node = node | {"name": _exact(name, namesakes), "aliases": [name, *node.get("aliases", ())]}
    return node


def _as_given(node: Type) -> Type:
    ignored = {key.removeprefix(IGNORED): value for key, value in node.items() if key.startswith(IGNORED)}
    return {key: value for key, value in node.items() if not key.startswith(IGNORED)} | ignored


def _plain(node: Type) -> Type:
    unsaid: list[tuple[str, Any]] = [("order", "ascending"), ("aliases", []), ("doc", None)]
    node = {key: value for key, value in node.items() if (key, value) not in unsaid}
    if isinstance(default := node.get("default"), float) and default.is_integer():
        node["default"] = int(default)
    if isinstance(aliases := node.get("aliases"), list):
        namespace = str(node.get("name")).rpartition(".")[0]
        node["aliases"] = sorted(each if "." in each else f"{namespace}.{each}" for each in map(str, aliases))
    return node


def _without_symbols(node: Type) -> Type:
    if node.get("type") != "enum":
        return node
    hidden = {key: node.pop(key) for key in ("symbols", "default") if key in node}
    return node | {"symbols": [], _SYMBOLS: hidden}


def _adapted(node: Type, *, reading: bool) -> Type:
    """A type or field with its valid default in the form that fastavro needs."""
    match node:
        case {"type": {"type": "float" | "double"}, "default": int() | str() as default}:
            node["default"] = float(default)
        case {"type": list(union), "default": default} if reading:
            # fastavro takes a default for a value of the first branch. A reader's order is not on the wire.
            union.sort(key=lambda each: each != {type(None): "null", bool: "boolean"}.get(type(default)))
            if isinstance(default, str) and "bytes" not in union:
                union.sort(key=lambda each: each != "string")
    return node


def _type_name(node: Any) -> str:
    """Describe an Avro type for an error message. An `int` with the logical type `date` is shown as `date`."""
    if isinstance(node, dict) and "logicalType" in node:
        return shortened(node["logicalType"])
    return shortened(node)


def _reason(cause: Exception) -> str:
    match cause:
        case ValidationError() if cause.errors:
            # Each branch of a union has an error, and the longest path is that of the branch that came closest.
            closest = max(cause.errors, key=lambda each: len(each.field or ""))
            wanted = " or ".join(_type_name(each.schema) for each in cause.errors if each.field == closest.field)
            found = "null or missing" if closest.datum is None else shortened(repr(closest.datum))
            return f"{closest.field or 'it'} is {found}, not {wanted}"
        case RecursionError():
            return "it is nested too deeply"
        case EOFError():
            return "it ends too early"
    return str(cause) or type(cause).__name__
