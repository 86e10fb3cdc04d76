"""The tables of one statement: queues, their changes and earlier rows, files, and those that the caller gives."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from openmessaging.connectors.converters.base import OPERATION
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, bad_argument
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming.chunks import driver_of
from openmessaging.streaming.comparison.statements import SourceComparisons, View
from openmessaging.streaming.queries.bounds import Bounds, needed_range
from openmessaging.streaming.queries.database import open_database
from openmessaging.streaming.queries.files import FileTable, alias_of, file_table
from openmessaging.streaming.queries.names import Named, named_tables, numbered
from openmessaging.streaming.queries.natural_joins import has_natural_join, joining_on_fields
from openmessaging.streaming.queries.price_sums import with_exact_sums
from openmessaging.streaming.queries.statement import Statement
from openmessaging.streaming.queries.syntax import Edit, edited, qualifiers_of, tokens_of
from openmessaging.streaming.queries.usage import Usage
from openmessaging.streaming.queries.views import add_view, copied, own_schema
from openmessaging.streaming.rows import PROPERTIES
from openmessaging.streaming.scanning import PresentEnd, Scan

Parameters = Sequence[Any] | Mapping[str, Any] | None


class _Reading(NamedTuple):
    """A way to read a queue."""

    queue: str
    changes: bool
    as_of: datetime | None = None
    table: str | None = None


class Catalog:
    """Finds the tables of a statement, and begins the transaction that it is to run in.

    Args:
        mq: has the queues.
        database: a new one.
        sql: the statement as the user wrote it.
        parameters: as for `Query`.
        given: the caller's tables.
        scan: makes a `Scan` with the caller's options.

    Raises duckdb.Error; OMSRuntimeException (`Code.BAD_PARAMETER`), and as `Scan`.
    """

    def __init__(
        self,
        mq: AccessPoint,
        database: Any,
        sql: str,
        parameters: Parameters,
        given: Mapping[str, Any],
        scan: Callable[..., Scan],
    ) -> None:
        self._mq, self._database, self._given = mq, database, given
        self._values = _by_name(parameters)
        self._tables: dict[View, Any] = {}
        self._readings: dict[View, _Reading] = {}
        self._taken: set[str] = set()
        """The parameters in the times of AT."""
        database.begin()  # so that now() is the same in AT, in a bound and in the query
        self.sql = self._with_views(sql)
        """The statement, with the names of the views."""
        statements = database.extract_statements(self.sql)
        if len(statements) != 1:
            raise bad_argument("the query must be one statement", next_step="Join several with WITH", field="query")
        gone = self._taken - {each.lower() for each in statements[0].named_parameters}
        left = {name: value for name, value in self._values.items() if name not in gone}
        self.parameters = left if gone else parameters
        """Those that it still has."""
        self._statement = statement = Statement(database, self.sql)
        self._find_queues()
        self._usage = Usage(statement)
        self.scans = self._scan_queues(scan, {})
        self._tables |= self.scans | {(None, name): table for name, table in given.items()}
        self._narrow()
        self._rewrite_natural_joins()

    def load(self) -> str:
        """Make the views, and return the statement to run, which compares text as the tables' sources do.

        A stream that the statement reads more than once is copied first, which may take long.
        A reader would be empty the second time, and a compacted queue might have other rows.
        """
        counts = Counter(each.name.lower().removeprefix("main.") for each in named_tables(self.sql))
        is_pivot = any(each.word in ("pivot", "pivot_wider") for each in tokens_of(self.sql))
        may_repeat = is_pivot or max(counts.values(), default=0) > 1  # also by way of a WITH
        for (schema, name), table in self._tables.items():
            is_scan, columns = isinstance(table, Scan), None
            is_fleeting = table._is_compacted if is_scan else isinstance(table, pa.RecordBatchReader)
            if may_repeat if is_fleeting else is_scan and counts[(f"{schema}.{name}" if schema else name).lower()] > 1:
                columns = [at for at, each in enumerate(table.schema.names) if self._usage.of(name)(each)] or [0]
            add_view(self._database, name, table if columns is None else copied(self._database, table, columns), schema)

        schemas = {view: own_schema(table) for view, table in self._tables.items()}
        return SourceComparisons(self._database).rewrite(self.sql, schemas, self._values)

    def with_exact_sums(self, sql: str) -> tuple[str, set[str]]:
        """Return the result of `load` with exact sums of its files' prices, and the names of those sums."""
        files = {str(schema): table for (schema, _), table in self._tables.items() if isinstance(table, FileTable)}
        prices = {schema: table.prices for schema, table in files.items() if table.prices}

        return with_exact_sums(self._database, sql, prices, self._values)

    def _scan_queues(self, scan: Callable[..., Scan], ends: dict[str, PresentEnd]) -> dict[View, Scan]:
        """Make the scans, so that all tables of a queue are those of one moment."""
        scans = {}
        for view, (queue, changes, as_of, table) in self._readings.items():
            uses = self._usage.of(view[1])
            made = scan(queue, end=ends.get(queue, "latest"), changes=changes, as_of=as_of, table=table, _is_used=uses)
            scans[view] = made

            if made._is_compacted and changes and view[0]:
                text = f"{queue} is compacted, so it does not keep its changes"
                raise bad_argument(text, next_step='Use a queue with retention="keep" for that', field="query")
            if made._is_compacted:
                continue

            end = PresentEnd(enumerate(end for _, end in made._ranges))
            has_waited_for_copy = ends.setdefault(queue, end) != end
            if has_waited_for_copy:
                return self._scan_queues(scan, ends | {queue: end})
        return scans

    def _rewrite_natural_joins(self) -> None:
        has_queues = any(isinstance(table, Scan) for table in self._tables.values())
        if has_queues and has_natural_join(self.sql):
            with self._empty_copy() as database:
                self.sql = joining_on_fields(database, self.sql, self._values)

    @contextmanager
    def _empty_copy(self) -> Iterator[Any]:
        """Open a database for describing queries, where an error aborts no transaction."""
        with open_database(threads=1) as database:
            for (schema, name), table in self._tables.items():
                columns = table.schema if isinstance(table, FileTable) else own_schema(table)
                empty = pa.Table.from_batches([], columns) if isinstance(columns, pa.Schema) else table
                add_view(database, name, empty, schema)

            yield database

    def _with_views(self, sql: str) -> str:
        """Note the tables that DuckDB would not find, and return the statement with their views in their places."""
        if any(each.at is not None for each in named_tables(sql)):
            sql = numbered(sql)
        edits: list[Edit] = []
        schemas: dict[object, str] = {}
        for each in named_tables(sql):
            if each.is_changes or each.at is not None or self._is_in_queue(each):
                reading = self._reading(each)
                view = schemas.setdefault(reading, f"queue_{len(schemas)}"), each.path[-1]
                self._readings[view] = reading
                edits += each.edits(*view)
            elif each.name not in self._given and (each.path[1:] or not self._is_queue(each.name)):
                view = schemas.setdefault(each.name, f"file_{len(schemas)}"), alias_of(each.name)
                table = file_table(each.name, sql, self._tables.get(view))
                if table is not None:
                    self._tables[view] = table
                    edits += each.edits(*view)
        return edited(sql, edits)

    def _is_in_queue(self, named: Named) -> bool:
        """Whether a name is that of a queue and one of its captured tables."""
        is_other = len(named.path) == 1 or named.path[0] in ("main", "temp") or os.path.isfile(named.name)
        return not is_other and self._is_queue(named.path[0])

    def _reading(self, named: Named) -> _Reading:
        if named.name in self._given:
            text = f"{named.name} is given in tables=, but changes(...) and at (...) need a queue"
            raise bad_argument(text, next_step="Give a Scan with changes= or as_of=", field="query")
        as_of = None if named.at is None else self._time(named)
        return _Reading(named.path[0], named.is_changes, as_of, ".".join(named.path[1:]) or None)

    def _time(self, named: Named) -> datetime:
        select = f"select ({named.at})::timestamptz::timestamp"
        try:
            names = {each.lower() for each in self._database.extract_statements(select)[0].named_parameters}
            self._taken |= names
            values = {name: value for name, value in self._values.items() if name in names}
            (time,) = self._database.execute(select, values).fetchall()[0]
        except duckdb.Error as cause:
            time = str(cause).splitlines()[0]
        if not isinstance(time, datetime):
            text = f"{named.name} at (timestamp => {named.at}) is not a valid time: {time or 'it is null'}"
            step = "Give a constant such as '2025-03-01 12:00:00+01', now() - interval 1 hour, or a parameter"
            raise bad_argument(text, next_step=step, field="query")
        return time.replace(tzinfo=UTC)

    def _find_queues(self) -> None:
        """Note the queues that the statement reads by their names alone."""
        names = [each.name for each in self._statement.references if not qualifiers_of(each.table)]
        if not self._statement.is_clear:
            names += [each.name for each in named_tables(self.sql) if len(each.path) == 1]
        changes = not self._readings and self._reads_operation()
        taken = {name.lower(): name for name in self._given}
        for name in dict.fromkeys(names):
            if name in self._given or not self._is_queue(name):
                continue
            if taken.setdefault(name.lower(), name) != name:
                text = f"SQL cannot tell {name} from {taken[name.lower()]}"
                raise bad_argument(text, next_step="Give one of them another name in tables=", field="query")
            self._readings[None, name] = _Reading(name, changes)

    def _reads_operation(self) -> bool:
        """Whether the statement tells changes apart by their property, as it had to before there was changes(...)."""
        names = [each.name for each in tokens_of(self.sql)]
        texts = [each.lower() for each in (*names, *self._values.values()) if isinstance(each, str)]
        return PROPERTIES in texts and any(OPERATION in each for each in texts)

    def _is_queue(self, name: str) -> bool:
        try:
            full = self._mq.full(name)
        except OMSRuntimeException:
            return False
        with suppress(OMSDestinationException):
            return bool(driver_of(self._mq).describe_queue(full))
        return False

    def _narrow(self) -> None:
        """Have the scans read only what the statement can need."""
        schemas = {name.lower(): own_schema(table) for (_, name), table in self._tables.items()}
        columns = [schemas.get(each.name.lower()) for each in self._statement.references]
        are_known = all(isinstance(each, pa.Schema) for each in columns)
        bounds = Bounds(self._database, self._statement, self._values, columns if are_known else None)
        try:
            limits = {scan: bounds.of(name) for (_, name), scan in self.scans.items()}
        except duckdb.Error:  # if it matters, the statement itself fails with it
            self._database.rollback().begin()
            return
        for scan, uses in limits.items():
            scan._narrow([needed_range(self._mq, scan.queue, each, uses) for each in range(len(scan._ranges))])


def _by_name(parameters: Parameters) -> dict[str, Any]:
    given = () if parameters is None else parameters
    try:
        pairs = given.items() if isinstance(given, Mapping) else enumerate(given, 1)
    except TypeError:
        text = f"parameters: {shown(parameters)} is neither a list nor a mapping"
        raise bad_argument(text, next_step="Put the values in a list", field="parameters") from None
    return {str(name).lower(): value for name, value in pairs}
