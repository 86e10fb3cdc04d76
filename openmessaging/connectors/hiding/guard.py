"""Checks each new shape of record before it passes through a chain that hides fields."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.captured import ADDED, MIGRATIONS, read_added, table_of, write_added
from openmessaging.connectors.hiding import renames
from openmessaging.connectors.hiding.leaks import Leak, Way, find_leaks
from openmessaging.connectors.hiding.names import folded, is_typo, letters_of, table_names
from openmessaging.connectors.hiding.renames import Definition, Doubt
from openmessaging.connectors.hiding.structs import check_structs
from openmessaging.connectors.hiding.texts import check_texts, nested_paths
from openmessaging.connectors.hiding.trace import Trace, key_fields, merged, structs_in, will_apply
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.migrations import names_in, names_of, note_of, read_migrations, write_migrations
from openmessaging.connectors.pipeline.copies import Ends
from openmessaging.connectors.step import Step
from openmessaging.records.inference import UNKNOWN, fields_of, per_schema
from openmessaging.records.record import Record

_CACHED = 4096
_column_names = per_schema(lambda schema: tuple(fields_of(schema)))


class Guard:
    """Checks the records of one chain, and raises ConnectException if a hidden value would or might pass.

    A record's *shape* consists of its table and the names of its fields. Each shape is traced only once.

    Args:
        steps: The transforms of the chain.
        ends: Where its records come from and go to.
    """

    def __init__(self, steps: Sequence[Step], ends: Ends) -> None:
        self.definitions: dict[str, Definition] = {}
        """The last definition of each table. A task loads those of earlier runs."""
        self.unsaved: dict[str, Definition] = {}
        """The new definitions, which a task must store before it passes on their first rows."""
        self._steps = steps
        self._ends = ends
        self._depth = 1 + max((path.count(".") for step in steps for path in step.hidden_fields), default=0)
        self._may_matter = _name_test(steps)
        self._leaks: dict[Hashable, list[Leak]] = {}
        """The leaks of each shape that has been traced."""
        self._traces: dict[Hashable, Trace] = {}
        self._notes: dict[Hashable, dict[str, str]] = {}
        self._checked: dict[str, tuple[Hashable, list[Doubt]]] = {}
        """The columns and migrations of each table's last row, and the doubts about them."""
        self._saved: set[Definition] = set()
        self._guessed: list[tuple[Leak, str, str]] = []
        """The possible leaks of the current record, each with its table and value. `confirm` decides about them."""
        self._table_names: tuple[str, ...] = ()
        """The names of the current record's table. They are kept because a user's function may make a new record."""

        for index, step in enumerate(steps):
            if paths := nested_paths(step):
                step.check_input = partial(check_texts, steps[index:], paths, ends.passes_keys)

            hidden_later = {folded(path) for later in steps[index + 1 :] for path in later.hidden_fields}
            if step.flattens_with is not None and hidden_later:
                step.check_input = partial(check_structs, steps[index:], hidden_later)

            # No definition shows the fields that a step makes from values, so its results are checked as well.
            if step.unpacks_values and any(later.hides for later in steps[index + 1 :]):
                step.check_result = partial(self._check_result, index + 1)

    def check(self, record: Record) -> None:
        """Check a record before the steps run."""
        self._guessed.clear()
        if self._depth > 1:  # only a path with a dot can begin with a table's name
            self._table_names = table_names(record, self._ends)

        table = table_of(record.extensions)
        is_table = record.schema is not None and bool(table or record.operation or self._ends.reads_tables)
        if is_table or (record.schema is not None and self._ends.source == "file"):
            self._check_definition(table, record, note_of(record), is_table=is_table)
        self._check_shape(0, table, record, is_table=is_table)

    def confirm(self, results: Sequence[Record]) -> None:
        """Check the results of the last record for hidden values that a user's function could have removed."""
        for leak, table, value in self._guessed:
            for made in results:
                part = {Way.KEY: key_fields(made) or made.key, Way.HEADER: made.extensions, Way.DATA: made.data}[
                    leak.way
                ]
                found = part.get(leak.name) if isinstance(part, dict) else part
                if found is not None and str(found) == value:
                    raise ConnectException(leak.explain(table))

    def without_defaults(self, row: Record, notes: Mapping[str, str]) -> dict[str, str]:
        """Return the notes `ADDED` and `MIGRATIONS` of a change, without the values of hidden columns in older rows."""
        columns = _column_names(row.schema or UNKNOWN)
        shape = table_of(row.extensions), row.queue, columns, notes.get(ADDED), notes.get(MIGRATIONS)
        if shape not in self._notes:
            _remember(self._notes, shape, self._remove_defaults(row, columns, notes))
        return self._notes[shape]

    def _remove_defaults(self, row: Record, columns: tuple[str, ...], notes: Mapping[str, str]) -> dict[str, str]:
        migrations = read_migrations(notes.get(MIGRATIONS))
        former = {old for column in columns for old in names_of(column, migrations)}
        dropped = sorted(names_in(migrations) - former)
        trace = self._trace(row, (*columns, *dropped))
        hidden = {at[0] for visit in trace.visits if not visit.step.works_on_key for at in visit.hidden}
        hidden = {old for column in (*hidden, *trace.listed) for old in names_of(column, migrations)}

        def cleared(text: str) -> str:
            values = read_added(text) if text else {}
            kept = {name: value for name, value in values.items() if value is None or name not in hidden}
            return text if len(kept) == len(values) else write_added(kept)

        made = {ADDED: cleared(notes[ADDED])} if ADDED in notes else {}
        if migrations:
            made[MIGRATIONS] = write_migrations([replace(each, defaults=cleared(each.defaults)) for each in migrations])
        return made

    def _check_result(self, start: int, record: Record) -> None:
        if record.operation != "truncate":
            self._check_shape(start, table_of(record.extensions), replace(record, schema=None), is_table=False)

    def _check_shape(self, start: int, table: str, record: Record, *, is_table: bool) -> None:
        """Check a record that is about to pass through the steps from the index `start` on."""
        columns = _column_names(record.schema) if record.schema else ()
        fields = self._shape(record.data, self._depth)
        headers = tuple(record.extensions or ())
        shape = start, table, self._table_names, record.queue, columns, fields, _key_shape(record), headers
        leaks = self._leaks.get(shape)
        if leaks is None:
            leaks = self._find_leaks(start, record, is_table=is_table)
            _remember(self._leaks, shape, leaks)

        for leak in leaks:
            # A table is refused even if this row does not meet the step's condition, because its next row may.
            # A suspected typo is the exception: a condition is how users say that two similar fields are different.
            may_skip = leak.way is Way.TYPO or (not is_table and leak.way is not Way.CONDITION)
            if may_skip and will_apply(self._steps[start:], leak.step, record) is False:
                continue
            if not leak.is_guessed:
                raise ConnectException(leak.explain(table))
            self._guessed.append((leak, table, str(_value_at(record, leak))))

    def _shape(self, value: Any, depth: int) -> Hashable:
        """Return the names of a value's fields that may matter, down to some depth."""
        if isinstance(value, list):
            value = merged(structs_in(value))
        if not isinstance(value, dict):
            return None

        names = tuple(filter(self._may_matter, value))
        if depth == 1:
            return names
        return tuple([(name, self._shape(value[name], depth - 1)) for name in names])

    def _find_leaks(self, start: int, record: Record, *, is_table: bool) -> list[Leak]:
        trace = Trace(self._steps[start:], record, self._depth)
        matched = {path for definition in self.definitions.values() for path in definition.matched}
        leaks = find_leaks(trace, self._ends, self._table_names, matched, is_table=is_table)
        if start:
            # Only the trace of the whole chain can tell whether a removed field was moved into the key on purpose.
            return [leak for leak in leaks if leak.way is not Way.KEY or leak.step.masks]

        if is_table:
            self._excuse_missing(record, matched)
        return leaks

    def _excuse_missing(self, row: Record, matched: Collection[str]) -> None:
        """Keep the steps from warning about the names that a table cannot have, if those are checked elsewhere.

        `matched` are the hidden paths that lead to a column of some table.
        """
        were_checked = self._ends.checks_columns
        # The trace does not look into columns, because the fields in one row's JSON are no definition.
        trace = Trace(self._steps, row)

        for step in self._steps:
            visits = [visit for visit in trace.visits if visit.step is step]
            names = [*step.kept_fields, *(path for path in step.hidden_fields if were_checked or path in matched)]
            missing = {path for path in names if not any(visit.may_have(path) for visit in visits)}
            step.excuse(table_of(row.extensions), missing)

    def _check_definition(self, table: str, row: Record, note: str | None, *, is_table: bool) -> None:
        columns = _column_names(row.schema or UNKNOWN)
        if not columns:
            return

        checked, doubts = self._checked.get(table, (None, []))
        is_new = checked != (columns, note)
        if is_new:
            doubts = list(self._doubts(table, row, note, is_table=is_table))

        # A file's rows pass until one meets the condition of a step that is in doubt.
        for step, text in doubts:
            if is_table or will_apply(self._steps, step, row) is not False:
                raise ConnectException(text)

        self._checked[table] = (columns, note), doubts
        if is_new and not doubts:
            self._keep_definition(table, row, columns, is_table=is_table)

    def _keep_definition(self, table: str, row: Record, columns: tuple[str, ...], *, is_table: bool) -> None:
        last = self.definitions.get(table)
        trace = self._trace(row, columns)
        if not (is_table or trace.listed):  # this file has no hidden column, so the next one is not compared with it
            return

        definition = self.definitions[table] = Definition.of(table, columns, trace, last)
        # Conditions before the queue can make a table's columns alternate from row to row.
        is_recurring = definition in self._saved and last is not None and last.hidden == definition.hidden
        if definition != last and not is_recurring:
            self._saved.add(definition)
            self.unsaved[table] = definition

    def _doubts(self, table: str, row: Record, note: str | None, *, is_table: bool) -> Iterator[Doubt]:
        columns = _column_names(row.schema or UNKNOWN)
        migrations = read_migrations(note)
        tracer = partial(self._trace, row)
        label = table or ("the query" if is_table else "the next file")
        yield from renames.reported_renames(label, columns, migrations, tracer)

        last = self.definitions.get(table)
        if last is None or not (is_table or renames.is_same_layout(last.columns, columns, last.hidden)):
            return

        yield from renames.possible_renames(label, last.columns, columns, migrations, tracer)
        if self._ends.source == "postgres_cdc":
            yield from renames.reused_names(label, last.columns, columns, tracer)
        if is_table:
            known = {name for each in self.definitions.values() for name in (*each.columns, *each.matched)}
            yield from renames.early_edits(label, last, tracer(columns), known)

    def _trace(self, row: Record, columns: tuple[str, ...]) -> Trace:
        """Return the trace of a row's table as if it had the given columns."""
        shape = table_of(row.extensions), row.queue, columns
        if shape not in self._traces:
            outline = replace(row, data=dict.fromkeys(columns), key=None, schema=None)
            _remember(self._traces, shape, Trace(self._steps, outline))
        return self._traces[shape]


def _name_test(steps: Sequence[Step]) -> Callable[[Any], bool]:
    """Return a function that tells whether any step may refer to a field, even in another spelling or with a typo.

    Other fields are left out of a record's shape, because optional fields could give every record a shape of its own.
    """
    built_in = [step for step in steps if not step.is_custom]
    if any(step.may_read_any or step.invents_names for step in built_in):
        return lambda _: True

    texts = [text for step in built_in for text in (step.settings_text or "", *step.hidden_fields)]
    named = " ".join(map(letters_of, texts))
    hidden = {name for step in built_in for path in step.hidden_fields for name in path.split(".")}

    @lru_cache(_CACHED)
    def may_be_named(field: Any) -> bool:
        name = str(field)
        return letters_of(name) in named or any(is_typo(each, name) for each in hidden)

    return may_be_named


def _key_shape(record: Record) -> Hashable:
    """Return the names of a key's fields, each with whether the data has that field, and the same value in it."""
    key = key_fields(record)
    if not key:
        return None

    data = record.data if isinstance(record.data, dict) else {}
    return tuple([(name, name in data, str(data.get(name)) == str(value)) for name, value in key.items()])


def _value_at(record: Record, leak: Leak) -> Any:
    """Return the value that a leak is about. A delete may have it only in its key."""
    column, *inner = leak.origin
    parts = [each for each in (record.data, key_fields(record)) if isinstance(each, dict) and column in each]
    value = parts[0][column] if parts else None
    for name in inner:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _remember(cache: dict[Hashable, Any], key: Hashable, value: Any) -> None:
    if len(cache) >= _CACHED:
        cache.clear()
    cache[key] = value
