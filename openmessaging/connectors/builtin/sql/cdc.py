"""Change data capture, as shared by all databases: snapshots that survive a crash, and changes as records."""

from __future__ import annotations

import time
import zlib
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from functools import partial
from itertools import chain, pairwise
from typing import Annotated, Any, NamedTuple

import msgspec

from openmessaging.connectors import captured
from openmessaging.connectors.builtin.sql.reader import TableReader
from openmessaging.connectors.builtin.sql.rows import Batch, RowFormat, hidden_key
from openmessaging.connectors.builtin.sql.values import Row
from openmessaging.connectors.captured import FIRST, POSITION, UNLOGGED, Copied
from openmessaging.connectors.following.rows import Logged
from openmessaging.connectors.interface import Checkpoint, Context
from openmessaging.connectors.recopy import RECOPY, SNAPSHOT, command
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

Tables = Annotated[list[str], msgspec.Meta(min_length=1)]
STREAM = "stream"
"""The partition whose offset is the position in the database's log. Each table's snapshot has one of its own."""


class Snapshot(NamedTuple):
    """Tables as they were at one position of the log. The position is any JSON value."""

    position: Any
    tables: Mapping[str, TableReader]


class Unlogged:
    """The offsets that tell queries of changes for which the log has no rows."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._noted: set[str] = set()

    def note(self, table: str, reason: str) -> Batch:
        """The offset after such a change."""
        self._noted.add(table)
        return [Checkpoint(UNLOGGED + table, {"reason": reason})]

    def clear(self, table: str) -> Batch:
        """The offset for a truncate, if there was such a change."""
        is_noted = table in self._noted or self._context.offsets.get(UNLOGGED + table)
        return [Checkpoint(UNLOGGED + table, {})] if is_noted else []


def copy_again(*tables: str) -> str:
    """The next step when the copies of some tables are wrong."""
    return f"copy {', '.join(tables)} again with {command('recopy', *tables)}"


def start_over() -> str:
    """Return the next step when changes to any table may be lost."""
    return f"copy all tables again with {command('recopy', '--all')}"


def commit(context: Context, partition: str, offset: Any) -> Iterator[Batch]:
    """Yield a checkpoint, and wait until it is committed."""
    if context.offsets.get(partition) != offset:
        yield [Checkpoint(partition, offset)]
    while context.offsets.get(partition) != offset and not context.dry_run:
        time.sleep(0.01)
        yield []


def is_captured(context: Context, table: str) -> bool:
    """Whether an earlier run began to capture a table, and its changes since then are needed."""
    return "since" in (context.offsets.get(SNAPSHOT + table) or {})


def is_recopy(context: Context) -> bool:
    """Whether a table is being copied again, or waits for that."""
    return any(name.startswith(SNAPSHOT) and RECOPY in (offset or {}) for name, offset in context.offsets.items())


def take_snapshots(
    context: Context,
    tables: Sequence[str],
    begin: Callable[[list[str]], AbstractContextManager[Snapshot]],
    *,
    initial: bool = True,
) -> Generator[Batch, None, dict[str, Any]]:
    """Yield the rows of the tables that have no complete snapshot; without `initial`, only of those to copy again.

    Returns for each table the position in the log from which its changes are needed, or 0 if all are.
    """
    for partition in context.offsets:
        if partition.startswith(SNAPSHOT) and partition.removeprefix(SNAPSHOT) not in tables:
            yield [Checkpoint(partition, {})]  # it will have missed changes if it is listed again
    _warn_of_table_list(context, tables)

    offsets = {name: context.offsets.get(SNAPSHOT + name) or {} for name in tables}
    since = {name: offset.get("since", 0) for name, offset in offsets.items()}
    unfinished = [name for name in tables if not offsets[name].get("done")]
    pending = [name for name in unfinished if initial or RECOPY in offsets[name]]
    without_snapshot = [name for name in unfinished if name not in pending]

    for name in without_snapshot:
        if since[name]:
            yield Unlogged(context).note(name, "its snapshot was turned off before it had ended")
    yield [Checkpoint(SNAPSHOT + name, {"since": since[name], "done": True}) for name in without_snapshot]
    if not pending:
        return since

    with begin(pending) as snapshot:
        context._copies = {name: snapshot.tables[name].format.outline() for name in pending}
        yield from _truncate_copies(context, snapshot, pending, offsets)
        since |= yield from _copy_tables(context, snapshot, pending, offsets)
    return since


def _warn_of_table_list(context: Context, tables: Sequence[str]) -> None:
    """Warn of tables that share a name, and of tables that were left out of the list for a while."""
    for bare, count in Counter(name.partition(".")[2] for name in tables).items():
        if count > 1 and not all(is_captured(context, name) for name in tables):
            log.warning("%d tables are named %s. To keep them apart, put {schema} in the sink's table", count, bare)

    for name in tables:
        if context.offsets.get(SNAPSHOT + name) == {}:
            log.warning("%s is listed again. If rows were deleted meanwhile, %s", name, copy_again(name))


def _truncate_copies(
    context: Context, snapshot: Snapshot, names: list[str], offsets: dict[str, Any]
) -> Iterator[Batch]:
    """Yield a truncate for each table whose copy must be emptied first, and update its entry in `offsets`."""
    # All truncates come before any row, and children before their parents: tables may share or refer to a target.
    for name in reversed(names):
        table = snapshot.tables[name].format
        if _needs_truncate(offsets[name], () if hidden_key(context, table) else table.key):
            offsets[name] = {"since": snapshot.position, "empty": True, **_recopy(offsets[name])}
            truncate = table.record({}, "truncate", SNAPSHOT + name, offsets[name])
            yield Unlogged(context).clear(name) + _marked([truncate], Copied.MORE)
            yield from commit(context, SNAPSHOT + name, offsets[name])


def _copy_tables(
    context: Context, snapshot: Snapshot, names: list[str], offsets: Mapping[str, Any]
) -> Generator[Batch, None, dict[str, Any]]:
    """Yield the rows of each table. Returns for each the position in the log from which its changes are needed."""
    since = {}
    context.done = sum(offsets[name].get("rows", 0) for name in names)
    try:
        for index, name in enumerate(names):
            # A copy that is resumed needs all changes since its first attempt.
            is_new = "since" not in offsets[name] or "empty" in offsets[name]
            since[name] = snapshot.position if is_new else offsets[name]["since"]

            later_rows = sum(snapshot.tables[each].estimate for each in names[index + 1 :])
            last = Copied.END if is_new and name == names[-1] else Copied.LAST
            offset = {**offsets[name], "since": since[name]}
            yield from _copy(context, name, snapshot.tables[name], offset, later_rows, last)
    finally:
        context.total = None  # changes have no end
        context.done = 0
    return since


def _needs_truncate(offset: Mapping[str, Any], key: Sequence[str]) -> bool:
    """Whether the copy may have rows that neither the rest of the snapshot nor a later change makes right."""
    if "since" not in offset:
        return RECOPY in offset
    return "empty" not in offset and (not key or offset.get("key", list(key)) != list(key))


def _recopy(offset: Mapping[str, Any]) -> dict[str, Any]:
    return {RECOPY: True} if RECOPY in offset else {}


def _copy(
    context: Context, name: str, table: TableReader, offset: Mapping[str, Any], later: int, last: Copied
) -> Iterator[Batch]:
    """Yield the rows of a table that earlier attempts have not read. The tables after it have about `later` rows.

    Each attempt sees the table at another time, so a row whose key crosses the mark is read twice or never, and rows
    before the mark grow stale. All of those have changed since the first attempt, from where the log is then read.
    """
    form, partition = table.format, SNAPSHOT + name
    # With other columns, the rows before the mark would lack what ALTER TABLE has given them.
    shape = zlib.crc32(msgspec.json.encode([table.order, {each: schema for each, (schema, _) in form.columns.items()}]))
    state = {"since": offset["since"], "key": list(form.key), "shape": shape, **_recopy(offset)}
    after = offset.get("after") if offset.get("shape") == shape else None
    count = offset.get("rows", 0) if after else 0
    context.done -= offset.get("rows", 0) - count
    if after:
        log.info("Resuming the snapshot of %s after %d rows", name, count)
    else:
        log.info("Taking a snapshot of %s", name)
        yield from commit(context, partition, state)
    may_mark = not hidden_key(context, form)  # a mark would put the key's values into the offsets
    attempt = zlib.crc32(msgspec.json.encode(offset["since"]))
    with closing(table.read(after)) as batches:
        for rows, following in pairwise(chain(batches, [[]])):
            batch: Batch = [
                form.record(dict(zip(form.columns, row, strict=False)), "create", partition) for row in rows
            ]
            for number, record in enumerate(() if form.key else batch, count):
                _note(record, {POSITION: f"{attempt}/{number}"})
            if not count:
                _note(batch[0], {FIRST: "true"})
            _marked(batch, Copied.MORE if following else last)
            count += len(rows)
            context.done += len(rows)
            context.total = context.done + max(table.estimate - count, 0) + later
            if may_mark and (mark := table.mark(rows[-1])):
                batch.append(Checkpoint(partition, {**state, "after": mark, "rows": count}))
            yield batch
    yield [Checkpoint(partition, {"since": offset["since"], "done": True})]


def _marked(batch: Batch, last: Copied) -> Batch:
    """Tell windows and queries that records are of a snapshot, and what follows the last of them."""
    records = [each for each in batch if isinstance(each, Record)]
    for record in records:
        mark = last if record is records[-1] else Copied.MORE
        _note(record, {captured.SNAPSHOT: mark.value})
    return batch


def change_records(
    table: RowFormat,
    old: Row | None,
    new: Row | None,
    offset: Any,
    timestamp: int,
    position: str,
    notes: Mapping[str, str],
) -> Batch:
    """The records of an insert (no old row), delete (no new row), truncate (neither) or update.

    An update that changes the key, or is of a table without one, is a delete and a create. `position` names the
    change in every run, and `notes` are further extensions.
    """
    records: Batch
    if new is None:
        records = [table.record(old or {}, "delete" if old else "truncate", STREAM, offset)]
    elif old is None:
        records = [table.record(new, "create", STREAM, offset)]
    elif table.key and all(old[name] == new[name] for name in table.key):
        records = [table.record(new, "update", STREAM, offset)]
    else:
        records = [table.record(old, "delete", STREAM), table.record(new, "create", STREAM, offset)]
    if old and table.key and len(old) == len(table.columns) and isinstance(records[0], Record):
        logged = records[0] = Logged(*msgspec.structs.astuple(records[0]))
        if logged.operation == "update":
            logged.before = partial(table.record, old)
    for record in records:
        if isinstance(record, Record):
            record.timestamp = timestamp
        if (old or new) and (notes or not table.key):
            _note(record, notes if table.key else {**notes, POSITION: position})
    return records


def _note(record: object, notes: Mapping[str, str]) -> None:
    if isinstance(record, Record):
        record.extensions = {**(record.extensions or {}), **notes}
