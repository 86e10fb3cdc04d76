"""Detecting changes to captured tables that are not in the stream, by comparing their definitions over time.

If a table's changes no longer arrive, the task fails. If its rows were changed once, the stream goes on, and a warning
says so at every start until the table is copied again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace
from psycopg2 import errors

from openmessaging.connectors.builtin.postgres import wal
from openmessaging.connectors.builtin.postgres.catalog import Part, Table, read_tables
from openmessaging.connectors.builtin.postgres.connection import select, wait_until_visible
from openmessaging.connectors.builtin.postgres.publication import Publication, read_publication
from openmessaging.connectors.builtin.sql.cdc import Unlogged, copy_again, is_captured
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

TABLE = "table:"
"""With a table's name, the partition whose offset is its `Definition`."""
_UNSENT = "changes to {} that the log lacks"
_WITH_VALUE = "with a value for the existing rows"
_TEXT = (25, 1043)  # text and varchar
_REASONS = 5
"""The number of reasons that a warning gives."""


class Column(NamedTuple):
    """The stored definition of a column."""

    name: str
    oid: int
    modifier: int
    type: str
    altered_by: int
    is_filled: bool
    labels: dict[str, str]


class Partition(NamedTuple):
    """The stored definition of a partition, or of a table without any."""

    name: str
    file: int
    attached_by: int
    toast: int = 0


class Definition(msgspec.Struct, omit_defaults=True):
    """A table as it was when the stream last passed a look at it."""

    oid: int
    membership: list[int]
    key: list[str]
    width: int
    """The greatest number of a column, whether it is sent or not."""
    columns: dict[int, Column]
    partitions: dict[int, Partition]
    truncated_by: int = 0
    """The last transaction that truncated the whole table, which the stream has."""
    differs: str = ""
    """The reason why the copy may differ."""
    first_width: int = 0
    """The table's highest column number when the capture began; 0 until its definition changes."""


class _Shown(str):
    """The text of an alteration that queries see in the table's next change."""

    __slots__ = ()


def define(table: Table, publication: Publication) -> Definition:
    """The definition of a table, as it is stored with the offsets."""
    filled = {name for part in table.parts for name in part.filled}
    columns = {
        each.number: Column(
            each.name, each.oid, each.modifier, each.type, each.altered_by, each.name in filled, each.labels
        )
        for each in publication.columns(table)
    }
    partitions = {part.oid: Partition(part.name, part.file, part.attached_by, part.toast) for part in table.parts}
    width = max((column.number for column in table.columns), default=0)
    return Definition(table.oid, publication.membership(table), publication.key(table), width, columns, partitions)


def column_changes(
    old: Definition, new: Definition, *, was_rewritten: bool, places_by: Callable[[str], bool] | None = None
) -> Iterator[str]:
    """Yield the column changes that may have altered existing rows, or what the transforms make of them."""

    def shown(text: str, *columns: str) -> str:
        if places_by and any(map(places_by, columns)):
            return f"{text}, and a filter, `when` or route may read it (first check that it names today's columns)"
        return _Shown(text)

    names = {column.name for column in new.columns.values()}
    for number, was in old.columns.items():
        column = new.columns.get(number)
        is_name_taken = was.name in names
        if column is None:
            text = f"the column {was.name} was dropped or is no longer published"
            yield text if is_name_taken else shown(text, was.name)
        elif column.name != was.name:
            text = f"the column {was.name} was renamed to {column.name}"
            yield text if is_name_taken else shown(text, was.name, column.name)
        elif change := _value_change(was, column, was_rewritten=was_rewritten):
            yield change

    for number, column in new.columns.items():
        if number in old.columns:
            continue
        if number <= old.width:
            yield f"the column {column.name} was not published before"
        elif column.is_filled or was_rewritten:
            yield shown(f"the column {column.name} was added {_WITH_VALUE}", column.name)

    # With REPLICA IDENTITY FULL, changes keep the old key until the task starts again.
    if _key_numbers(old) != _key_numbers(new):
        yield f"its key changed from ({', '.join(old.key)}) to ({', '.join(new.key)})"


def _value_change(was: Column, column: Column, *, was_rewritten: bool) -> str | None:
    """How the values of a column that has kept its name may have changed; None if they have not."""
    has_other_type = column.type != was.type and (column.oid, column.modifier) != (was.oid, was.modifier)
    if has_other_type:
        is_compatible = column.oid == was.oid or (column.oid in _TEXT and was.oid in _TEXT)
        if is_compatible and not was_rewritten:
            return None
        return f"the type of {was.name} changed from {was.type} to {column.type}"

    if was_rewritten and column.altered_by != was.altered_by and not was.is_filled:
        return f"the column {was.name} was altered and the table rewritten"

    for oid, label in was.labels.items():
        if column.labels.get(oid, label) != label:
            return f"the value {label!r} of {was.name} was renamed"
    return None


def _key_numbers(definition: Definition) -> list[int]:
    """The numbers of the key's columns, which a rename leaves unchanged."""
    return [number for number, column in definition.columns.items() if column.name in definition.key]


class Watch:
    """The captured tables of a run, and their stored definitions."""

    def __init__(self, context: Context, cursor: Any, publication: str) -> None:
        self._context, self._cursor, self._publication = context, cursor, publication
        self._known = {
            name: msgspec.convert(offset, Definition, str_keys=True)
            for partition, offset in context.offsets.items()
            if partition.startswith(TABLE) and offset and is_captured(context, name := partition.removeprefix(TABLE))
        }
        self._pending: dict[str, tuple[int, Table, Publication]] = {}
        """Looks at tables, each with the end of the log at that time."""
        self._warned: set[str] = set()
        self._unlogged = Unlogged(context)

    def missing(self, name: str) -> ConnectException:
        """The error for a listed table that does not exist."""
        for label, known in self._known.items():
            if name in (label, label.partition(".")[2]):
                return _gone(label, read_tables(self._cursor, [known.oid]).get(known.oid))
        return ConnectException(
            f"There is no table {name!r}. Names are case-sensitive, and a view needs the sql source"
        )

    def check_captured(self, tables: Mapping[str, Table], publication: Publication) -> None:
        """Raise ConnectException unless these tables are the ones that earlier runs read, and still published."""
        if names := [name for name, table in tables.items() if self._known.get(name, table).oid != table.oid]:
            raise replaced(*names)
        if names := [name for name, table in tables.items() if not publication.has(table)]:
            raise ConnectException(
                f"{', '.join(names)}: not in the publication {self._publication} any more, so changes are missing. "
                f"Remove what you do not need from `tables`, or {copy_again(*names)}"
            )

    def begin(self, tables: Mapping[str, Table]) -> Batch:
        """Watch these published tables from now on, and return the offsets of the new ones."""
        publication, known = read_publication(self._cursor, self._publication), self._known
        self._known = {name: known.get(name) or define(table, publication) for name, table in tables.items()}
        for name, definition in self._known.items():
            if definition.differs:
                _warn(name, definition.differs)
                if _UNSENT.format(name) not in self._context.skipped:
                    self._context.skip(_UNSENT.format(name))
        return [self._checkpoint(name) for name in tables if name not in known]

    def look(self) -> None:
        """Read the definitions again. Raises ConnectException if the changes of a table no longer arrive."""
        found = read_tables(self._cursor, (known.oid for known in self._known.values()))
        publication = read_publication(self._cursor, self._publication)
        end, _ = wal.now(self._cursor)
        tables = {}
        for name, known in self._known.items():
            if (table := found.get(known.oid)) is None or table.label != name:
                statement = "SELECT 1 FROM pg_tables WHERE schemaname || '.' || tablename = %s"
                raise replaced(name) if select(self._cursor, statement, name) else _gone(name, table)
            tables[name] = table
        self.check_captured(tables, publication)
        warnings = set()
        for name, table in tables.items():
            if reason := publication.why_unreadable(table):
                raise ConnectException(f"{reason}. Then {copy_again(name)}")
            if reason := publication.why_harmful(table) or publication.why_unidentified(table):
                warnings.add(reason)
            self._pending.setdefault(name, (end, table, publication))
        for reason in sorted(warnings - self._warned):
            log.warning("%s", reason)
        self._warned = warnings

    def compare(self, lsn: int) -> Batch:
        """Warn of what the looks up to a position have found, and return the offsets that changed.

        Only the stream up to a look tells a truncate of the table, which it has, from one of partitions.
        """
        batch: Batch = []
        for name in [name for name, (end, _, _) in self._pending.items() if end <= lsn]:
            _, table, publication = self._pending.pop(name)
            old, new = self._known[name], define(table, publication)
            new.truncated_by, new.differs, new.first_width = old.truncated_by, old.differs, old.first_width
            if new != old:
                new.first_width = self.first_width(name)
                self._known[name] = new
                batch += self._differs(name, list(self._changes(table, publication, old, new)))
        return batch

    def first_width(self, name: str) -> int:
        """The greatest number that a column of a table had when its capture began."""
        return self._known[name].first_width or self._known[name].width

    def truncated(self, name: str, xid: int) -> Batch:
        """Note that the stream has a truncate of a table, after which the copy equals it."""
        self._pending.pop(name, None)
        self._known[name].truncated_by, self._known[name].differs = xid, ""
        return [*self._unlogged.clear(name), self._checkpoint(name)]

    def changed_partition(self, name: str, oid: int, partition: str, xid: int) -> Batch:
        """Note that the stream has rows of a partition, which may have come and gone between two looks."""
        if oid in self._known[name].partitions:
            return []
        wait_until_visible(self._cursor, xid)
        statement = "SELECT 1 FROM pg_partition_ancestors(%s::oid) WHERE relid = %s::oid"
        if select(self._cursor, statement, oid, self._known[name].oid):
            # With no file, it counts as new in the next comparison, and as dropped if it is gone by then.
            self._known[name].partitions[oid] = Partition(partition, 0, 0)
            self._pending.pop(name, None)
            return [self._checkpoint(name)]
        return self._differs(name, [f"the partition {partition} was detached or dropped"])

    def _changes(self, table: Table, publication: Publication, old: Definition, new: Definition) -> Iterator[str]:
        if new.membership != old.membership:
            yield f"its place in the publication {self._publication} changed, which may have left out changes"
        kept = {oid: was for oid, was in old.partitions.items() if was.file}
        rewritten = [
            part
            for part in table.parts
            if part.oid in kept and part.file != kept[part.oid].file and part.altered_by != old.truncated_by
        ]
        changes = partial(column_changes, was_rewritten=bool(rewritten), places_by=self._context._places_by)
        yield from changes(*self._as_copied(table, old, new))
        if not table.is_partitioned:
            # PostgreSQL refuses SET UNLOGGED only for a table that a publication lists by name.
            if not any(changes(old, new)) and table.oid not in publication.tables:
                toast = kept[table.oid].toast
                if table.parts[0].toast != toast if toast else rewritten:
                    yield "it was rewritten, as by SET UNLOGGED and back, between which no changes are logged"
            return
        for oid, was in old.partitions.items():
            if oid not in new.partitions:
                yield f"the partition {was.name} was detached or dropped"
        for part in rewritten:
            yield f"the partition {part.name} was truncated or rewritten"
        for part in table.parts:
            if part.oid not in kept:
                if self._came_with_rows(part):
                    yield f"the partition {part.name} was attached with rows"
            elif part.attached_by != kept[part.oid].attached_by:
                yield f"the partition {part.name} was detached for a while"

    def _as_copied(self, table: Table, old: Definition, new: Definition) -> tuple[Definition, Definition]:
        """Return two definitions of a table without the columns that the transforms leave out of both."""
        copied = self._copied_columns(table, old) | self._copied_columns(table, new)

        def reduced(definition: Definition) -> Definition:
            columns = {number: column for number, column in definition.columns.items() if number in copied}
            return replace(definition, columns=columns)

        return reduced(old), reduced(new)

    def _copied_columns(self, table: Table, definition: Definition) -> set[int]:
        """Return the numbers of the columns that make a difference to a copy."""
        if self._context._ignored is None:
            return set(definition.columns)

        data = dict.fromkeys(column.name for column in definition.columns.values())
        row = Record(data, extensions={"schema": table.schema, "table": table.name})
        ignored = set(self._context._ignored(row)) - set(definition.key)
        return {number for number, column in definition.columns.items() if column.name not in ignored}

    def _came_with_rows(self, part: Part) -> bool:
        """Whether a new partition has rows from before it was one. They would be at its start."""
        is_new = part.created_by == part.attached_by
        statement = f"""SELECT 1 FROM (SELECT xmin, cmin FROM {part.name.replace("%", "%%")} LIMIT 1000) first
            WHERE CASE WHEN xmin = %s::xid THEN cmin::text::bigint < %s ELSE %s AND age(xmin) > age(%s::xid) END"""  # noqa: S608 - quoted
        xid = str(part.attached_by)
        try:
            return bool(select(self._cursor, statement, xid, part.attached_at, not is_new, xid))
        except errors.InsufficientPrivilege, errors.UndefinedTable:
            return not is_new

    def _differs(self, name: str, reasons: list[str]) -> Batch:
        if reasons:
            more = [f"{len(reasons) - _REASONS} more"] if len(reasons) > _REASONS else []
            self._known[name].differs = "; ".join(reasons[:_REASONS] + more)
            _warn(name, self._known[name].differs)
            self._context.skip(_UNSENT.format(name), len(reasons))
        unseen = "; ".join([each for each in reasons if not isinstance(each, _Shown)][:_REASONS])
        return [*(self._unlogged.note(name, unseen) if unseen else ()), self._checkpoint(name)]

    def _checkpoint(self, name: str) -> Checkpoint:
        return Checkpoint(TABLE + name, msgspec.json.decode(msgspec.json.encode(self._known[name])))


def _warn(name: str, reason: str) -> None:
    cure = copy_again(name)
    if all(each.endswith(_WITH_VALUE) for each in reason.split("; ")):
        cure += (
            ". This concerns sinks and your own consumers. From the table's next change on, queries fill in "
            "a constant default, and warn if they cannot"
        )

    log.warning(
        "The copy of %s may differ from the table, since PostgreSQL logs no rows for this change: %s. With an sql "
        "sink, `oms connect verify` compares them. To fix it, %s",
        name,
        reason,
        cure,
    )


def replaced(*names: str) -> ConnectException:
    """The error for tables whose names now belong to others."""
    return ConnectException(
        f"{', '.join(names)}: replaced by another table of that name (dropped and created, or swapped by renaming), "
        f"whose rows the copy lacks. To continue, {copy_again(*names)}"
    )


def _gone(name: str, table: Table | None) -> ConnectException:
    if table is None:
        return ConnectException(f"{name} was dropped. Remove it from `tables`, or create it and {copy_again(name)}")
    return ConnectException(f"{name} was renamed to {table.label}. Rename it back, or put the new name into `tables`")
