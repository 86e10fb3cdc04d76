"""The statements that write records to an existing table."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Any, Literal

import msgspec
import sqlalchemy as sa
from sqlalchemy.dialects import mysql, postgresql, sqlite

from openmessaging.connectors.builtin.sql.database import MYSQL
from openmessaging.connectors.builtin.sql.definition import EXACT_COLLATIONS, KNOWN, Definition
from openmessaging.connectors.builtin.sql.faults import Faults, is_table_row, refusal
from openmessaging.connectors.builtin.sql.fit import fit, type_name
from openmessaging.connectors.builtin.sql.types import schema_of_column
from openmessaging.connectors.builtin.sql.values import Convert, Row, conversion
from openmessaging.connectors.recopy import command
from openmessaging.records.digits import as_float
from openmessaging.records.lossless import REFUSALS
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

STATEMENT_BYTES = 4 << 20
"""The size limit for the values of one statement, unless it has a single row."""
_VALUE_BYTES = 80
"""The largest size in a statement of a value other than text or bytes."""
_KEYS_PER_QUERY = 500
_UNTYPED = sa.types.NullType()
_COMPARED_AS_TEXT = {"xml", "point", "line", "lseg", "box", "path", "polygon", "circle", "interval", "json", "jsonpath"}
"""PostgreSQL's types that have no `=`, or one that holds for different values."""

Overwrite = Literal["none", "equal", "any"]
"""The row that a create may overwrite: none, an equal one (its own, from an earlier attempt), or any."""
Chunk = tuple[Sequence[Record], list[Row]]
"""Records, and their values as the parameters of a statement."""


class Target:
    """An existing table. Fields match its columns exactly or, failing that, regardless of case.

    The records of one call have the same fields. A method raises ValueError for a bad record, or TableFault.
    """

    def __init__(self, connection: sa.Connection, definition: Definition) -> None:
        self.definition, self.faults = definition, Faults(definition)
        self._system = definition.system
        self._fits: dict[str, Convert] = {}
        columns: list[sa.Column[Any]] = []
        for number, (name, column) in enumerate(definition.columns.items()):
            kind = column.reflected.type
            if self._system in KNOWN:
                kind, self._fits[name] = _UNTYPED, fit(column.declared, self._system)
            elif isinstance(kind, sa.JSON):
                kind, self._fits[name] = type(kind)(none_as_null=True), partial(msgspec.to_builtins, enc_hook=as_float)
            else:
                self._fits[name] = conversion(schema_of_column(kind))
            # Keys name the parameters of statements, where not every character is allowed.
            columns.append(sa.Column(name, kind, key=f"c{number}", quote=True))
        table = definition.table
        self._table = sa.Table(table.name, sa.MetaData(), *columns, schema=table.schema, quote=True)
        self._columns = {each.name.lower(): each for each in columns} | {each.name: each for each in columns}
        # An upsert needs these even for a row that exists.
        self._required = {
            self._columns[each.name].key for each in table.columns if not each.nullable and not each.server_default
        }
        is_mysql = self._system in MYSQL
        # PyMySQL garbles a % in an upsert.
        self._has_upsert = definition.has_upsert and not (is_mysql and "%" in "".join(self._columns))
        self._packet: int | None = connection.scalar(sa.text("SELECT @@max_allowed_packet")) if is_mysql else None
        self._frame = 200 + sum(4 * len(each.name.encode()) + 30 for each in columns)
        """The largest size of a statement without its values."""

    def column_of(self, field: str) -> str | None:
        """The name of a field's column."""
        column = self._columns.get(field)
        if column is None and (column := self._columns.get(field.lower())) is None:
            return None
        self._columns[field] = column
        return str(column.name)

    def primary_key_of(self, row: Row) -> Sequence[str]:
        """The fields that hold a row's primary key; none if one of them is missing or null."""
        key = self.definition.primary_key
        if not all(name in row for name in key):
            fields = {self.column_of(field): field for field in row}
            key = tuple(fields.get(name, name) for name in key)
        return key if all(row.get(field) is not None for field in key) else ()

    def has_rows(self, connection: sa.Connection, with_value_in: str | None = None) -> bool:
        """Whether there is any row, or one in which the column of a field is not null."""
        query = sa.select(sa.literal(1)).select_from(self._table).limit(1)
        if with_value_in is not None:
            query = query.where(self._columns[with_value_in].is_not(None))
        return connection.scalar(query) is not None

    def insert(self, connection: sa.Connection, records: Sequence[Record]) -> None:
        """Insert rows."""
        for chunk, rows in self._chunks(records):
            self._insert(connection, chunk[0], rows)

    def upsert(self, connection: sa.Connection, records: Sequence[Record], key: Sequence[str]) -> None:
        """Insert or update rows. Columns for which they have no field keep their values."""
        columns = [self._columns[field] for field in key]
        is_native = self._has_upsert and {each.name for each in columns} == set(self.definition.primary_key)
        for chunk, rows in self._chunks(records):
            if is_native and self._required <= rows[0].keys():
                self._upsert(connection, rows, columns)
                self._check_keys(connection, chunk, rows, columns)
            else:
                self._update_or_insert(connection, chunk, rows, columns)

    def delete(self, connection: sa.Connection, records: Sequence[Record], key: Sequence[str]) -> None:
        """Delete rows by their key or, without a key, one equal row for each."""
        if key:
            self._delete(connection, records, key)
            return
        for row in (row for _, rows in self._chunks(records) for row in rows):
            if not row:
                raise ValueError("A delete has neither a key nor fields. Set `key`")
            equal = [self._equals(self._table.c[name], value) for name, value in row.items()]
            if self._system in MYSQL:
                statement = self._table.delete().where(*equal).with_dialect_options(mysql_limit=1, mariadb_limit=1)
            else:
                # A ctid is unique only within a partition.
                names = ("tableoid", "ctid") if self._system == "postgresql" else ("_rowid_",)
                place: list[sa.ColumnClause[Any]] = [sa.column(name) for name in names]
                first = sa.select(*place).select_from(self._table).where(*equal).limit(1).correlate(None)
                statement = self._table.delete().where(sa.tuple_(*place).op("=")(first.scalar_subquery()))
            if not connection.execute(statement).rowcount:
                log.warning("%s has no row equal to one that was deleted at the source", self._table.name)

    def change(
        self, connection: sa.Connection, records: Sequence[Record], key: Sequence[str], overwrite: Overwrite
    ) -> None:
        """Apply creates and deletes of a source without a key, to a table in which `key` is unique.

        At the source, two rows may share that key for a moment, as during `SET place = place + 1`. So creates wait
        until the deletes are done. One that still meets a row is a TableFault, unless it may `overwrite` it.
        """
        waiting: dict[str, list[Record]] = {}  # the creates, by key
        deletes = []
        is_doubtful = False
        for record in records:
            same_key = waiting.setdefault(repr([record.data[field] for field in key]), [])
            if record.operation != "delete":
                same_key.append(record)
                continue
            if not same_key:
                deletes.append(record)
                continue

            created = next((each for each in same_key if each.data == record.data), None)
            if created:
                # The delete cancels a waiting create, but an earlier attempt may have written that already.
                same_key.remove(created)
                if overwrite != "none":
                    deletes.append(record)
                if overwrite == "equal" and not is_doubtful:
                    is_doubtful = self._has_equal(connection, record)
            else:
                # The delete is for the stored row with this key, or for the first waiting one if there is none.
                self._delete(connection, deletes, key)
                deletes.clear()
                if not self._delete(connection, [record], key):
                    del same_key[0]
        self._delete(connection, deletes, key)

        if overwrite == "equal":
            is_doubtful |= self._drop_written(connection, waiting.values())
        if is_doubtful:
            log.warning(
                "%s already has a row equal to one that its source inserts, and the source has no key. The sink "
                "assumes that it is the same row, written before a restart. If the source had both, one is lost: "
                "check with %s",
                self._table.name,
                command("verify"),
            )

        creates = (record for same_key in waiting.values() for record in same_key)
        for _, run in groupby(creates, lambda record: record.data.keys()):
            if overwrite == "any":
                self.upsert(connection, list(run), key)
            else:
                self._insert_waiting(connection, list(run), records[0])

    def _drop_written(self, connection: sa.Connection, waiting: Iterable[list[Record]]) -> bool:
        """Drop the first create of each key if the table has an equal row. Returns whether any was dropped."""
        has_dropped = False
        for same_key in waiting:
            if same_key and self._has_equal(connection, same_key[0]):
                has_dropped = True
                del same_key[0]
        return has_dropped

    def _insert_waiting(self, connection: sa.Connection, creates: list[Record], first: Record) -> None:
        """Insert creates that have waited. They cannot be written in part, so a fault names the `first` record."""
        try:
            for _, rows in self._chunks(creates):
                self._insert(connection, first, rows)
        except sa.exc.IntegrityError as refused:
            self.faults.check_duplicate(first, (), refused.orig)
            raise

    def fill(self, connection: sa.Connection, column: str, value: Any) -> None:
        """Give a column one value in all rows."""
        [(_, [row])] = self._chunks([Record({column: value})])
        connection.execute(self._table.update(), row)

    def truncate(self, connection: sa.Connection) -> None:
        """Delete all rows. TRUNCATE would end MySQL's transaction."""
        connection.execute(self._table.delete())

    def _has_equal(self, connection: sa.Connection, record: Record) -> bool:
        [(_, [row])] = self._chunks([record])
        equal = [self._equals(self._table.c[name], value) for name, value in row.items()]
        return connection.scalar(sa.select(sa.literal(1)).where(*equal).limit(1)) is not None

    def _insert(self, connection: sa.Connection, first: Record, rows: list[Row]) -> None:
        try:
            connection.execute(self._table.insert(), rows)
        except sa.exc.DBAPIError as refused:
            self.faults.check_insert(first, [self._table.c[name].name for name in rows[0]], refused.orig)
            raise

    def _upsert(self, connection: sa.Connection, rows: list[Row], key: list[sa.Column[Any]]) -> None:
        names = [column.key for column in key]
        statement: Any = {"postgresql": postgresql, "sqlite": sqlite}.get(self._system, mysql).insert(self._table)
        new = statement.inserted if self._system in MYSQL else statement.excluded
        changes = {name: new[name] for name in rows[0] if name not in names} or {names[0]: key[0]}
        if self._system in MYSQL:
            connection.execute(statement.on_duplicate_key_update(changes), rows)
            return
        statement = statement.on_conflict_do_update(index_elements=key, set_=changes)
        if self._system == "sqlite":
            connection.execute(statement, rows)
            return
        # Without RETURNING, SQLAlchemy makes a round trip for each row.
        statement = statement.returning(sa.literal_column("1"))
        # PostgreSQL changes a row at most once per statement.
        folds = any(self._folds(column) for column in key)
        distinct: dict[Any, Row] = {}
        for row in rows:
            values = tuple([row[name] for name in names])
            if (identity := repr(values).casefold() if folds else values) in distinct:
                connection.execute(statement, list(distinct.values()))
                distinct.clear()
            distinct[identity] = row
        connection.execute(statement, list(distinct.values()))

    def _update_or_insert(
        self, connection: sa.Connection, records: Sequence[Record], rows: list[Row], key: list[sa.Column[Any]]
    ) -> None:
        names = [column.key for column in key]
        changes: Row = {name: self._parameter(self._table.c[name]) for name in rows[0] if name not in names}
        update = self._table.update().where(*self._matches(key)).values(changes or {names[0]: key[0]})
        for record, row in zip(records, rows, strict=True):
            if connection.execute(update, _renamed(row)).rowcount:
                continue
            if {column.name for column in key} == set(self.definition.primary_key):
                self._check_key(connection, record, row, key)
            try:
                self._insert(connection, record, [row])
            except sa.exc.IntegrityError as refused:
                own = record.key if is_table_row(record) and isinstance(record.key, dict) else ()
                if {self.column_of(field) for field in own} == {column.name for column in key}:
                    self.faults.check_duplicate(record, [column.name for column in key], refused.orig)
                raise

    def _delete(self, connection: sa.Connection, records: Sequence[Record], key: Sequence[str]) -> int:
        statement = self._table.delete().where(*self._matches([self._columns[field] for field in key]))
        chunks = self._chunks(records, key) if records else ()
        return sum(connection.execute(statement, list(map(_renamed, rows))).rowcount for _, rows in chunks)

    def _check_keys(
        self, connection: sa.Connection, records: Sequence[Record], rows: list[Row], key: list[sa.Column[Any]]
    ) -> None:
        """Raise if an upsert has gone to a row whose key only the collation takes for the same."""
        if not any(self._folds(column) for column in key):
            return
        step = 1 if self._packet and self._packet < STATEMENT_BYTES else _KEYS_PER_QUERY
        exact = sa.tuple_(*(self._exact(column) for column in key))
        for start in range(0, len(rows), step):
            keys = list({tuple(row[column.key] for column in key) for row in rows[start : start + step]})
            found = sa.select(sa.func.count()).where(sa.tuple_(*key).in_(keys), exact.in_(keys))
            if connection.scalar(found) != len(keys):
                for record, row in zip(records[start : start + step], rows[start:], strict=False):
                    self._check_key(connection, record, row, key)

    def _check_key(self, connection: sa.Connection, record: Record, row: Row, key: list[sa.Column[Any]]) -> None:
        if not (folding := [column for column in key if self._folds(column)]):
            return
        query = sa.select(*folding).where(*(column == self._parameter(column) for column in key))
        for column, stored in zip(folding, connection.execute(query, _renamed(row)).first() or (), strict=False):
            if stored != row[column.key]:
                raise self.faults.collision(record, column.name, stored, row[column.key])

    def _folds(self, column: sa.Column[Any]) -> bool:
        return self.definition.columns[column.name].folds

    def _exact(self, column: sa.Column[Any]) -> sa.ColumnElement[Any]:
        """A column in a form that equals only the same text."""
        if not self._folds(column):
            return column
        text = mysql.CHAR(charset="utf8mb4") if self._system in MYSQL else sa.Text()
        return sa.cast(column, text).collate(EXACT_COLLATIONS[self._system])

    def _parameter(self, column: sa.Column[Any]) -> sa.BindParameter[Any]:
        return sa.bindparam(f"new_{column.key}", type_=column.type)

    def _matches(self, key: list[sa.Column[Any]]) -> list[sa.ColumnElement[bool]]:
        """The conditions for the row with a key. The first of each column can use its index."""
        exact = [self._exact(column) == self._parameter(column) for column in key if self._folds(column)]
        return [*(column == self._parameter(column) for column in key), *exact]

    def _equals(self, column: sa.Column[Any], value: Any) -> sa.ColumnElement[bool]:
        if value is None:
            return column.is_(None)
        literal = sa.bindparam(None, value, type_=column.type)
        declared = self.definition.columns[column.name].declared
        if self._system == "mysql" and declared == "json":
            return column == sa.cast(sa.literal(value), sa.JSON)
        if self._system == "postgresql" and declared == "json":
            left, right = (sa.func.replace(sa.cast(each, sa.Text), "\\u0000", "\\u2400") for each in (column, literal))
            return sa.cast(left, postgresql.JSONB) == sa.cast(right, postgresql.JSONB)
        if self._system == "postgresql" and type_name(declared) in _COMPARED_AS_TEXT:
            # COALESCE gives the literal the column's type.
            return sa.func.concat(column) == sa.func.concat(sa.func.coalesce(literal, column))
        return sa.and_(column == literal, self._exact(column) == literal) if self._folds(column) else column == literal

    def _chunks(self, records: Sequence[Record], key: Sequence[str] | None = None) -> Iterator[Chunk]:
        """The values of all fields, or of a key, in parts that each fit a statement."""
        plan, never_null = self._plan(records[0], key)
        most = min(STATEMENT_BYTES, self._packet or STATEMENT_BYTES) - self._frame
        least = _VALUE_BYTES * len(plan)
        start, total = 0, 0
        rows: list[Row] = []
        for record in records:
            data, row, size = record.data, {}, least
            for field, name, convert in plan:
                if (value := data[field]) is not None:
                    try:
                        value = convert(value)
                    except REFUSALS as cause:
                        raise self.faults.misfit(record, field, self._table.c[name].name, cause) from None
                    if type(value) is str or type(value) is bytes:
                        size += 4 * len(value)
                elif name in never_null:
                    raise ValueError(
                        f"column {field!r} of {self._table.name} would store the current time instead of NULL"
                    )
                row[name] = value
            total += size
            if total > most:
                if size > most:
                    self._check_size(row)
                if rows:
                    yield records[start : start + len(rows)], rows
                start, total, rows = start + len(rows), size, []
            rows.append(row)
        yield records[start:], rows

    def _plan(self, record: Record, key: Sequence[str] | None) -> tuple[list[tuple[str, str, Convert]], set[str]]:
        """The field, parameter and conversion of each column to write, and those that would replace a NULL."""
        plan, never_null = [], set()
        taken: dict[str, str] = {}
        for field in key or record.data:
            if (name := self.column_of(field)) is None:
                continue  # it has had only nulls
            if taken.setdefault(name, field) != field:
                reason = f"The fields {taken[name]!r} and {field!r} differ only in case, and would share a column"
                raise refusal(record, f"{reason} of {self._table.name}. Rename one with a transform")
            column, parameter = self.definition.columns[name], self._columns[name].key
            if key or column.reflected.computed is None:
                plan.append((field, parameter, self._fits[name]))
            if self._system in MYSQL and type_name(column.declared) == "timestamp" and not column.reflected.nullable:
                never_null.add(parameter)
        return plan, never_null

    def _check_size(self, row: Row) -> None:
        """Refuse a row that MySQL would answer by closing the connection, which looks like an outage."""
        if self._packet and (size := self._frame + sum(map(_literal_size, row.values()))) > self._packet:
            raise ValueError(
                f"A row of {self._table.name} needs a statement of {size:,} bytes, but max_allowed_packet is "
                f"{self._packet:,}. To keep such rows, run: SET GLOBAL max_allowed_packet = {1 << size.bit_length()}"
            )


def _renamed(row: Row) -> Row:
    """A row's values under the names of `Target._parameter`. SQLAlchemy reserves those of the columns."""
    return {f"new_{name}": value for name, value in row.items()}


def _literal_size(value: Any) -> int:
    if isinstance(value, str):
        return len(value.encode()) + sum(map(value.count, "\0\\\n\r\032\"'")) + 4
    return 2 * len(value) + 12 if isinstance(value, bytes) else _VALUE_BYTES
