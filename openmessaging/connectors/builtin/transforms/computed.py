"""Transforms that compute values by JMESPath expressions."""

from __future__ import annotations

from copy import deepcopy
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.builtin.transforms import paths
from openmessaging.connectors.builtin.transforms.base import Part, PartTransform
from openmessaging.connectors.expressions import Input, expression, selected_schema
from openmessaging.records.inference import UNKNOWN, fit, nullable, with_fields
from openmessaging.records.record import Record, Schema

_compile = partial(expression, absent=paths.MISSING)


class Map(PartTransform):
    """Replaces the data or the key by the result of an expression.

    Args:
        expression: A JMESPath that returns the new value, such as `{id: data.id, city: data.address.city}`.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    infers = True
    _unpacks_values = True

    def __init__(self, *, expression: str, part: Part = "data") -> None:
        super().__init__(part)
        self._text, self._part, self._evaluate = expression, part, _compile(expression)
        self._inputs = [Input(expression)]
        self._selects_fields = part == "data"

    def __call__(self, record: Record) -> Record:
        """The changed copy of a record. One without a key can get one."""
        if self._on_key and record.key is None and record.operation != "truncate":
            return replace(record, key=self.change(None, record), key_schema=None)
        return super().__call__(record)

    def change(self, _: Any, record: Record) -> Any:
        """See `PartTransform.change`."""
        value = self._evaluate(record)
        if value is paths.MISSING:
            raise ValueError(f"this {record.operation} lacks a field that {self._text} reads. Exclude it with `when`")
        return value

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""
        return selected_schema(self._text, with_fields(paths.STRUCT, {self._part: schema}))


class InsertField(PartTransform):
    """Sets fields to constants or to the results of expressions.

    Args:
        values: A mapping from fields to constants.
        expressions: A mapping from fields to JMESPath expressions, such as `queue`, `offset` or `upper(data.name)`.
        part: Whether the transform applies to the record's `data` or to its `key`.
    """

    def __init__(
        self, *, values: dict[str, Any] | None = None, expressions: dict[str, str] | None = None, part: Part = "data"
    ) -> None:
        if not (values or expressions):
            raise ValueError("give `values` or `expressions`")
        super().__init__(part)
        self._values, self._texts, self._part = values or {}, expressions or {}, part
        self._expressions = {path: _compile(text) for path, text in self._texts.items()}
        self._inputs = [Input(text) for text in self._texts.values()]
        self.infers = self._unpacks_values = bool(expressions)

    def change(self, value: Any, record: Record) -> Any:
        """See `PartTransform.change`."""
        for path, item in self._values.items():
            value = paths.put(value, path, deepcopy(item) if isinstance(item, dict | list) else item)
        for path, evaluate in self._expressions.items():
            if (item := evaluate(record)) is not paths.MISSING:
                value = paths.put(value, path, item)
        return value

    def describe(self, schema: Schema) -> Schema:
        """See `PartTransform.describe`."""
        scope = with_fields(paths.STRUCT, {self._part: schema})
        for path, item in self._values.items():
            schema = paths.put(schema, path, fit(UNKNOWN, item))
        for path, text in self._texts.items():
            schema = paths.put(schema, path, nullable(selected_schema(text, scope)))
        return schema
