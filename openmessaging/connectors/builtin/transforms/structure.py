"""Transforms that select, rename and move fields."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, Literal

from msgspec.structs import replace

from openmessaging.connectors.builtin.transforms import paths
from openmessaging.connectors.builtin.transforms.base import Column, Part, PartTransform, Transform
from openmessaging.connectors.builtin.transforms.paths import STRUCT, Row
from openmessaging.connectors.expressions import regex
from openmessaging.connectors.following.rows import Effect, unshared
from openmessaging.records.inference import UNKNOWN, fields_of, fit, nullable, per_schema, with_fields
from openmessaging.records.record import Record, Schema


class _Rearrange(PartTransform):
    """Does the same to a struct's values and to the schemas of its fields."""

    _rearrange: Callable[..., Any]

    def change(self, value: Any, _: Record) -> Any:
        return self._rearrange(paths.as_row(value))

    def describe(self, schema: Schema) -> Any:
        return paths.each_row(schema, self._rearrange)


class ReplaceField(_Rearrange):
    """Keeps, removes and renames fields, in that order.

    Args:
        include: The fields to keep. All others are removed.
        exclude: The fields to remove.
        rename: A mapping from old names to new names. A nested field stays in its struct.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(
        self,
        *,
        include: list[str] | None = None,
        exclude: list[str] | None = None,
        rename: dict[str, str] | None = None,
        part: Part = "data",
    ) -> None:
        if not (include or exclude or rename):
            raise ValueError("give `include`, `exclude` or `rename`")
        self._include, self._exclude, self._rename = dict.fromkeys(include or ()), exclude or [], rename or {}
        super().__init__(part, [*self._include, *self._exclude, *self._rename])
        self._hidden, self._kept = self._exclude, list(self._include)
        named = [*self._include, *self._rename]
        self._parents = {path[:at] for path in named for at, letter in enumerate(path) if letter == "."}

    def _rearrange(self, row: Row) -> Row:
        row = paths.without(self._included("", row) if self._include else row, self._exclude)
        return self._renamed("", row) if self._rename else row

    def _included(self, prefix: str, row: Row) -> Row:
        kept = {}
        for name, item in row.items():
            path = f"{prefix}{name}"
            if path in self._include:
                kept[name] = item
            elif path in self._parents and any(each.startswith(f"{path}.") for each in self._include):
                kept[name] = paths.each_row(item, partial(self._included, f"{path}."))
        return kept

    def _renamed(self, prefix: str, row: Row) -> Row:
        pairs = []
        for name, item in row.items():
            path = f"{prefix}{name}"
            if path in self._parents:
                item = paths.each_row(item, partial(self._renamed, f"{path}."))
            pairs.append((self._rename.get(path, name), item))
        return paths.unique(pairs)


class PatternRename(_Rearrange):
    r"""Renames the top-level fields by a regular expression.

    Args:
        pattern: The regular expression to replace, wherever it occurs in a name.
        replacement: The new text. `\1` stands for the first group.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    _invents_names = True

    def __init__(self, *, pattern: str, replacement: str, part: Part = "data") -> None:
        super().__init__(part)
        self._rename = lru_cache(4096)(partial(regex(pattern, replacement).sub, replacement))

    def _rearrange(self, row: Row) -> Row:
        return paths.renamed(row, self._rename)


class ChangeCase(_Rearrange):
    """Changes the naming style of the top-level fields.

    Args:
        to: The new style, which is `snake` (order_id), `upper_snake` (ORDER_ID), `kebab` (order-id), `camel` (orderId)
            or `pascal` (OrderId).
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, to: Literal["snake", "upper_snake", "kebab", "camel", "pascal"], part: Part = "data") -> None:
        super().__init__(part)
        self._rename = lru_cache(4096)(partial(_in_case, to))

    def _rearrange(self, row: Row) -> Row:
        return paths.renamed(row, self._rename)


def _in_case(case: str, name: str) -> str:
    spaced = ""
    for before, letter, after in zip(f" {name}", name, f"{name[1:]} ", strict=False):
        starts_word = letter.isupper() and before.isalnum() and (not before.isupper() or after.islower())
        spaced += f" {letter}" if starts_word else letter
    words = re.findall(r"[^\s_-]+", spaced.lower()) or [name]
    if case in ("camel", "pascal"):
        return "".join(word.capitalize() if index or case == "pascal" else word for index, word in enumerate(words))
    joined = ("-" if case == "kebab" else "_").join(words)
    return joined.upper() if case == "upper_snake" else joined


class Flatten(PartTransform):
    """Moves the fields of nested structs to the top level. Arrays stay as they are.

    Args:
        delimiter: The string that joins the name of a struct and the name of its field.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    _unpacks_values = True

    def __init__(self, *, delimiter: str = ".", part: Part = "data") -> None:
        super().__init__(part)
        self._delimiter = delimiter
        self._flattens_with = None if self._on_key else delimiter
        # Without a separator, a new name does not show where the name of the struct ends.
        self._invents_names = not delimiter or delimiter[0].islower()

    def change(self, value: Any, record: Record) -> Any:
        """See `PartTransform.change`."""
        schema = record.key_schema if self._on_key else record.schema
        return paths.unique(list(self._values(paths.as_row(value), schema or UNKNOWN, "")))

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""
        if schema.field_type != "struct":
            return UNKNOWN
        return with_fields(schema, paths.unique(list(self._schemas(schema, ""))))

    def _values(self, row: Row, schema: Schema, prefix: str) -> Iterator[tuple[str, Any]]:
        fields = fields_of(schema)
        for name, item in row.items():
            inner = fields.get(name, UNKNOWN)
            if item is None and inner.field_type == "struct":
                item = dict.fromkeys(fields_of(inner))
            if isinstance(item, dict):
                yield from self._values(item, inner, f"{prefix}{name}{self._delimiter}")
            else:
                yield f"{prefix}{name}", item

    def _schemas(self, schema: Schema, prefix: str) -> Iterator[tuple[str, Schema]]:
        for name, inner in fields_of(schema).items():
            if inner.field_type == "struct":
                for path, leaf in self._schemas(inner, f"{prefix}{name}{self._delimiter}"):
                    yield path, nullable(leaf) if inner.optional else leaf
            elif inner.field_type not in ("map", "json"):  # their fields are inferred from each record
                yield prefix + name, inner


class ExtractField(PartTransform):
    """Replaces the value by one of its fields, or copies a field to another place.

    Args:
        field: The field to extract. It must exist.
        into: The field to copy it to. With this setting, the rest of the value is kept.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    _unpacks_values = True

    def __init__(self, *, field: str, into: str | None = None, part: Part = "data") -> None:
        super().__init__(part)
        self._field, self._into = field, into

    def change(self, value: Any, record: Record) -> Any:
        """See `PartTransform.change`."""
        if self._into is None:
            return paths.require(value, self._field)
        if record.operation in ("update", "delete") and paths.get(value, self._field) is paths.MISSING:
            return value
        return paths.put(value, self._into, paths.require(value, self._field))

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""
        found = paths.get_schema(schema, self._field)
        return found if self._into is None else paths.put(schema, self._into, found)


class HoistField(PartTransform):
    """Wraps the value in a struct with one field.

    Args:
        field: The name of the new field.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(self, *, field: str, part: Part = "data") -> None:
        super().__init__(part)
        self._field = field

    def change(self, value: Any, _: Record) -> Any:
        """See `PartTransform.change`."""
        return {self._field: value}

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""
        return with_fields(STRUCT, {self._field: schema})


class ValueToKey(Transform):
    """Sets the key to a struct of some of the data's fields.

    Args:
        fields: The fields of the new key. They must exist.
    """

    _effect = Effect.KEYS

    def __init__(self, *, fields: list[str]) -> None:
        if not fields:
            raise ValueError("`fields` is empty. Name at least one")
        self._fields = fields
        self._inputs = [Column(path) for path in fields]
        self._describe = per_schema(
            lambda of: with_fields(STRUCT, {path: paths.get_schema(of, path) for path in fields})
        )

    def __call__(self, record: Record) -> Record:
        """The record with its new key."""
        if record.data is None or record.operation == "truncate":
            return record
        key = {path: paths.require(record.data, path) for path in self._fields}
        return replace(record, key=key, key_schema=record.schema and self._describe(record.schema))


class Split(Transform):
    """Makes a record from each item of an array. All get the same key, and an empty array gives no record.

    Args:
        field: The field that holds the array. Each new record keeps the other fields, and has one item in this field.
            By default, the data itself is the array.
    """

    _effect = Effect.SELECTS
    _unpacks_values = True

    def __init__(self, *, field: str | None = None) -> None:
        self._field = field
        self._inputs = [Column(field or "")]
        self._describe = per_schema(self._described)

    def __call__(self, record: Record) -> list[Record]:
        """The records of the items."""
        field, data = self._field, record.data
        if data is None or record.operation == "truncate":
            return [record]
        if record.operation == "delete" and not isinstance(paths.get(data, field) if field else data, list | tuple):
            return [record]
        items = data if field is None else paths.require(data, field)
        if not isinstance(items, list | tuple | None):
            raise ValueError(f"{field or 'the data'} is a {type(items).__name__}. Set `field` to an array")
        values = (
            [data] if items is None else items if field is None else [paths.put(data, field, item) for item in items]
        )
        schema = record.schema and self._describe(record.schema)
        # Later transforms may change a record in place, so the results share nothing.
        return [unshared(record, data=value, schema=schema and fit(schema, value, partial=True)) for value in values]

    def _described(self, schema: Schema) -> Any:
        if self._field is None:
            return schema.value_schema or UNKNOWN
        return paths.edit(schema, self._field, lambda row, name: {**row, name: row[name].value_schema or UNKNOWN})
