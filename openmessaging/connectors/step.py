"""One transform of a chain, with the condition under which it runs."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from msgspec.structs import astuple

from openmessaging.connectors.following.rows import Effect, Watched, as_plain, lacks_columns
from openmessaging.connectors.interface import ConnectException
from openmessaging.records.digits import with_floats
from openmessaging.records.inference import fields_of, fit, per_schema, with_fields
from openmessaging.records.record import Record, Schema

_OWN = "openmessaging.connectors.builtin."
_ANY_COLUMN = re.compile(r'\$\{|\bdata\b(?!\.[\w"])')
"""A reference to the environment, or an expression on the whole row."""


class TransformError(ValueError):
    """A transform or its condition failed for one record. The cause is the transform's own exception."""

    def __init__(self, name: str, cause: Exception) -> None:
        reason = str(cause) if isinstance(cause, ValueError) else f"{type(cause).__name__}: {cause}"
        super().__init__(f"transform {name}: {reason}")
        self.name = name


class Step:
    """A transform with its settings bound, and the JMESPath condition under which it runs.

    Unless the transform has the attribute `keeps_schema`, the schemas of its results are adjusted to their data, so
    that a sink does not leave out a field that a plain function added.
    """

    def __init__(
        self, name: str, transform: Callable[[Record], Any], when: str | None = None, settings: Mapping[str, Any] = {}
    ) -> None:
        self.name = name
        self.transform = transform
        self.settings = settings
        self._keeps_schema = getattr(transform, "keeps_schema", False)
        self._latest = per_schema(lambda schema: {"data": schema, "key": schema})

        self.is_custom = not str(getattr(transform, "__module__", "")).startswith(_OWN)
        self.places_rows: bool | None = getattr(getattr(transform, "func", transform), "places_rows", None)
        """Whether a user's function selects or moves rows by their values alone; None if it does not say."""

        self.effect: Effect | None = None if self.is_custom else getattr(transform, "_effect", None)
        self._inputs = getattr(transform, "_inputs", ()) if self.effect else ()
        self.settings_text = None if self.is_custom else f"{list(settings.values())} {when or ''}"
        """A text with the names of the columns that it reads. None for a user's function, which may read any."""

        # These attributes are documented in `builtin.transforms.base.Transform`.
        built_in = None if self.is_custom else transform
        self.hidden_fields: Collection[str] = getattr(built_in, "_hidden", ())
        self.kept_fields: Collection[str] = getattr(built_in, "_kept", ())
        self.masks: bool = getattr(built_in, "_is_mask", False)
        self.selects_fields: bool = getattr(built_in, "_selects_fields", False)
        self.keeps_fields: bool = getattr(built_in, "_keeps_fields", False)
        self.unpacks_values: bool = getattr(built_in, "_unpacks_values", self.is_custom)
        self.invents_names: bool = getattr(built_in, "_invents_names", False)
        self.flattens_with: str | None = getattr(built_in, "_flattens_with", None)
        self.works_on_key: bool = getattr(built_in, "_on_key", False)

        self.hides = bool(self.hidden_fields or self.kept_fields)
        """Whether it masks or removes the listed fields, or removes all but the listed ones."""
        self.may_hide = self.hides or self.selects_fields
        """Whether it hides fields, or has an expression that may leave some out."""
        self.hides_data = self.hides and not self.works_on_key
        self.check_input: Callable[[Record], None] | None = None
        """A check that runs on each record before the transform. It raises ConnectException to stop the task."""
        self.check_result: Callable[[Record], None] | None = None
        """A check that runs on each result of the transform. It raises ConnectException to stop the task."""

        self._when = None
        if when is not None:
            from openmessaging.connectors.expressions import Condition

            self._when = Condition(when)

        expressions = [each for each in (*self._inputs, self._when) if each]
        self.reads_columns = any(each.reads_columns for each in expressions)
        self.tested_fields = sorted({field for each in expressions for field in getattr(each, "fields", ())})
        """The top-level fields of the data that its conditions name."""
        self.label = " ".join([name, *(each.text for each in expressions)])
        """The name under which its routes are stored. It outlasts changes to the other steps."""
        self.is_filter = self.effect is Effect.SELECTS and all(hasattr(each, "holds") for each in self._inputs)
        self.chooses_routes = self.effect is Effect.ROUTES and bool(self._inputs)
        self.literal_checks = [each.literals for each in expressions if hasattr(each, "literals")]

    @property
    def scope(self) -> str:
        """A condition that holds for each record that the step changes or drops; empty if that may be any."""
        conditions = [f"({self._when.text})"] if self._when else []
        if self.is_filter:
            negation = "" if self.settings.get("drop") else "!"
            conditions += [f"{negation}({each.text})" for each in self._inputs]
        return " && ".join(conditions)

    @property
    def may_read_any(self) -> bool:
        """Whether it may read columns that its settings do not mention."""
        return self.settings_text is None or bool(_ANY_COLUMN.search(self.settings_text))

    def mentions(self, column: str) -> bool:
        """Return whether its settings or its condition have the name of a column."""
        return bool(re.search(rf"(?<!\w){re.escape(column)}(?!\w)", self.settings_text or ""))

    def excuse(self, table: str, missing: Collection[str]) -> None:
        """Keep a step that hides fields from warning that the rows of a table lack some."""
        if self.hides:
            self.transform._excuse(table, missing)  # type: ignore[attr-defined]

    @classmethod
    def of_condition(cls, when: str) -> Step:
        """Return the step that drops the records for which a sink's `when` is false."""
        from openmessaging.connectors.builtin.transforms.routing import SinkCondition

        return cls("when", SinkCondition(when), settings={"when": when})

    def apply(self, record: Record) -> list[Record]:
        """Return the records that one becomes. Like the other methods, it raises TransformError."""
        return self.run(record) if self._when is None or self.applies(record) else [record]

    def applies(self, record: Record) -> bool:
        """Return whether the condition holds, with null for a missing column."""
        try:
            return self._when is None or self._when.holds(record)
        except Exception as cause:
            raise TransformError(self.name, cause) from cause

    def applies_to(self, partial: Record, column_headers: Collection[str]) -> bool | None:
        """Return whether the condition holds for a record that lacks columns; None if that depends on them."""
        try:
            return self._when is None or self._when.decide(partial, column_headers)
        except Exception as cause:
            raise TransformError(self.name, cause) from cause

    def lacks_input(self, partial: Record, column_headers: Collection[str]) -> bool:
        """Return whether the transform's `effect` depends on a column that a record lacks."""
        try:
            return any(each.is_unknown(partial, column_headers) for each in self._inputs)
        except Exception as cause:
            raise TransformError(self.name, cause) from cause

    def describe(self, schema: Schema) -> Schema:
        """Return the fields that rows of a schema may have after this step, as far as their values are not needed."""
        try:
            described: Schema = getattr(self.transform, "_describe_data", lambda same: same)(schema)
        except ValueError:  # the step is for other rows, or fails for each of these
            return schema

        if self._when is None:
            return described
        return with_fields(schema, fields_of(schema) | fields_of(described))

    def watch(self, record: Record) -> tuple[list[Record], bool]:
        """Run a user's function, and return its records and whether it has looked at the data."""
        looks: list[bool] = []

        def call(given: Record) -> Any:
            result = self.transform(Watched(*astuple(as_plain(given)), looks))  # type: ignore[call-arg]
            if type(result) is list:
                return [as_plain(each) if isinstance(each, Watched) else each for each in result]
            return as_plain(result) if isinstance(result, Watched) else result

        queue = record.queue
        records = self.run(record, call)
        for made in records:
            made.queue = made.queue or queue
        return records, bool(looks)

    def run(self, record: Record, transform: Callable[[Record], Any] | None = None) -> list[Record]:
        """Return the records that the transform makes of one, whatever the condition says."""
        if self.check_input is not None:
            self.check_input(record)

        try:
            partial = record.operation is not None and lacks_columns(record)
            if self.is_custom:  # libraries such as orjson refuse floats that keep their digits
                record.data = with_floats(record.data)
            result = (transform or self.transform)(record)
            records = [] if result is None else result if type(result) is list else [result]
            if not self._keeps_schema:
                for made in records:
                    self._check(made, partial)
        except ConnectException, ConnectionError, TimeoutError:
            raise
        except Exception as cause:
            raise TransformError(self.name, cause) from cause

        if self.check_result is not None:
            for made in records:
                self.check_result(made)
        return records

    def _check(self, record: object, partial: bool) -> None:
        if not isinstance(record, Record):
            raise ConnectException(
                f"transform {self.name} returned a {type(record).__name__}. "
                "Set `record.data` and return the record, a list of records, or None"
            )
        if record.schema is not None:
            record.schema = self._fit("data", record.schema, record.data, partial)
        if record.key_schema is not None:
            record.key_schema = self._fit("key", record.key_schema, record.key, False)

    def _fit(self, part: str, schema: Schema, value: Any, partial: bool) -> Schema:
        # Starting from the last result, a new field keeps its type in a record where it is null.
        latest = self._latest(schema)
        start = latest[part]
        if start.fields and isinstance(value, dict) and not value.keys() <= fields_of(start).keys():
            returned = {name: field for name, field in fields_of(schema).items() if name in value}
            start = with_fields(start, returned | fields_of(start))
        fitted = latest[part] = fit(start, value, partial=partial)
        return fitted


def apply_all(steps: Iterable[Step], record: Record) -> list[Record]:
    """Return the records that one becomes in some steps."""
    records = [record]
    for step in steps:
        if len(records) == 1:
            records = step.apply(records[0])
        else:
            records = [made for given in records for made in step.apply(given)]
    return records
