"""The work on closed windows, by an SQL query or by a function, and its results as records."""

# ruff: noqa: S608 - the query is the application's own
from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import duckdb
import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Record
from openmessaging.streaming.columns import as_values, has_open_scale, lacks_type, wide_integers, with_whole_numbers
from openmessaging.streaming.comparison.notes import note_of
from openmessaging.streaming.comparison.statements import SourceComparisons, View
from openmessaging.streaming.queries.database import missing_extension, quoted
from openmessaging.streaming.queries.files import alias_of, file_table
from openmessaging.streaming.queries.names import as_written, named_tables
from openmessaging.streaming.queries.natural_joins import has_natural_join, joining_on_fields
from openmessaging.streaming.queries.results import arrow_reader
from openmessaging.streaming.queries.statement import Statement
from openmessaging.streaming.queries.syntax import edited, kind_of
from openmessaging.streaming.queries.usage import Usage
from openmessaging.streaming.queries.views import add_view, own_schema
from openmessaging.streaming.records import check_columns, opened, record_of, records_of
from openmessaging.streaming.rows import KEY, MESSAGE_COLUMNS, OPERATION
from openmessaging.streaming.uses import ALL, Uses
from openmessaging.streaming.windows.definition import Definition
from openmessaging.streaming.windows.parsing import GIVE_SCHEMA
from openmessaging.streaming.windows.shapes import EVENT_TIME, SESSION_KEY, WINDOW, Closed
from openmessaging.streaming.windows.together import ROW, forms_for_many
from openmessaging.streaming.windows.units import moment

START, END = "window_start", "window_end"
_ONE_BY_ONE = 2
"""The most windows for which a query for each is no slower than one for all."""
_FAILURES = (duckdb.Error, pa.ArrowException, OSError)
"""Arrow raises the last two for what fails while it reads a result."""


class Results(msgspec.Struct):
    """The results of closed windows, and for each result the index of its window, ascending."""

    records: list[Record]
    windows: list[int]
    is_ordered: bool
    """Whether the work gives a window's results an order."""


class QueryWork:
    """Runs a query that is written for one window."""

    def __init__(self, definition: Definition, sql: str, database: Any) -> None:
        self._definition, self._sql, self._database = definition, sql, database
        statement = Statement(database, sql)
        self.uses = Usage(statement).of()
        self._is_ordered = statement.tree is None or "ORDER_MODIFIER" in map(kind_of, statement.tree["modifiers"])
        self._written_forms = forms_for_many(database, statement, definition.queues)
        self._forms = self._written_forms
        self._comparisons = SourceComparisons(database, f"window {definition.name}: ")
        self._prepared_for: object = None
        self._prepared = sql
        self._files: dict[str, Any] = {}
        for each in named_tables(sql):
            if each.is_changes or each.at is not None:
                text = f"sql: a window cannot read {each.name} with changes(...) or at (...)"
                step = "Write only its name. With changes=True, a window has the changes of its queues"
                raise bad_argument(text, next_step=step, field="sql")
            if each.name.lower() not in map(str.lower, (*definition.queues, *definition.tables)):
                self._files[each.name] = None

    def results(self, closed: Closed, lookups: Mapping[str, Any]) -> Results:
        """Run the query for each window. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
        tables, database = _visible(closed), self._database
        try:
            for name, table in lookups.items():
                add_view(database, name, table)
            self._read_files()
            sql = self._prepare(closed, tables, lookups)
            found = self._one(sql, [each.slice(0, 0) for each in tables], 0, bind_only=True)
            names = found.schema.names
            together = self._all(tables, len(closed.ends)) if len(closed.ends) > _ONE_BY_ONE else None
            if together is not None and together.schema.types == found.schema.types:
                found = together.rename_columns(names)
            elif closed.ends:
                found = pa.concat_tables(
                    self._one(sql, each, at) for at, each in enumerate(_each_window(closed, tables))
                )
        except _FAILURES as cause:
            reason, step = missing_extension(cause) or (as_written(str(cause).strip(), self._sql), self._advice(cause))
            text = f"the query of {self._definition.name} failed: {reason}"
            raise bad_argument(text, next_step=step, field="sql") from None
        finally:
            for name in (*self._definition.queues, *map(_hidden, range(len(tables))), _hidden(-1)):
                database.unregister(name)
        windows = found[-1].combine_chunks()
        rows = _with_bounds(_distinct(found.remove_column(len(names) - 1)), closed, windows)
        records = _records(rows, self._definition, closed, windows, [*closed.tables, *lookups.values()])
        return Results(records, windows.to_pylist(), self._is_ordered)

    def _prepare(self, closed: Closed, tables: Sequence[Any], lookups: Mapping[str, Any]) -> str:
        """Return the query as it is run, which compares text as the sources do, and set its forms for many windows."""
        sql = self._with_files(self._sql)
        queues = self._definition.queues
        inputs = {**dict(zip(queues, closed.tables, strict=True)), **lookups}
        schemas: dict[View, Any] = {(None, name): table.schema for name, table in inputs.items()}
        files = [own_schema(each) for each in self._files.values()]

        basis = sql, schemas, list(map(note_of, schemas.values())), files
        if basis == self._prepared_for:
            return self._prepared

        self._add_queues(tables)
        sql = joining_on_fields(self._database, sql, {}) if has_natural_join(sql) else sql
        self._prepared = self._comparisons.rewrite(sql, schemas, {})
        self._forms = self._written_forms
        if self._prepared != sql:
            self._forms = forms_for_many(self._database, Statement(self._database, self._prepared), queues)

        self._prepared_for = basis
        return self._prepared

    def _add_queues(self, tables: Sequence[Any]) -> None:
        for name, table in zip(self._definition.queues, tables, strict=True):
            add_view(self._database, name, table.drop_columns(WINDOW))

    def _read_files(self) -> None:
        for number, (name, earlier) in enumerate(self._files.items()):
            self._files[name] = table = file_table(name, self._sql, earlier)
            if table is not None:
                add_view(self._database, alias_of(name), table, f"file_{number}")

    def _with_files(self, sql: str) -> str:
        schemas = {name: f"file_{at}" for at, (name, table) in enumerate(self._files.items()) if table is not None}
        files = [each for each in named_tables(sql) if each.name in schemas]
        return edited(sql, (edit for each in files for edit in each.edits(schemas[each.name], alias_of(each.name))))

    def _one(self, sql: str, tables: Sequence[Any], window: int, *, bind_only: bool = False) -> Any:
        """The results of one window, with its index as the last column."""
        self._add_queues(tables)
        relation = self._database.sql(sql)
        with arrow_reader(relation.limit(0) if bind_only else relation) as reader:
            found = reader.read_all().rename_columns(relation.columns)
        return found.append_column(WINDOW, pa.repeat(window, len(found)))

    def _all(self, tables: Sequence[Any], count: int) -> Any:
        """As `_one` for all windows, in one lateral join: planning a query costs more than a small window does.

        Returns None where that is not known to give the same, or fails.
        """
        for form in self._forms:
            with suppress(*_FAILURES):
                found = self._joined(self._with_files(form), tables, count)
                return found.take(pc.sort_indices(found[-1]))
        return None

    def _joined(self, sql: str, tables: Sequence[Any], count: int) -> Any:
        self._database.register(_hidden(-1), pa.table({WINDOW: pa.arange(0, count)}))
        views = []
        for at, (name, table) in enumerate(zip(self._definition.queues, tables, strict=True)):
            self._database.unregister(name)  # nothing may reach past the views
            numbered = table.append_column(ROW, pa.arange(0, len(table))) if ROW in sql else table
            add_view(self._database, _hidden(at), numbered)
            rows = f"select * exclude ({WINDOW}) from {_hidden(at)} where {_hidden(at)}.{WINDOW} = _oms_each.{WINDOW}"
            views.append(f"{quoted(name)} as not materialized ({rows})")
        query = f"with {', '.join(views)} select * from (\n{sql}\n)"
        whole = f"select _oms_result.*, _oms_each.{WINDOW} from {_hidden(-1)} _oms_each, lateral ({query}) _oms_result"
        with arrow_reader(self._database.sql(whole)) as reader:
            return reader.read_all()

    def _advice(self, cause: Exception) -> str:
        if isinstance(cause, duckdb.CatalogException):
            return "Name other queues in tables=, and write a name with . or - in double quotes"
        if isinstance(cause, duckdb.BinderException):
            if f'"{OPERATION}"' in str(cause) and not self._definition.changes:
                return f"Write changes=True for each captured change with its {OPERATION}"
            return f"Correct the query. {GIVE_SCHEMA}"
        return "Change the query so that it takes these rows too, as with try_cast; the job goes on from this window"


class FunctionWork:
    """Calls a function for each window. `finish` is given what it returns, and waits for a coroutine."""

    def __init__(self, definition: Definition, function: Callable[..., Any], finish: Callable[[Any], Any]) -> None:
        self._definition, self._function, self._finish = definition, function, finish
        self.uses = ALL

    def results(self, closed: Closed, lookups: Mapping[str, Any]) -> Results:
        """Call the function for each window.

        Raises what it raises; OMSRuntimeException (`Code.BAD_PARAMETER`) for a wrong result.
        """
        found = Results([], [], is_ordered=True)
        for at, tables in enumerate(_each_window(closed, _visible(closed))):
            returned = self._finish(self._function(*(each.drop_columns(WINDOW) for each in tables), *lookups.values()))
            records = self._records(returned, closed, at)
            found.records += records
            found.windows += [at] * len(records)
        return found

    def _records(self, returned: Any, closed: Closed, at: int) -> list[Record]:
        if returned is None:
            return []
        if hasattr(returned, "__arrow_c_stream__"):
            table = opened(returned).read_all()
            windows = pa.repeat(0, len(table))
            one = Closed(0, [closed.starts[at]], [closed.ends[at]], closed.keys and [closed.keys[at]], [], closed.rest)
            one.timezone = closed.timezone
            return _records(_with_bounds(table, one, windows), self._definition, one, windows, closed.tables)
        is_many = isinstance(returned, Iterable) and not isinstance(returned, Mapping | str | bytes)
        bounds = {START: moment(closed.starts[at], closed.timezone), END: moment(closed.ends[at], closed.timezone)}
        integers = wide_integers(field for table in closed.tables for field in table.schema)
        records = []
        for each in returned if is_many else [returned]:
            if hasattr(each, "__arrow_c_stream__"):
                records += self._records(each, closed, at)
                continue
            row = bounds | self._row(each)
            key = _key_column(list(row), self._definition)
            records.append(record_of(row, key or KEY, integers))
            if key is None and closed.keys:
                records[-1].message_key = closed.keys[at]
        return records

    def _row(self, value: Any) -> dict[str, Any]:
        row = value
        with suppress(TypeError):  # for what has no values, such as a class
            row = value.model_dump() if hasattr(value, "model_dump") else value
            row = dict(row) if isinstance(row, Mapping) else as_values(row)
        if not isinstance(row, dict):
            text = f"the function of {self._definition.name} returned {shown(value)}, which has no fields"
            raise bad_argument(text, next_step="Return a dict or a dataclass, a list of them, a table, or None")
        return row


Work = QueryWork | FunctionWork


def also_reading(uses: Uses, text: str) -> Uses:
    """The uses of the work, and those of the names or SQL expressions in a text."""

    folded, takes_all = text.lower(), re.search(r"(?<!\w)(columns\s*\(|#\d)", text, re.IGNORECASE) is not None

    def mentions(field: str) -> bool:
        names = (name for name in (field.lower(), quoted(field.lower())[1:-1]) if name in folded)
        return takes_all or any(re.search(rf"(?<!\w){re.escape(name)}(?!\w)", folded) for name in names)

    return msgspec.structs.replace(
        uses,
        reads=lambda field: uses.reads(field) or mentions(field),
        names=lambda field: uses.names(field) or mentions(field),
    )


def _hidden(number: int) -> str:
    return f"_oms_rows_{number}" if number >= 0 else "_oms_windows"


def _visible(closed: Closed) -> list[Any]:
    """Each queue's rows as the user sees them, and their `WINDOW`."""
    tables = []
    for table in closed.tables:
        names = [f"body.{each}" if each.lower() in (START, END) else each for each in table.schema.names]
        own = table.rename_columns(names).drop_columns([each for each in (EVENT_TIME, SESSION_KEY) if each in names])
        tables.append(_with_bounds(own, closed, table[WINDOW]))
    return tables


def _each_window(closed: Closed, tables: Sequence[Any]) -> Iterator[list[Any]]:
    counts = [{each["values"]: each["counts"] for each in pc.value_counts(t[WINDOW]).to_pylist()} for t in tables]
    places = [0] * len(tables)
    for window in range(len(closed.ends)):
        sizes = [each.get(window, 0) for each in counts]
        yield [table.slice(place, size) for table, place, size in zip(tables, places, sizes, strict=True)]
        places = [place + size for place, size in zip(places, sizes, strict=True)]


def _with_bounds(table: Any, closed: Closed, windows: Any) -> Any:
    for name, times in ((END, closed.ends), (START, closed.starts)):
        if name not in table.schema.names:
            table = table.add_column(0, name, pa.array(times, pa.timestamp("ms", closed.timezone)).take(windows))
    return table


def _distinct(table: Any) -> Any:
    """A table without the second copy of the columns that both sides of a join have from us."""
    names = table.schema.names
    ours = (START, END, OPERATION, *MESSAGE_COLUMNS)
    return table.select([at for at, name in enumerate(names) if name not in ours or names.index(name) == at])


def _key_column(names: list[str], definition: Definition) -> str | None:
    """The field of results that is their key; None if it is the session's, or if they have none."""
    if definition.gap is not None:
        return None
    if definition.key is not None and definition.key not in names:
        text = f"key: the results of {definition.name} have no field {definition.key!r}"
        raise bad_argument(text, next_step=f"They have: {', '.join(names)}", field="key")
    return definition.key


def _records(table: Any, definition: Definition, closed: Closed, windows: Any, inputs: Iterable[Any]) -> list[Record]:
    check_columns(table.schema)
    key = _key_column(table.schema.names, definition)
    if closed.keys is not None:
        table = table.drop_columns([KEY] if KEY in table.schema.names else [])
        table = table.append_column(KEY, pa.array(closed.keys, pa.string()).take(windows))

    fields = [field for each in inputs for field in each.schema]
    has_guesses = any(map(lacks_type, fields))
    is_open = any(map(has_open_scale, fields))
    table = with_whole_numbers(table, fields)
    return records_of(table, key or KEY, decimals_as_numbers=True, is_guess=lambda _: has_guesses, is_open=is_open)
