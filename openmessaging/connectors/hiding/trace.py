"""Follows the columns of a row through steps.

The built-in transforms are applied to a *probe*, which has the row's fields with a numbered marker in place of each
value. Where a marker ends up, the value would. A user's function is never called, and counts as changing nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.following.rows import Effect
from openmessaging.connectors.hiding.names import beginnings, letters_of
from openmessaging.connectors.step import Step, TransformError
from openmessaging.records.inference import PLAIN, UNKNOWN, by_name, fields_of
from openmessaging.records.record import FieldType, Record
from openmessaging.records.typed_json import loads

Origin = tuple[str, ...]
"""Identifies a value of the original row by the names that lead to it. The first name is its column."""

ALL_LEVELS = 64
"""The depth of a trace that tells all nested fields apart."""

_TABLE_HEADERS = ("schema", "table")
_MARKER = re.compile(r"<<(\d+)>>")
_WORD = re.compile(r"\w+")
_OPERATIONS: tuple[Literal["create", "update", "delete"] | None, ...] = ("create", "update", "delete", None)


class Visit(NamedTuple):
    """The fields that reached one hiding step during a trace, and the values that the step hid."""

    step: Step
    fields: dict[str, set[Origin]]
    """The values in each field of the data, or of the key if the step works on that, by path."""
    hidden: set[Origin]
    """The values that the step has masked or removed."""
    stems: frozenset[str] | None
    """How the names of further fields may begin, as `profile_ssn` does with `profile` after a `flatten`.

    It is empty if `fields` is complete, and None if an earlier step may have made fields of any name.
    """
    is_guessed: bool
    """Whether an earlier step could not be applied to the probe, so that `fields` may be wrong."""
    follows_parsing: bool
    """Whether an earlier step may have made fields from the text of a value."""

    def named(self, path: str) -> set[Origin]:
        """Return the values that a path names. If it leads into a value whose fields are unknown, return that value."""
        if path in self.fields:
            return self.fields[path]

        above = [name for name in self.fields if path.startswith(f"{name}.")]
        nearest = max(above, key=len, default=None)
        if nearest is None or self.has_fields(nearest):
            return set()
        return self.fields[nearest]

    def may_have(self, path: str) -> bool:
        """Return whether some row may have a field, either as a column or because an earlier step makes it."""
        if self.named(path) or self.stems is None:
            return True
        return not self.stems.isdisjoint(beginnings(path))

    def has_fields(self, path: str) -> bool:
        """Return whether the fields inside a field are known."""
        return any(name.startswith(f"{path}.") for name in self.fields)


@dataclass
class Run:
    """One pass of the probe through the steps, for one outcome of the conditions that depend on values."""

    visits: list[Visit] = field(default_factory=list)
    data: dict[str, set[Origin]] = field(default_factory=dict)
    """The values in each field of the resulting data. Data or a key without fields is listed under the empty name."""
    key: dict[str, set[Origin]] = field(default_factory=dict)
    headers: dict[str, set[Origin]] = field(default_factory=dict)
    chosen: set[Origin] = field(default_factory=set)
    """The values that a step has copied into the key on purpose."""
    is_guessed: bool = False
    """Whether a step could not be applied to the probe."""

    @property
    def passing(self) -> set[Origin]:
        """The values that are anywhere in the result."""
        return set().union(*self.data.values(), *self.key.values(), *self.headers.values())


class Trace:
    """The effect of some steps on all rows that have the same table and the same fields as `row`.

    Args:
        steps: The transforms.
        row: A record. The columns and the key that it lacks are taken from its schemas.
        depth: How many levels of nested fields are told apart.
    """

    def __init__(self, steps: Sequence[Step], row: Record, depth: int = 1) -> None:
        self.steps = steps
        self.origins: list[Origin] = []
        self.key_only: set[Origin] = set()
        """The fields of the key that the data lacks."""
        self._probe = self._make_probe(row, depth)

        # Trying every combination of conditions would take exponential time.
        conditions = {step.scope for step in steps if step.scope and not step.is_filter}
        outcomes = {frozenset(), frozenset(conditions), *(frozenset([each]) for each in conditions)}
        self.runs = [run for holding in sorted(outcomes, key=sorted) if (run := self._run(holding))]
        """The passes of the probe. There are none if a filter drops the whole table."""
        self.visits = [visit for run in self.runs for visit in run.visits]

    @property
    def listed(self) -> dict[str, Step]:
        """The columns that a step hides by name, wholly or in part, each with that step."""
        visits = [visit for visit in self.visits if visit.step.hides_data]
        return {at[0]: visit.step for visit in visits for path in visit.step.hidden_fields for at in visit.named(path)}

    @property
    def matched(self) -> set[str]:
        """The hidden paths that lead to a column of the row."""
        return {path for visit in self.visits for path in visit.step.hidden_fields if visit.named(path)}

    @property
    def tested(self) -> dict[str, Step]:
        """The columns that decide whether a step hides another one, each with that step."""
        visits = [visit for visit in self.visits if visit.hidden and visit.step.hides_data]
        return {at[0]: visit.step for visit in visits for name in visit.step.tested_fields for at in visit.named(name)}

    @property
    def exposed(self) -> set[str]:
        """The columns that pass, and that no step hides by name."""
        return {origin[0] for run in self.runs for origin in run.passing} - self.listed.keys()

    def _make_probe(self, row: Record, depth: int) -> Record:
        values = row.data
        if isinstance(values, dict):
            values = dict.fromkeys(fields_of(row.schema or UNKNOWN)) | values
        data: Any = self._marked(values, (), depth) if isinstance(values, dict | list) else self._marker(("",))

        key = key_fields(row) if row.key is not None else dict.fromkeys(fields_of(row.key_schema or UNKNOWN))
        marked_key: dict[str, Any] = {}
        for name, value in key.items():
            if not isinstance(values, dict) or name not in values:
                self.key_only.add((str(name),))
                marked_key[name] = self._marker((str(name),))
            else:
                # The values differ if a user's function has already hashed one of them.
                is_same_value = values[name] == value or str(values[name]) == str(value)
                marked_key[name] = data[name] if is_same_value else None

        headers = {name: text if name in _TABLE_HEADERS else "" for name, text in (row.extensions or {}).items()}
        # The probe is a delete, because the transforms do not warn about the fields that a delete lacks.
        return Record(data, marked_key or None, queue=row.queue, extensions=headers, operation="delete")

    def _marked(self, value: Any, origin: Origin, depth: int) -> Any:
        if depth and isinstance(value, dict) and (value or not origin):
            return {name: self._marked(item, (*origin, str(name)), depth - 1) for name, item in value.items()}
        if depth and isinstance(value, list) and (rows := structs_in(value)):
            return [self._marked(merged(rows), origin, depth)]
        return self._marker(origin or ("",))

    def _marker(self, origin: Origin) -> list[str]:
        """Return a new marker. It is a list, because comparing a string with a number would log a warning."""
        self.origins.append(origin)
        return [f"<<{len(self.origins) - 1}>>"]

    def _found_in(self, value: Any) -> set[Origin]:
        numbers = map(int, _MARKER.findall(repr(value)))
        return {self.origins[number] for number in numbers if number < len(self.origins)}

    def _by_field(self, value: Any) -> dict[str, set[Origin]]:
        return {path: self._found_in(item) for path, item in _fields(value)} or {"": self._found_in(value)}

    def _run(self, holding: frozenset[str]) -> Run | None:
        """Pass the probe through the steps. A condition that depends on values counts as true if it is in `holding`."""
        run = Run()
        probe = self._probe
        stems: frozenset[str] | None = frozenset()
        has_parsed = False
        for step in self.steps:
            applies = _decide(step, probe) if step.scope else True
            if step.is_filter:
                if applies and not run.is_guessed:
                    return None
                continue

            if applies is None or (run.is_guessed and step.scope):
                applies = step.scope in holding
            if not applies:
                continue

            made = self._apply(step, probe, run)
            if step.may_hide:
                fields, hidden = self._compare(step, probe, made or probe)
                run.visits.append(Visit(step, fields, hidden, stems, run.is_guessed, has_parsed))

            has_parsed |= step.is_custom or (step.keeps_fields and step.unpacks_values)
            run.is_guessed |= made is None
            if stems is not None and (stems or made is None or step.unpacks_values):
                stems = _stems_after(step, stems, probe, made)
            probe = made or probe

        run.data = self._by_field(probe.data)
        run.key = self._by_field(probe.key)
        run.headers = self._by_field(probe.extensions)
        return run

    def _apply(self, step: Step, probe: Record, run: Run) -> Record | None:
        """Return the probe after a step, or None if that cannot be known."""
        if step.is_custom:
            return None
        if step.keeps_fields and not step.masks:
            return probe

        try:
            if step.effect is Effect.KEYS and step.reads_columns:
                run.chosen |= self._found_in(_call(step, replace(probe, key={})).key)
            return _call(step, probe)
        except ValueError, TypeError, LookupError:
            is_route = step.effect is Effect.ROUTES
            return replace(probe, queue=None) if is_route else None

    def _compare(self, step: Step, given: Record, made: Record) -> tuple[dict[str, set[Origin]], set[Origin]]:
        """Return the fields that a step was given, and the values that it has taken out."""
        before, after = (given.key, made.key) if step.works_on_key else (given.data, made.data)
        return self._by_field(before), self._found_in(before) - self._found_in(after)


def key_fields(record: Record) -> dict[Any, Any]:
    """Return the fields of a record's key, if it has any. A key may also be a JSON object as text, as Kafka's are."""
    key = record.key
    if isinstance(key, str | bytes) and key.lstrip()[:1] in ("{", b"{"):
        with suppress(ValueError):
            key = loads(key.encode() if isinstance(key, str) else key)
    return key if isinstance(key, dict) else {}


def structs_in(array: list[Any]) -> list[dict[Any, Any]]:
    """Return the structs in an array, and in the arrays within it."""
    structs = []
    for item in array:
        if isinstance(item, dict):
            structs.append(item)
        elif isinstance(item, list):
            structs += structs_in(item)
    return structs


def merged(rows: list[dict[Any, Any]]) -> dict[Any, Any]:
    """Return one struct with the fields of all items of an array."""
    fields = {}
    for name, values in by_name(rows).items():
        structs = structs_in(values)
        is_array = any(isinstance(value, list) for value in values)
        fields[name] = None if not structs else structs if is_array else merged(structs)
    return fields


def withheld(steps: Sequence[Step], row: Record) -> set[str]:
    """Return the columns of a row that steps hide, and that none has put into the key on purpose."""
    columns = set()
    for run in Trace(steps, row).runs:
        for visit in run.visits:
            if visit.step.hides_data:
                columns |= {origin[0] for origin in visit.hidden - run.chosen}
    return columns


def ignored(steps: Sequence[Step], row: Record) -> set[str]:
    """Return the columns of a table that steps always remove unread, so that their values change no result."""
    by_run = []
    for run in Trace(steps, row).runs:
        removals = [visit for visit in run.visits if visit.step.hides_data and not visit.step.masks]
        unread = {origin for visit in removals for origin in visit.hidden if not may_be_read(steps, visit, origin)}
        by_run.append({origin[0] for origin in unread - run.passing})
    return set.intersection(*by_run) if by_run else set()


def may_be_read(steps: Sequence[Step], visit: Visit, origin: Origin) -> bool:
    """Return whether a value that a step hides may be read first, by its condition or by an earlier step."""
    names = {origin[0], *(path for path, origins in visit.fields.items() if origin in origins)}
    if not names.isdisjoint(visit.step.tested_fields):
        return True

    earlier = steps[: steps.index(visit.step)]
    return any(each.may_read_any or any(map(each.mentions, names)) for each in earlier)


def will_apply(steps: Sequence[Step], step: Step, record: Record) -> bool | None:
    """Return whether a step's condition will hold when a record reaches it, or None if that is not known."""
    if not step.scope:
        return True

    for earlier in steps[: steps.index(step)]:
        if earlier.is_filter:
            continue
        if earlier.is_custom:
            return None

        try:
            made = earlier.transform(record) if earlier.applies(record) else record
        except ValueError, TypeError, LookupError:
            if _may_change_outcome(earlier, step):
                return None
            continue

        if not isinstance(made, Record):  # it was split
            return None
        record = made

    try:
        return step.applies(record)
    except TransformError:
        return None


def _may_change_outcome(earlier: Step, step: Step) -> bool:
    """Return whether an earlier step that has failed could, once it is corrected, change what a condition reads."""
    only_converts = earlier.keeps_fields and not earlier.unpacks_values and earlier.effect is None
    reads_any = earlier.may_read_any or step.may_read_any
    return not only_converts or reads_any or any(map(earlier.mentions, step.tested_fields))


def _stems_after(step: Step, stems: frozenset[str], given: Record, made: Record | None) -> frozenset[str] | None:
    """Return the `Visit.stems` after a step from which on rows may have fields that the probe lacks.

    Such a field is named after the field that it was in, or has its name from the settings of a step.
    """
    settings = step.settings_text
    if settings is None or "${" in settings or step.invents_names:
        return None

    result = made or given
    shows_result = made is not None and not step.selects_fields
    names_its_fields = shows_result or bool(fields_of(step.describe(PLAIN[FieldType.STRUCT])))
    if not names_its_fields or not isinstance(result.data, dict):
        return None

    names = [*_WORD.findall(settings), *(path for path, _ in _fields(result.data))]
    return stems.union(map(letters_of, names))


def _call(step: Step, probe: Record) -> Record:
    made = step.transform(probe)
    first: Record = made[0] if isinstance(made, list) else made
    return first


def _fields(value: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each field, at every level. Paths lead through arrays."""
    if isinstance(value, list):
        for item in value:
            yield from _fields(item, prefix)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield f"{prefix}{name}", item
            yield from _fields(item, f"{prefix}{name}.")


def _decide(step: Step, probe: Record) -> bool | None:
    """Return whether a step applies to all rows of the probe's table or to none, or None if that depends on the row."""
    if step.reads_columns and step.may_read_any:
        return None

    headers = probe.extensions or {}
    table = tuple((name, text) for name, text in headers.items() if name in _TABLE_HEADERS and not _MARKER.search(text))
    others = frozenset(headers).difference(dict(table))
    return _decide_for_table(step.scope, table, others, probe.queue)


@lru_cache(1024)
def _decide_for_table(
    scope: str, table: tuple[tuple[str, str], ...], other_headers: frozenset[str], queue: str | None
) -> bool | None:
    from openmessaging.connectors.expressions import Condition, reads_part

    unknown_parts = ["key", "timestamp", "partition", "offset", *([] if queue else ["queue"])]
    if any(reads_part(scope, part) for part in unknown_parts):
        return None

    condition = Condition(scope)
    rows = [Record({}, queue=queue, extensions=dict(table), operation=each) for each in _OPERATIONS]
    try:
        outcomes = {condition.decide(row, other_headers) for row in rows}
    except ValueError:
        return None
    return outcomes.pop() if len(outcomes) == 1 else None
