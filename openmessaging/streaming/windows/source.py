"""A queue that a job reads, with its rows that are in open windows."""

from __future__ import annotations

import logging
import zlib
from collections.abc import Collection, Iterator, Sequence
from copy import copy
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from openmessaging.connectors.captured import Copied, table_of
from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.formats.window_checkpoint import AppliedChanges, Final, PartitionState
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming import chunks
from openmessaging.streaming.capture.changes import CREATE, change_of
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.rows import OFFSET, PARTITION, TIME
from openmessaging.streaming.windows import snapshots
from openmessaging.streaming.windows.captured.changes import Changes, may_go_on
from openmessaging.streaming.windows.captured.moves import Moves
from openmessaging.streaming.windows.captured.reading import Reading
from openmessaging.streaming.windows.captured.store import Admitted
from openmessaging.streaming.windows.event_time import Activity, EventTime
from openmessaging.streaming.windows.outgoing import sizes_of
from openmessaging.streaming.windows.parsing import Parser
from openmessaging.streaming.windows.shapes import EVENT_TIME, NEVER, or_never
from openmessaging.streaming.windows.units import DAY

logger = logging.getLogger("openmessaging.app")
_CHUNK_BYTES = 2 << 20
"""The size that a chunk aims at. All of it may be late, and then has to fit in one transaction."""
_ROUND_MESSAGES = 40_000
"""The most messages in one chunk from each partition together, unless a chunk would be below `_SMALL_CHUNK`."""
_SMALL_CHUNK = 2_000
_UNTIL_START_PASSES = 1 << 62
_MISSED = "the time of its row is in a window that has closed"


class Partition:
    """A partition's progress."""

    def __init__(self, number: int, state: PartitionState) -> None:
        self.number = number
        self.start, self.position, self.open = state.start, state.position, state.open
        self.last_stored_ms, self.read_to = state.last_stored_ms, state.read_to
        self.activity = Activity(copy(state.clock))
        self.heard_ms = state.heard_ms
        """The checkpoint's `heard_ms`; None once this process has had a message."""
        offsets = accumulate(msgspec.json.decode(zlib.decompress(state.left_out))) if state.left_out else ()
        self.left_out: dict[int, int] = dict.fromkeys(offsets, _UNTIL_START_PASSES)
        """The event times of the messages that a refill must skip, by offset."""
        self.end = 0
        """The end offset when the queue was last described."""
        self.count = chunks.FIRST_MESSAGES
        """The size of the next read."""
        self.last_properties: dict[str, Any] = {}
        """Those of the last message that was read."""
        self.head: Chunk | None = None
        """Its next message, if another partition has had to know that."""
        self.previous_time = NEVER
        """Its event time before the last chunk."""
        self._backlog_end = 0

    def note_backlog(self, now: int) -> None:
        """Remember since when the unread messages have been waiting."""
        if self.activity.backlog_since is None and self.position < self.end:
            self.activity.backlog_since = now
            self._backlog_end = self.end

    def move_past(self, chunk: Chunk, after: int) -> None:
        """Move the position to `after`, the offset that follows a chunk."""
        self.position = after
        self.last_stored_ms = chunk.times[-1]
        self.last_properties = chunk.records[-1].properties or {}
        self.head = self.read_to = None
        if after >= self._backlog_end:
            self.activity.backlog_since = None

    def state(self, to_wall: int) -> PartitionState:
        """A copy for a checkpoint. `to_wall`: the wall time minus the monotonic time."""
        steps = [after - before for before, after in pairwise([0, *sorted(self.left_out)])]
        left_out = zlib.compress(msgspec.json.encode(steps)) if steps else b""
        clock, heard_at = copy(self.activity.clock), self.activity.heard_at
        heard_ms = self.heard_ms if heard_at is None else heard_at + to_wall
        return PartitionState(
            self.start, self.position, clock, self.open, left_out, self.last_stored_ms, self.read_to, heard_ms
        )


class Taken(msgspec.Struct):
    """What became of a chunk's messages."""

    earliest: int | None
    """The earliest event time of those that are in windows now."""
    late: list[int]
    """The offsets of the late ones."""
    invalid: dict[int, str]
    """The reason for each invalid one, by offset."""
    missed: dict[int, str] = {}
    """The reason for each captured change that closed windows lack. These are no sign of a fault."""


class _Step(NamedTuple):
    """What a chunk's messages are judged by, and the outcome so far."""

    partition: Partition
    time: EventTime
    final: Final
    horizon: int | None
    wall_ms: int
    taken: Taken


class Source:
    """One queue of a job. `restart`: the advice for when the checkpoint cannot be used any more."""

    def __init__(
        self,
        mq: AccessPoint,
        queue: str,
        parser: Parser,
        states: Sequence[PartitionState],
        restart: str,
        reading: Reading,
    ) -> None:
        self._driver, self._restart = mq.get_driver(), restart
        self._jumps = self._driver.traits.offsets == "sparse"
        self._is_described = False
        self.queue, self.parser = queue, parser
        self.partitions = [Partition(number, state) for number, state in enumerate(states)]
        self.unfit: list[tuple[Chunk, dict[int, str]]] = []
        """The messages that a refill has found invalid, because a changed query uses other fields, with the reasons."""
        self._searched: dict[int, int] = {}
        parser.unread = self._unread
        self._moves = Moves()
        self._readers: dict[int, Reader] = {}
        self._tables: list[Any] = []
        self._bytes = 0
        self._reading, self._applies = reading, not reading.wants_changes
        self._applied = [each.changes for each in states if each.changes]
        self._is_captured = bool(self._applied)
        self.changes: Changes | None = None
        """Set from the first captured change on, if the job applies them."""
        if self._applied and not self._applies:
            text = f"the open windows have the rows of {queue}, and no longer its changes"
            raise bad_argument(text, next_step=restart, field="changes")

    @property
    def bytes(self) -> int:
        """The size of its rows."""
        return self._bytes + (self.changes.versions.size if self.changes else 0)

    def describe(self) -> None:
        """Find new partitions and the end of each.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if unread messages are gone.
        """
        info = self._driver.describe_queue(self.queue)
        offsets, may_lose = info.offsets, not self._is_described and info.config.get("retention") != "consumed"
        self._is_described, held_back = True, dict(info.held_back)
        if len(offsets) < len(self.partitions):
            raise self._replaced("it has fewer partitions than before")
        for number, (first, end) in enumerate(offsets):
            if number == len(self.partitions):
                self.partitions.append(Partition(number, PartitionState(first, first)))
            partition = self.partitions[number]
            partition.end, partition.activity.is_held_back = end, number in held_back
            if partition.position > end:
                raise self._replaced(f"partition {number} ends before {partition.position}")
            self._check_is_kept(partition, first)
            if may_lose and partition.last_stored_ms and first > max(partition.position, partition.read_to or 0):
                text = "%s, partition %d: any messages at offsets %d to %d were deleted while the job was stopped"
                logger.warning(text, self.queue, number, partition.position, first - 1)
            if partition.position < end:
                self._check_is_same(partition)

    def read(self, partition: Partition) -> tuple[Chunk, int] | None:
        """The next chunk of a partition and the offset after it; None at its end. Moves nothing, in any thread."""
        driver, number, position = self._driver, partition.number, partition.position
        found = chunks.read_next(driver, self.queue, number, position, max(partition.count, 2), may_shrink=True)
        if found and (first := found[0].offsets[0]) > position and not driver.read_before(self.queue, number, first):
            self._check_is_kept(partition, driver.describe_queue(self.queue).offsets[number][0])
        if found:
            self._check_history(partition, found[1])
            if (last := len(found[0].records) - 1) and may_go_on(found[0].records[last]):
                return found[0].only(range(last)), found[0].offsets[last - 1] + 1
        return found

    def in_order(self, chunk: Chunk, after: int) -> tuple[Chunk, int]:
        """What to `take` for a `read`: all, its first part, or the earlier changes of a table in another partition."""
        self._look_for_changes(chunk)
        if not (self._is_captured and self._applies):
            return chunk, after
        heads = [head for each in self.partitions if each.number != chunk.partition and (head := self._head(each))]
        match self._moves.first_too_early(chunk, heads, len(self.partitions)):
            case (0, other) if earlier := self.read(self.partitions[other]):
                return self.in_order(*earlier)
            case (at, _) if at:
                return chunk.only(range(at)), chunk.offsets[at - 1] + 1
        return chunk, after

    def take(self, chunk: Chunk, after: int, time: EventTime, final: Final, horizon: int | None, wall_ms: int) -> Taken:
        """Add the rows of a chunk that are neither late nor invalid, and apply its captured changes.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the job would mix tables.
        """
        partition, taken = self.partitions[chunk.partition], Taken(None, [], {})
        step = _Step(partition, time, final, horizon, wall_ms, taken)
        partition.previous_time = partition.activity.time
        if self._is_captured:
            self.apply_earlier(final)
            for mark, run in snapshots.runs(chunk):
                self._take_changes(step, run, mark)
            if len(self.partitions) > 1:
                self._moves.note(chunk)
        else:
            self._add(step, chunk)
        if not partition.open:
            partition.start, partition.left_out = self._needed_from(partition, after), {}
        partition.move_past(chunk, after)

        share = max(_ROUND_MESSAGES // len(self.partitions), _SMALL_CHUNK)
        partition.count = min(chunks.next_count(partition.count, chunk, _CHUNK_BYTES), share)
        return taken

    def states(self, to_wall: int) -> list[PartitionState]:
        """The `state` of each partition."""
        changes = self.changes
        return [
            replace(each.state(to_wall), changes=changes and changes.state(each.number)) for each in self.partitions
        ]

    def apply_earlier(self, final: Final) -> None:
        """Begin to apply captured changes, also those that an earlier release or query has taken for rows."""
        if self.changes or not (self._is_captured and self._applies):
            return

        changes = Changes(self._reading, self.parser, self._joined, self._fetch)
        rows = self.rows()
        time = or_never(final.time)
        for partition in self.partitions:
            own = rows.filter(pc.equal(rows[PARTITION], partition.number))
            for chunk in self._read_again(partition):
                parsed = own.filter(pc.is_in(own[OFFSET], pa.array(chunk.offsets, pa.int64())))
                changes.take(chunk, partial(_admitted_before, parsed, time), time)

        self._count(changes)
        self._restore([changes.state(each.number) for each in self.partitions])

    def refill(self, horizon: int | None) -> None:
        """Read again the messages that may be in open windows.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if some are gone.
        """
        for partition in self.partitions:
            self._check_is_same(partition)
        if self._applied:
            self._restore(self._applied)
            return
        for partition in self.partitions:
            for chunk in self._read_again(partition):
                self._look_for_changes(chunk)
                partition.left_out |= dict.fromkeys(self.parser.were_invalid(chunk), _UNTIL_START_PASSES)
                places = [at for at, offset in enumerate(chunk.offsets) if offset not in partition.left_out]
                table = self._parse_again(chunk.only(places))
                if horizon is not None:
                    table = table.filter(pc.greater_equal(table[EVENT_TIME], horizon))
                self._append(table)

    def check_is_whole(self, table: Any) -> None:
        """Raise OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if a refill has found fewer rows than the checkpoint
        has counted.
        """
        found = _spans(table)
        for partition in self.partitions:
            if (count := found.get(partition.number, (0, 0))[1]) < partition.open:
                text = f"{self.queue}, partition {partition.number}: of {partition.open:,} messages in open windows"
                raise self._gone(f"{text}, {partition.open - count:,} are gone or do not fit the schema any more")

    def rows(self) -> Any:
        """Its rows as one table."""
        table = self._joined()
        if self.changes and (held := self.changes.versions.held(table)) is not table:
            self._tables, self._bytes, table = [held], held.nbytes, held
        return table

    def keep(self, table: Any, horizon: int | None) -> None:
        """Replace its rows by those that are still in open windows."""
        if self.changes:
            self.changes.keep(table)
        self._tables, self._bytes, found = [table], table.nbytes, _spans(table)
        for partition in self.partitions:
            partition.start, partition.open = found.get(partition.number, (partition.position, 0))
            partition.start = self._needed_from(partition, partition.start)
            partition.left_out = {
                offset: time
                for offset, time in partition.left_out.items()
                if offset > partition.start and (horizon is None or time >= horizon)
            }

    def _add(
        self, step: _Step, chunk: Chunk, *, moves: bool = True, marks: tuple[list[int], list[int]] | None = None
    ) -> Any:
        """Add and return the rows that are neither late nor invalid.

        `moves`: whether they move the partition's time. `marks` gets the valid offsets, and the watermark before each.
        """
        partition, time, final, horizon, wall_ms, taken = step
        if not chunk.records:
            return self.parser.schema.empty_table()
        table, invalid = self.parser.parse(chunk)
        stored = pc.fill_null(table[TIME].cast(pa.int64()), wall_ms)
        is_wild = pc.greater(pc.subtract(table[EVENT_TIME], pc.min_element_wise(stored, wall_ms)), DAY)
        if pc.any(is_wild).as_py():  # its window would hold back retention for years
            wild = table[OFFSET].filter(is_wild).to_pylist()
            invalid |= dict.fromkeys(wild, "its time is more than a day in the future")
            table, stored = table.filter(pc.invert(is_wild)), stored.filter(pc.invert(is_wild))
        if marks:
            marks[0].extend(table[OFFSET].to_pylist())
        if not moves and len(table):
            snapshots.note_row(partition.activity.clock, pc.max(pc.min_element_wise(table[EVENT_TIME], stored)).as_py())
        limits = stored.to_pylist() if moves else [NEVER] * len(table)  # no row moves the time beyond its store time
        places = time.admit(partition.activity, table, limits, final, self._joined, marks[1] if marks else None)
        late = table[OFFSET].take(pa.array(places, pa.int64())).to_pylist()
        if late:
            pairs = zip(late, table[EVENT_TIME].take(places).to_pylist(), strict=True)
            partition.left_out |= {offset: each for offset, each in pairs if horizon is None or each >= horizon}
            table = table.filter(pc.invert(pc.is_in(table[OFFSET], pa.array(late, pa.int64()))))
        if len(table):
            if not partition.open:
                partition.start = self._needed_from(partition, table[OFFSET][0].as_py())
            partition.open += len(table)
            self._append(table)
            earliest = pc.min(table[EVENT_TIME]).as_py()
            taken.earliest = earliest if taken.earliest is None else min(taken.earliest, earliest)
        taken.late += late
        taken.invalid |= invalid
        partition.left_out |= dict.fromkeys(invalid, _UNTIL_START_PASSES)  # other columns might take them
        return table

    def _admit(self, step: _Step, rows: Chunk, *, moves: bool) -> Admitted:
        offsets: list[int] = []
        watermarks: list[int] = []
        table = self._add(step, rows, moves=moves, marks=(offsets, watermarks))
        watermarks.append(step.time.watermark_of(step.partition.activity.clock, step.final))
        return Admitted(table, offsets, watermarks)

    def _take_changes(self, step: _Step, run: Chunk, mark: str | None) -> None:
        if self.changes is None:
            self._add(step, run, moves=mark is None)
        else:
            self._apply(self.changes, step, run, moves=mark is None)

        self._note_snapshot(step, run, mark)
        _excuse_old_rows(step.taken, run, is_snapshot=bool(mark))

    def _apply(self, changes: Changes, step: _Step, run: Chunk, *, moves: bool) -> None:
        missed = changes.take(run, partial(self._admit, step, moves=moves), or_never(step.final.time))
        step.taken.missed |= missed.reasons
        step.time.partly_late += missed.partly

        self._count(changes)
        if sum(map(len, self._tables)) > 2 * len(changes.versions):
            self.rows()  # frees the versions that were replaced

    def _note_snapshot(self, step: _Step, run: Chunk, mark: str | None) -> None:
        clock = step.partition.activity.clock
        if mark == Copied.END:
            rows = self._joined()
            times = rows[EVENT_TIME].filter(pc.equal(rows[PARTITION], run.partition)).combine_chunks()
            if len(times) > 1:
                step.time.doubt_last_row(clock, pc.min(times.take(pc.top_k_unstable(times, 2))).as_py())
        snapshots.note_mark(clock, mark)
        if mark != Copied.MORE:
            self._end_copies(run)

    def _end_copies(self, run: Chunk) -> None:
        """Stop waiting in the partitions that a table has left during its snapshot."""
        if copying := [each for each in self.partitions if each.activity.clock.is_copying]:
            stored = {table_of(each.properties): time or 0 for each, time in zip(run.records, run.times, strict=True)}
            for each in copying:
                if stored.get(table_of(each.last_properties), NEVER) >= (each.last_stored_ms or 0):
                    each.activity.clock.is_copying = False

    def _needed_from(self, partition: Partition, first_row: int) -> int:
        return min(first_row, self.changes.needed_from(partition.number)) if self.changes else first_row

    def _head(self, partition: Partition) -> Chunk | None:
        if partition.head is None and max(partition.position, partition.read_to or 0) < partition.end:
            found = chunks.read_next(self._driver, self.queue, partition.number, partition.position, 1, may_shrink=True)
            partition.head = found[0] if found else None
        return partition.head

    def _look_for_changes(self, chunk: Chunk) -> None:
        self._is_captured = self._is_captured or any(change_of(each) for each in chunk.records if each.properties)

    def _count(self, changes: Changes) -> None:
        for partition in self.partitions:
            partition.open, partition.left_out = changes.versions.count(partition.number), {}

    def _restore(self, states: Sequence[AppliedChanges]) -> None:
        """Read again the messages that are rows. No change is judged anew, so they are the same as before."""
        self.changes = changes = Changes(self._reading, self.parser, self._joined, self._fetch)
        self._tables, self._bytes = [], 0
        for partition, state in zip(self.partitions, states, strict=True):
            wanted = changes.recall(number := partition.number, state)
            for chunk in self._read_again(partition):
                self._append(changes.restore(chunk, wanted, state, self._parse_again))
            recent = partition.position if state.recent is None else state.recent
            for chunk in chunks.read(self._driver, self.queue, number, recent, partition.position, may_shrink=True):
                changes.restore_positions(chunk)

    def _parse_again(self, chunk: Chunk) -> Any:
        if not chunk.records:
            return self.parser.schema.empty_table()

        table, unfit = self.parser.parse_again(chunk)
        odd = chunk.only([at for at, offset in enumerate(chunk.offsets) if offset in unfit])
        # They are put aside in one transaction. If they are too many for that, `check_is_whole` misses them.
        if unfit and sum(sum(sizes_of(each.records)) for each, _ in (*self.unfit, (odd, unfit))) <= _CHUNK_BYTES:
            partition = self.partitions[chunk.partition]
            partition.left_out |= dict.fromkeys(unfit, _UNTIL_START_PASSES)
            partition.open -= len(unfit)
            self.unfit.append((odd, unfit))
        return table

    def _unread(self) -> Iterator[Chunk]:
        for partition, (_, end) in zip(self.partitions, self._driver.describe_queue(self.queue).offsets, strict=False):
            start = max(partition.position, self._searched.get(partition.number, 0))
            for chunk in chunks.read(self._driver, self.queue, partition.number, start, end, may_shrink=True):
                self._searched[partition.number] = chunk.offsets[-1] + 1
                yield chunk

    def _read_again(self, partition: Partition) -> Iterator[Chunk]:
        number, start = partition.number, partition.start
        try:
            yield from chunks.read(self._driver, self.queue, number, start, partition.position)
        except OMSRuntimeException as failure:
            may_be_deleted = failure.code == Code.STORAGE_SERVICE_ERROR
            if may_be_deleted and (first := self._driver.describe_queue(self.queue).offsets[number][0]) > start:
                raise self._deleted(number, start, first) from None  # with the advice that fits a job
            raise

    def _fetch(self, partition: int, offsets: Collection[int]) -> Iterator[Chunk]:
        """Read the messages at some offsets again.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if one is gone.
        """
        unread = set(offsets)
        for chunk in chunks.read(self._driver, self.queue, partition, min(unread), max(unread) + 1, may_shrink=True):
            wanted = chunk.only([at for at, offset in enumerate(chunk.offsets) if offset in unread])
            unread.difference_update(wanted.offsets)
            if wanted.records:
                yield wanted

        if unread:
            raise self._deleted(partition, min(unread), max(unread) + 1)

    def _joined(self) -> Any:
        """As `rows`, but it may still have versions that no window sees."""
        self._tables = [self.parser.widened(each) for each in self._tables]
        return pa.concat_tables(self._tables) if self._tables else self.parser.schema.empty_table()

    def _append(self, table: Any) -> None:
        """Add rows. Small tables are merged, because Arrow needs kilobytes for each."""
        self._bytes += table.nbytes
        tables = self._tables
        while tables and len(tables[-1]) <= min(2 * len(table), 2_000) and tables[-1].schema == table.schema:
            table = pa.concat_tables([tables.pop(), table]).combine_chunks()
        tables.append(table)

    def _check_is_kept(self, partition: Partition, first: int) -> None:
        """Raise if unread messages may have been before the first offset that is stored."""
        read_to = partition.read_to
        if first > partition.position and (read_to is None or (first > read_to and not self._jumps)):
            raise self._deleted(partition.number, partition.position, first)

    def _check_history(self, partition: Partition, offset: int) -> None:
        reader = self._readers.setdefault(partition.number, Reader(self._driver, self.queue, partition.number))
        try:
            reader.check(offset)
        except OMSRuntimeException as failure:
            if not is_stale(failure):
                raise
            raise self._replaced(failure.reason.removeprefix(f"{self.queue}, ")) from None

    def _check_is_same(self, partition: Partition) -> None:
        """Compare the last message with the checkpoint, which works after a restart and on other systems too."""
        if partition.last_stored_ms is None:
            return
        last = partition.position - 1
        for chunk in chunks.read(self._driver, self.queue, partition.number, last, last + 1, may_shrink=True):
            if chunk.times != [partition.last_stored_ms]:
                raise self._replaced(f"partition {partition.number} has other messages now")
            partition.last_properties = chunk.records[0].properties or {}

    def _deleted(self, partition: int, start: int, first: int) -> OMSRuntimeException:
        text = f"{self.queue}, partition {partition}: offsets {start} to {first - 1} are needed, but deleted already"
        return self._gone(text)

    def _replaced(self, sign: str) -> OMSRuntimeException:
        step = f"If the store was restored, wait: the job goes on from its restored checkpoint. {self._restart}"
        return error(Code.STORAGE_SERVICE_ERROR, f"{self.queue} was recreated or restored: {sign}", next_step=step)

    def _gone(self, text: str) -> OMSRuntimeException:
        return error(Code.STORAGE_SERVICE_ERROR, text, next_step=self._restart)


def _admitted_before(rows: Any, watermark: int, _batch: Chunk) -> Admitted:
    """Stand in for `Source._admit` where an earlier process has judged the messages."""
    return Admitted(rows, [], [watermark])


def _excuse_old_rows(taken: Taken, run: Chunk, *, is_snapshot: bool) -> None:
    """Count the late changes to old rows as missed. Only a new row that is late is the sign of a fault."""
    late = set(taken.late)
    for offset, record in zip(run.offsets, run.records, strict=True):
        change = change_of(record) if offset in late else None
        if change and (is_snapshot or change.is_polled or change.operation != CREATE):
            taken.missed[offset] = _MISSED
    taken.late = [each for each in taken.late if each not in taken.missed]


def _spans(table: Any) -> dict[int, tuple[int, int]]:
    """The first offset and the number of rows, by partition."""
    found = table.group_by(PARTITION, use_threads=False).aggregate([(OFFSET, "min"), (OFFSET, "count")])
    return {row[PARTITION]: (row[f"{OFFSET}_min"], row[f"{OFFSET}_count"]) for row in found.to_pylist()}
