"""The offsets that a sink has written, stored in the target database in the same transaction as the rows."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Callable, Sequence

import msgspec
import sqlalchemy as sa

from openmessaging.connectors.interface import ConnectException, Context, RetriableException
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.formats.stored import SINK_PROGRESS
from openmessaging.records.record import Record
from openmessaging.system.logs import get_logger

log = get_logger(__name__)

MOST_RANGES = 500
TABLE = sa.Table(
    "oms_connect_offsets",
    sa.MetaData(),
    sa.Column("id", sa.String(64), primary_key=True),
    sa.Column("pipeline", sa.Text),
    sa.Column("target", sa.Text),
    sa.Column("ranges", sa.Text),
)
HOW_TO_CREATE = (
    "The sink needs a table for its offsets, with the rights SELECT, INSERT, UPDATE and DELETE. "
    f"Have the database's owner run: {' '.join(str(sa.schema.CreateTable(TABLE)).split())}"
)


class Range(msgspec.Struct, array_like=True):
    """Consecutive offsets, and the times between which their messages were sent.

    The times tell a redelivery from a new queue of the same name, whose offsets start again.
    """

    first: int
    last: int
    oldest: int
    newest: int

    def extend(self, other: Range) -> None:
        """Include a later range."""
        self.last, self.oldest, self.newest = other.last, min(self.oldest, other.oldest), max(self.newest, other.newest)

    def covers(self, record: Record) -> bool:
        """Whether a record was written or, for a truncate, whether it would delete rows that came after it."""
        if record.operation == "truncate":
            return bool(record.offset < self.last and record.born <= self.newest)
        return bool(self.first <= record.offset <= self.last and self.oldest <= record.born <= self.newest)


def remember(ranges: list[Range], record: Record) -> None:
    """Add a record to the ranges. A highest offset alone would hide refused, delayed and overtaken messages."""
    new = Range(record.offset, record.offset, record.born, record.born)
    if ranges and 0 <= new.first - ranges[-1].last <= 1:
        ranges[-1].extend(new)
        return
    ranges.append(new)
    if len(ranges) > MOST_RANGES:
        oldest = ranges.pop(0)
        if oldest.last < ranges[0].first:
            oldest.extend(ranges[0])
            ranges[0] = oldest


def forget(connection: sa.Connection, target: str, schema: str | None, table: str) -> None:
    """Delete the offsets of a table that was dropped, but none of a task that has just created it again."""
    if sa.inspect(connection).has_table(TABLE.name):
        stale = connection.execute(TABLE.select().where(TABLE.c.target == target)).all()
        if not sa.inspect(connection).has_table(table, schema):
            for row in stale:
                connection.execute(TABLE.delete().where(TABLE.c.id == row.id, TABLE.c.ranges == row.ranges))


def are_kept(connection: sa.Connection, context: Context, target: str) -> bool:
    """Whether a pipeline has stored any offsets for a table."""
    stored = sa.select(TABLE.c.id).where(TABLE.c.pipeline == context.pipeline, TABLE.c.target == target)
    return connection.scalar(stored.limit(1)) is not None


def owner(connection: sa.Connection, context: Context, target: str) -> tuple[str, ...] | None:
    """The owner that `keep_owner` has stored for a table."""
    stored = read(connection, row_id(context, target))
    return tuple(msgspec.json.decode(stored)) if stored else None


def read(connection: sa.Connection, name: str) -> str | None:
    """Return the text that is stored under a `row_id`, or None if there is none or it may not be read."""
    try:
        if not sa.inspect(connection).has_table(TABLE.name):
            return None
        stored: str | None = connection.scalar(sa.select(TABLE.c.ranges).where(TABLE.c.id == name))
    except sa.exc.DBAPIError as failure:
        if failure.connection_invalidated:
            raise
        connection.rollback()  # a sink that needs no offsets needs no right to read them
        return None

    _check_format(stored)
    return stored


def write(connection: sa.Connection, name: str, text: str) -> None:
    """Commit a text under a `row_id`."""
    TABLE.create(connection, checkfirst=True)
    if not connection.execute(TABLE.update().where(TABLE.c.id == name).values(ranges=text)).rowcount:
        connection.execute(TABLE.insert().values(id=name, ranges=text))
    connection.commit()


def keep_owner(connection: sa.Connection, context: Context, target: str, origin: tuple[str, ...]) -> None:
    """Commit which source table a table belongs to, after a second one has claimed it."""
    TABLE.create(connection, checkfirst=True)
    row = {"id": row_id(context, target), "target": target, "ranges": msgspec.json.encode(origin).decode()}
    connection.execute(TABLE.insert().values(row))
    connection.commit()


def row_id(context: Context, target: str, *subject: object) -> str:
    """Return the id of a row in which a sink stores something about a table."""
    return hashlib.sha256(msgspec.json.encode((context.pipeline, context.sink, target, *subject))).hexdigest()


def claim(
    connection: sa.Connection,
    context: Context,
    target: str,
    records: Sequence[Record],
    is_idempotent: Callable[[Record], bool],
) -> list[Record]:
    """Store the offsets of the records that must not be written twice, and return those that have to be skipped."""
    partitions = defaultdict(list)
    for record in records:
        if isinstance(record.offset, int) and (record.operation == "truncate" or not is_idempotent(record)):
            partitions[record.queue or "", record.partition].append(record)
    repeated = []
    for partition, members in sorted(partitions.items()):
        name = row_id(context, target, partition)
        # The lock makes a task wait for its predecessor, if that is still writing.
        stored = connection.scalar(sa.select(TABLE.c.ranges).where(TABLE.c.id == name).with_for_update())
        _check_format(stored)
        ranges = msgspec.json.decode(stored or "[]", type=list[Range])
        lowest = min(record.offset for record in members)
        written = [msgspec.structs.replace(each) for each in ranges if each.last >= lowest]
        for record in members:
            if any(each.covers(record) for each in written):
                repeated.append(record)
            elif record.operation != "truncate":
                remember(ranges, record)
        text = msgspec.json.encode(ranges).decode()
        if stored:
            connection.execute(TABLE.update().where(TABLE.c.id == name).values(ranges=text))
            continue
        try:
            connection.execute(TABLE.insert().values(id=name, pipeline=context.pipeline, target=target, ranges=text))
        except sa.exc.IntegrityError:
            raise RetriableException(f"Another task is writing the same partition to {target}") from None
    if repeated:
        log.warning(
            "Skipped %d records that were written to %s before. To write such records again, delete the rows of the "
            "pipeline %s from %s before you reset the sink's offsets",
            len(repeated),
            target,
            context.pipeline,
            TABLE.name,
        )
    return repeated


def _check_format(stored: str | None) -> None:
    """Raise ConnectException for a row of a later format. Any other error would be blamed on the records."""
    try:
        SINK_PROGRESS.check_json(stored or "", TABLE.name)
    except OMSRuntimeException as refusal:
        raise ConnectException(f"{refusal.reason}. {refusal.next_step}") from refusal
