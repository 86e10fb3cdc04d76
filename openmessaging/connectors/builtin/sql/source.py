"""The `sql` source: a table or query, read once or polled."""

from __future__ import annotations

import time
from collections.abc import Collection, Generator, Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import chain, pairwise, takewhile
from typing import Annotated, Any

import msgspec
import sqlalchemy as sa
from sqlalchemy.dialects import mysql

from openmessaging.connectors.builtin.sql.columns import describe
from openmessaging.connectors.builtin.sql.database import MYSQL, Database, reflect, split_name, wrong_settings
from openmessaging.connectors.builtin.sql.mysql_comparisons import comparison_notes
from openmessaging.connectors.builtin.sql.order import column_named, later_than, parameter, to_json
from openmessaging.connectors.builtin.sql.reader import fetch
from openmessaging.connectors.builtin.sql.rereads import Rereads
from openmessaging.connectors.builtin.sql.rows import Batch, RowFormat, hidden_key
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context, Secret
from openmessaging.connectors.recopy import RECOPY, command
from openmessaging.records.record import FieldType, Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


def query(
    context: Context,
    *,
    url: str,
    password: Secret | None = None,
    table: str | None = None,
    query: str | None = None,
    key: list[str] | None = None,
    incrementing: str | None = None,
    timestamp: str | None = None,
    interval: Annotated[float, msgspec.Meta(gt=0)] | None = None,
    lag: Annotated[float, msgspec.Meta(ge=0)] = 2.0,
) -> Iterator[Batch]:
    """Reads the rows of a database table or query once, or polls for new and changed rows.

    Args:
        url: The database's URL, such as `postgresql://user@host/name`, `mysql://user@host/name` or `sqlite:///file.db`.
        password: The password, if it is not in the URL.
        table: The table or view to read, as `name` or `schema.name`.
        query: A SELECT statement to read instead of `table`.
        key: The columns that form a record's key. By default, these are the columns of the table's primary key.
        incrementing: A column whose value is greater in each new row, such as an auto-increment id.
        timestamp: A column that is set to the current time whenever a row is inserted or updated.
        interval: The seconds between two polls. Without this setting, the source ends after one poll. Each poll reads
            all rows unless `incrementing` or `timestamp` is set.
        lag: The seconds that the source waits between seeing a value of `incrementing` or `timestamp` and reading up to
            that value. Rows are missed unless this exceeds the longest transaction that writes the table, plus the
            timestamp's resolution.
    """
    with wrong_settings():
        _validate(table=table, query=query)
        database = Database(url, password, has_query=query is not None)
    if database.is_missing_file():
        raise ConnectException(
            f"{database.name}: no such file. An absolute path has four slashes: sqlite:////data/a.db"
        )
    partition = table or "query"
    offset = context.offsets.get(partition) or {}
    tracked = [name for name in (timestamp, incrementing) if name]
    if offset.get("done") and not tracked and interval is None:
        log.info("%s has been read already. To copy it again, run %s", partition, command("recopy", "--all"))
        return
    after = offset.get("after", {})
    rereads = Rereads(offset, timestamp, is_possible=bool(timestamp or (interval and not incrementing)))
    lag = lag if tracked and not context.dry_run else 0
    try:
        while True:
            with database.errors(), database.engine.connect() as connection:
                poll = _Poll(connection, find_source(connection, table, query), key, tracked, partition)
                if offset.get(RECOPY):
                    offset = {}
                    yield [poll.format.record({}, "truncate", partition, offset)]
                newest = poll.newest() if tracked else None
                # Transactions that took a smaller value and have not committed yet get `lag` seconds to do so.
                connection.rollback()
                yield from _wait(lag)
                if newest is not None or not tracked:
                    after = yield from poll.read(after, newest, rereads, hidden_key(context, poll.format))
            if not tracked:
                after = {}
                yield [Checkpoint(partition, {"done": True})]
            if interval is None:
                return
            yield from _wait(interval - lag)
    finally:
        database.engine.dispose()


def _validate(*, table: str | None = None, query: str | None = None, **_: object) -> None:
    if bool(table) == bool(query):
        raise ValueError("The sql source needs either `table` or `query`. Set one of them")


query.validate = _validate  # type: ignore[attr-defined]


def _wait(seconds: float) -> Iterator[Batch]:
    deadline = time.monotonic() + seconds
    yield []
    while (left := deadline - time.monotonic()) > 0:
        time.sleep(min(left, 0.5))
        yield []


def find_source(connection: sa.Connection, table: str | None, query: str | None) -> sa.FromClause:
    """The table or else the query of the settings."""
    if not table:
        # A colon would start a parameter, and a comment on the last line would hide the closing parenthesis.
        return sa.text(str(query).strip().rstrip(";").replace(":", r"\:") + "\n").columns().subquery("oms_query")
    schema, name = split_name(table)
    if (found := reflect(connection, schema, name)) is None:
        names = ", ".join(sa.inspect(connection).get_table_names(schema)[:20]) or "none"
        raise ConnectException(f"There is no table {table!r}. The tables are: {names}")
    return found


class _Poll:
    """One pass over the rows, sorted by the tracked columns and then the key, so that it can resume anywhere."""

    def __init__(
        self, connection: sa.Connection, source: sa.FromClause, key: list[str] | None, tracked: list[str], name: str
    ) -> None:
        self._connection, self._source, self._tracked, self._name = connection, source, tracked, name
        columns, self._expressions = describe(connection, source)
        if missing := [column for column in tracked if column not in columns]:
            raise ConnectException(f"{name} has no column {missing[0]!r}. Its columns are: {', '.join(columns)}")
        key = [str(column.name) for column in source.primary_key] if key is None else key
        if isinstance(source, sa.Table):
            notes = comparison_notes(connection, source) if connection.dialect.name in MYSQL else {}
            self.format = RowFormat(columns, key, *split_name(name), notes)
        else:
            self.format = RowFormat(columns, key, None, None)
        # These types do not compare with a stored value in the way that they sort.
        kinds = sa.Enum, sa.Float, mysql.SET, mysql.BIT
        inexact = {column.name for column in source.c if isinstance(column.type, kinds)}
        self._order = list(dict.fromkeys([*tracked, *(column for column in key if column not in inexact)]))

    def newest(self) -> Any:
        """The greatest value of the first tracked column; None if there are no rows."""
        column = column_named(self._tracked[0])
        values = sa.select(column).select_from(self._source).limit(1)
        if self._connection.execute(values.where(column.is_(None))).first():
            raise self._null_in(column.name)
        # One row from the future would move the offset past all changes until then.
        match self.format.columns[column.name][0].field_type:
            case FieldType.TIMESTAMP:
                values = values.where(column <= sa.literal_column("CURRENT_TIMESTAMP(6)"))
            case FieldType.DATETIME:
                latest_zone = datetime.now(UTC).replace(tzinfo=None) + timedelta(days=1)
                values = values.where(column <= latest_zone)
            case FieldType.DATE:
                raise ConnectException(
                    f"{column.name!r} has no time of day, so later rows of a day would be missed. Use another column"
                )
        return self._connection.scalar(values.order_by(column.desc()))

    def read(
        self, after: dict[str, Any], newest: Any, rereads: Rereads, hidden: Collection[str]
    ) -> Generator[Batch, None, dict[str, Any]]:
        """Yield the rows after a position and up to `newest`, and return the position of the last.

        Positions are stored in offsets, so they leave out the first `hidden` column of the key and all that follow it.
        The `incrementing` and `timestamp` columns are always kept.
        """
        stored = len(list(takewhile(lambda name: name in self._tracked or name not in hidden, self._order)))
        order = [column_named(name) for name in self._order]
        labelled = [column.label(f"oms_key_{number}") for number, column in enumerate(order)]
        statement = sa.select(*self._expressions, *labelled).select_from(self._source).order_by(*order)
        if newest is not None:
            statement = statement.where(order[0] <= parameter(newest))
        if after:
            statement = statement.where(self._later_than(after))

        rereads.begin_poll(self.format, self._highest, hides_key=bool(hidden))
        names, width = self.format.columns, len(self._expressions)
        with closing(fetch(self._connection, statement)) as batches:
            for rows, later in pairwise(chain(batches, [[()]])):
                batch: Batch = []
                for row, following in pairwise(chain(rows, later[:1])):
                    offset = None
                    # Of rows that tie, only the last has an offset: their order may differ the next time.
                    position = row[width : width + stored]
                    if position != following[width : width + stored]:
                        after = self._position(position)
                        offset = {"after": after}
                    record = self.format.record(dict(zip(names, row, strict=False)), None, self._name, offset)
                    if isinstance(record, Record):
                        rereads.mark(record)
                    batch.append(record)
                yield batch
        return after

    def _highest(self, column: str) -> Any:
        return self._connection.scalar(sa.select(sa.func.max(column_named(column))).select_from(self._source))

    def _position(self, values: Sequence[Any]) -> dict[str, Any]:
        if None in values:
            raise self._null_in(self._order[values.index(None)])
        return dict(zip(self._order, map(to_json, values), strict=False))

    def _later_than(self, position: dict[str, Any]) -> sa.ColumnElement[bool]:
        names = self._order[: len(position)]
        if set(names) != set(position):
            raise ConnectException(
                f"The offset of {self._name} is based on {', '.join(position)}, but the rows are now sorted by "
                f"{', '.join(self._order) or 'nothing'}. Restore the settings, "
                f"or copy it again with {command('recopy', '--all')}"
            )
        columns = [column_named(name) for name in names]
        return later_than(self._connection.dialect.name, columns, [position[name] for name in names])

    def _null_in(self, column: str) -> ConnectException:
        return ConnectException(
            f"{self._name} has NULL in {column!r}, and such rows would be missed. "
            "Fill the column, or use a query that replaces NULL with COALESCE"
        )
