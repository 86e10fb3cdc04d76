"""A job's state in memory, and the step that reads messages, closes windows and commits their results."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Executor
from copy import copy
from typing import Any

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.formats.window_checkpoint import HEARTBEAT, Checkpoint, Final
from openmessaging.model.message import Record
from openmessaging.runtime import clock
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming.capture.changes import change_of
from openmessaging.streaming.capture.waiting import CopyPending
from openmessaging.streaming.chunks import FIRST_MESSAGES, Chunk
from openmessaging.streaming.rows import listed
from openmessaging.streaming.windows import inference, snapshots
from openmessaging.streaming.windows.copies import SourceCopies
from openmessaging.streaming.windows.definition import Definition
from openmessaging.streaming.windows.event_time import EventTime
from openmessaging.streaming.windows.lookups import Lookups
from openmessaging.streaming.windows.outgoing import Outgoing, in_commits, sizes_of
from openmessaging.streaming.windows.parsing import GIVE_SCHEMA
from openmessaging.streaming.windows.shapes import NEVER, Closed, Cuts, Open, or_never, shape_of
from openmessaging.streaming.windows.source import Partition, Source, Taken
from openmessaging.streaming.windows.streaks import Streaks
from openmessaging.streaming.windows.work import Results, Work
from openmessaging.streaming.windows.writer import Writer

logger = logging.getLogger("openmessaging.app")
_READING = 0.25
"""Seconds that a step may read for, however quick the last closing was."""
_STEP_BYTES = 4 << 20
"""The size of the rows that a step may add, however few are open."""
_DESCRIBE_EVERY = 10_000
"""Milliseconds between looks for new partitions, on systems where that is slow."""
_PLENTY_BYTES = 128 << 20
"""The size of the rows in memory above which partitions that are ahead also wait for a silent one."""
_ASIDE_BYTES = 1 << 20
_WARN_EVERY = 60_000
_WAIT_FOR_CAPTURE = ". Silence has closed a window: if the capture was down or behind, write idle=None to wait for it"


class Processor:
    """A job's state, rebuilt from a checkpoint and the queues. After any exception it must be made anew.

    Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if messages that the checkpoint needs are gone.
    """

    def __init__(
        self,
        mq: AccessPoint,
        definition: Definition,
        checkpoint: Checkpoint,
        sources: Sequence[Source],
        work: Work,
        lookups: Lookups,
        writer: Writer,
        readers: Executor,
        now: int,
    ) -> None:
        self._mq, self._definition, self._sources = mq, definition, sources
        self._work, self._lookups, self._writer, self._readers = work, lookups, writer, readers
        self._base = checkpoint
        self._shape = shape_of(checkpoint.layout)
        self._time = EventTime(self._shape, definition.grace, definition.idle)
        self._counts = copy(checkpoint.counts)
        self._watermark, self._horizon = checkpoint.watermark, checkpoint.horizon
        self._final = checkpoint.final or Final(checkpoint.watermark, (), checkpoint.watermark)
        self._unfinished = checkpoint.closing
        self._due: int | None = None
        """The lowest watermark at which a window may close."""
        self._target: int | None = None
        """The watermark that the last step has reached only in part."""
        self._aside: dict[str, Outgoing] = {}
        self._closing_took = 0.0
        self._lookup_bytes = 0
        self._described_at: int | None = None
        self._committed_at: int | None = None
        self._warned_at: dict[str, int] = {}
        self._now, self._to_wall = now, _wall_ms() - now
        self._time.recall([(now - checkpoint.silence, time) for _, time in checkpoint.leads[-1:]])
        self.streaks = Streaks(definition, checkpoint.streaks, self._to_wall)
        self.input_problem = self.streaks.problem(now)
        """Why no message counts, as of the last step."""
        self._has_counted_pause = False
        self._copies = [SourceCopies(mq, definition, each) for each in sources]
        for copies in self._copies:
            copies.check_start(now / 1000)
        self.pending: CopyPending | None = None
        """The copy that the windows which are due wait for."""
        self._refill()

    def step(self, now: int, *, counts_pause: bool) -> bool:
        """Read messages, close the windows that are due, and return whether more is waiting.

        Args:
            now: the monotonic time in ms.
            counts_pause: whether the time before this process started counts as silence.
        """
        self._now, self._to_wall = now, _wall_ms() - now
        if counts_pause and not self._has_counted_pause:
            self._count_pause()
        if self._unfinished is not None:
            if self._try_close(self._unfinished, self._base.sent) is None:
                self._commit_if_due(now)
            return self.pending is None
        for source in self._sources:
            source.apply_earlier(self._final)
        target, self._target, has_more = self._target, None, True
        if target is None:
            wall_ms, has_more = _wall_ms(), self._read(now)
            for copies in self._copies:
                copies.end_snapshots(now / 1000)
            self._await_tables()
            target = self._time.advance(
                [each.activity for _, each in self._partitions()], self._watermark, now, wall_ms
            )
            self._note_input(now)
        self._move_to(target)
        self._commit_if_due(now)
        return has_more if self._target is None else self.pending is None

    def silence_needed(self, now: int) -> int | None:
        """The ms after which a window may close if nothing arrives; None if none would."""
        if self._due is None or self.pending:
            return None
        return self._time.silence_needed([each.activity for _, each in self._partitions()], self._due, now)

    def checkpoint(self) -> Checkpoint:
        """A copy of the state."""
        columns = {each.queue: each.parser.inferred for each in self._sources}
        return replace(
            self._base,
            watermark=self._watermark,
            final=self._final,
            horizon=self._horizon,
            closing=self._unfinished,
            sent=(0, 0) if self._unfinished is None else self._base.sent,
            partitions={source.queue: source.states(self._to_wall) for source in self._sources},
            columns={queue: inference.to_text(each) for queue, each in columns.items() if each is not None},
            leads=[(at + self._to_wall, time) for at, time in self._time.leads()],
            silence=self._time.silence(self._now),
            counts=copy(self._counts),
            problem=None,
            streaks=self.streaks.stored(self._to_wall),
            input_problem=self.problem,
            waits_for=str(self.pending) if self.pending else None,
        )

    @property
    def problem(self) -> str | None:
        """Why the job needs attention although no step has failed."""
        if self.pending and self.pending.is_stalled:
            return f"it waits for {self.pending}, which makes no progress. {self.pending.cure}"
        return self.input_problem

    def _move_to(self, target: int | None) -> None:
        """Move the watermark towards a target, and close the windows on the way unless they wait for a copy."""
        if target is None or (self._watermark is not None and target <= self._watermark):
            self._note_pending(None)
            return
        if self._due is None or target < self._due:
            self._watermark = target
            self._note_pending(None)
            return

        try:
            for copies in self._copies:
                copies.check(self._now / 1000)
        except CopyPending as pending:
            self._note_pending(pending)  # the next steps read the rest of it
            return

        # While a target is kept, nothing is read. So the messages wait for a lookup in their queue, not in memory.
        reached = self._try_close(target, (0, 0))
        self._target = target if reached is None or reached < target else None

    def _try_close(self, target: int, sent: tuple[int, int]) -> int | None:
        """Do as `_close`, but return None if a lookup table is still being copied."""
        began = time.monotonic()
        try:
            self._lookups.check_copies(self._now / 1000)
            reached = self._close(target, sent)
        except CopyPending as pending:
            self._note_pending(pending)
            return None

        self._closing_took, self._committed_at = time.monotonic() - began, self._now
        self._note_pending(None)
        return reached

    def _note_pending(self, pending: CopyPending | None) -> None:
        before = str(self.pending), self.problem
        self.pending = pending
        if (str(pending), self.problem) == before:
            return

        self._committed_at = None  # so that the status shows it at once
        if pending and pending.is_stalled:
            logger.warning("window %s is not ready: %s", self._definition.name, self.problem)
        elif pending:
            logger.info("window %s waits for %s", self._definition.name, pending)

    def _commit_if_due(self, now: int) -> None:
        if self._aside or self._committed_at is None or now - self._committed_at >= HEARTBEAT * 1000:
            self._commit(self.checkpoint())
            self._committed_at = now

    def _partitions(self) -> Iterator[tuple[Source, Partition]]:
        return ((source, partition) for source in self._sources for partition in source.partitions)

    def _count_pause(self) -> None:
        self._has_counted_pause = True
        self._time.recall([(at - self._to_wall, time) for at, time in self._base.leads])
        for _, partition in self._partitions():
            if partition.heard_ms is not None:
                partition.activity.heard_at = partition.heard_ms - self._to_wall

    def _refill(self) -> None:
        for source in self._sources:
            source.refill(self._horizon)
        tables = [each.rows() for each in self._sources]
        rest = self._shape.still_open(tables, or_never(self._watermark))
        for source, table in zip(self._sources, rest.tables, strict=True):
            source.check_is_whole(table)
        self._keep(rest)
        for source in self._sources:
            while source.unfit:
                chunk, reasons = source.unfit.pop(0)
                self._put_aside(source, chunk, Taken(None, [], reasons), 0)
        if self._aside:
            self._commit(self.checkpoint())

    def _keep(self, rest: Open) -> None:
        self._due = rest.due
        if (final := self._final.time) is not None:
            self._horizon = self._shape.horizon(self._final, rest)
            for own in (each.activity.clock for _, each in self._partitions()):
                own.cuts = tuple(each for each in own.cuts if each[1] > final)
        for source, table in zip(self._sources, rest.tables, strict=True):
            source.keep(table, self._horizon)

    def _read(self, now: int) -> bool:
        """Read for a while, and return whether a backlog is left.

        Closing takes time for each open row and each row of a lookup. So a step may read as much again as the job
        holds, which keeps the total work linear and the memory proportional to the open windows.
        """
        until = time.monotonic() + max(_READING, 2 * self._closing_took)
        held = self._held_bytes()
        most_bytes = held + max(_STEP_BYTES, held + self._lookup_bytes)

        unread = self._maybe_unread(now)
        while wanted := self._not_ahead(unread, now):
            read = self._readers.map if len(wanted) > 1 and not self._mq.is_own else map
            for (source, partition), found in zip(
                wanted, read(lambda each: each[0].read(each[1]), wanted), strict=True
            ):
                if found is None or self._take_in_order(source, partition, found[0], found[1], now):
                    partition.activity.at_end = found is None
                    partition.read_to = partition.end if found is None else None
                    unread.remove((source, partition))
                if sum(sum(sizes_of(each.records)) for each in self._aside.values()) > _ASIDE_BYTES:
                    return True
            if time.monotonic() > until or self._held_bytes() >= most_bytes:
                return bool(unread)
        return False

    def _maybe_unread(self, now: int) -> list[tuple[Source, Partition]]:
        is_own = self._mq.is_own
        if is_own or self._described_at is None or now - self._described_at >= _DESCRIBE_EVERY:
            self._described_at = now
            for source in self._sources:
                source.describe()
        for _, partition in self._partitions():
            activity = partition.activity
            activity.heard_at = now if activity.heard_at is None else activity.heard_at
            activity.at_end = is_own and partition.position >= partition.end
            partition.note_backlog(now)
        return [each for each in self._partitions() if not each[1].activity.at_end]

    def _held_bytes(self) -> int:
        return sum(each.bytes for each in self._sources)

    def _has_plenty(self) -> bool:
        return self._held_bytes() >= _PLENTY_BYTES

    def _not_ahead(self, unread: list[tuple[Source, Partition]], now: int) -> list[tuple[Source, Partition]]:
        """Choose the partitions to read next. The rows of one that is ahead would only wait in memory."""
        if not self._has_plenty():
            # A lead of one chunk is allowed, so that partitions with the same pace are read in parallel.
            slowest = min((partition.activity.time for _, partition in unread), default=0)
            return [(source, partition) for source, partition in unread if partition.previous_time <= slowest]

        holding = [each.activity for _, each in self._partitions() if not self._time.is_idle(each.activity, now)]
        slowest = min((each.time for each in holding), default=0)
        return [each for each in unread if each[1].activity.time <= slowest]

    def _take_in_order(self, source: Source, partition: Partition, read: Chunk, after: int, now: int) -> bool:
        """As `_take`, but what has to come first may be taken instead."""
        if read.offsets[0] < partition.position:  # it was taken in the turn of another partition
            return False
        chunk, after = source.in_order(read, after)
        first = source.partitions[chunk.partition]
        if first.activity.time > partition.activity.time and self._has_plenty():
            # Otherwise the waiting partition would keep the whole past of its table in memory.
            partition.activity.clock.time = first.activity.time
        return self._take(source, first, chunk, after, now) and chunk is read

    def _take(self, source: Source, partition: Partition, chunk: Chunk, after: int, now: int) -> bool:
        """Add a chunk, and return whether it was the partition's last for now."""
        is_short = len(chunk.records) < min(partition.count, FIRST_MESSAGES)
        watermark, partly_late = self._time.watermark_of(partition.activity.clock, self._final), self._time.partly_late
        was_silent = or_never(self._final.time) > max(partition.activity.time - self._definition.grace, NEVER)
        taken = source.take(chunk, after, self._time, self._final, self._horizon, _wall_ms())
        self._counts.read += len(chunk.records)
        if taken.late or taken.invalid or taken.missed:
            self._put_aside(source, chunk, taken, now, was_silent=was_silent)
        if self._time.partly_late > partly_late and self._may_warn(source.queue, now):
            text = "window %s: %d message(s) of %s so far came too late for some of their windows. Raise grace="
            logger.warning(text, self._definition.name, self._time.partly_late, ", ".join(self._definition.queues))
        if taken.earliest is not None:
            self._expect(self._shape.first_due(taken.earliest, watermark))
        if not self._hears(source, partition, len(chunk.records), taken, now):
            return False  # only an empty read shows that it is idle
        return after >= partition.end if self._mq.is_own else is_short

    def _expect(self, due: int) -> None:
        """Note a window that has a row. The watermark may have passed it while it had none."""
        self._due = due if self._due is None else min(self._due, due)
        if due <= or_never(self._watermark):
            self._watermark = due - 1
            self._time.go_back()

    def _hears(self, source: Source, partition: Partition, count: int, taken: Taken, now: int) -> bool:
        """Note messages, and return whether they end a silence. Invalid ones have no time that could catch up."""
        place = f"{source.queue}, partition {partition.number}"
        valid = count - len(taken.invalid.keys() | taken.missed.keys())  # changes to old rows say nothing of the time
        if taken.earliest is not None or valid > len(taken.late):
            self.streaks.end(place)
        elif taken.late or taken.invalid:
            waited = self.streaks.extend(place, len(taken.late), list(taken.invalid.values()), now)
            if not taken.late or not self._time.may_catch_up(partition.activity, waited):
                return False
        self._time.hear(partition.activity, valid, now)
        partition.heard_ms = None
        return True

    def _await_tables(self) -> None:
        """Keep a first snapshot from moving the time while another queue may still get its part."""
        empty = [it.queue for it in self._sources if all(each.last_stored_ms is None for each in it.partitions)]
        last = ((each.last_stored_ms or 0, each.last_properties) for _, each in self._partitions())
        awaited = empty[0] if empty and snapshots.tables_follow(last) else None
        for own in (each.activity for _, each in self._partitions()):
            own.awaits = awaited if own.clock.copied is not None and own.clock.time is None else None

    def _note_input(self, now: int) -> None:
        for source, partition in self._partitions():
            queue = source.queue if partition.activity.clock.is_copying else partition.activity.awaits
            waits = queue and now - or_never(partition.activity.heard_at) >= _WARN_EVERY
            if waits and self._may_warn(f"the snapshot in {queue}", now):
                text = "window %s waits for the rest of a snapshot in %s, or for the next change. Check its pipeline"
                logger.warning(text, self._definition.name, queue)
        before, self.input_problem = self.input_problem, self.streaks.problem(now)
        if (before is None) != (self.input_problem is None):
            self._committed_at = None  # so that the status shows it at once
            if before is None:
                logger.error("window %s is not ready: %s", self._definition.name, self.input_problem)
            else:
                logger.info("window %s is ready again", self._definition.name)

    def _may_warn(self, subject: str, now: int) -> bool:
        if is_time := now - self._warned_at.get(subject, now - _WARN_EVERY) >= _WARN_EVERY:
            self._warned_at[subject] = now
        return is_time

    def _put_aside(self, source: Source, chunk: Chunk, taken: Taken, now: int, *, was_silent: bool = False) -> None:
        definition, records = self._definition, dict(zip(chunk.offsets, chunk.records, strict=True))
        late = dict.fromkeys(taken.late, "it came after the grace period") | taken.missed
        self._counts.late += len(late)
        self._counts.invalid += len(taken.invalid)
        for queue, reasons in ((definition.late_queue, late), (definition.invalid_queue, taken.invalid)):
            for offset, reason in sorted(reasons.items()):
                place = {"window.queue": source.queue, "window.partition": chunk.partition, "window.offset": offset}
                record = records[offset]
                properties = {**(record.properties or {}), **place, "window.reason": reason[:500]}
                outgoing = self._aside.setdefault(queue, Outgoing(queue, [], []))
                outgoing.records.append(Record(record.data, record.message_key, properties))
                outgoing.identities.append((source.queue, chunk.partition, offset))
                if self._may_warn(queue, now):
                    could_wait = was_silent and definition.idle is not None and reasons is late and change_of(record)
                    advice = _WAIT_FOR_CAPTURE if could_wait else ""
                    text = "%s, partition %d, offset %d goes to %s, because %s. More are logged once a minute"
                    logger.warning(text, source.queue, chunk.partition, offset, queue, reason + advice)

    def _close(self, target: int, sent: tuple[int, int]) -> int:
        """Close windows, store their results from `sent` on, and return the new watermark."""
        closed, seen, results = self._computed(target)
        pieces = list(in_commits(self._definition.sends_to, seen, results, sent, with_ids=not self._writer.is_exact))
        if self._unfinished is None and pieces and (len(pieces) > 1 or self._aside or not self._writer.is_exact):
            # A successor repeats this very step, and so can tell which results are stored.
            self._commit(replace(self.checkpoint(), closing=closed.watermark))
        for outgoing, reached in pieces[:-1]:
            self._counts.results += len(outgoing.records)
            self._commit(replace(self.checkpoint(), closing=closed.watermark, sent=reached), outgoing)
        self._watermark, self._unfinished = closed.watermark, None
        if closed.ends:
            self._final = self._shape.final(self._final, closed)
        self._keep(closed.rest)
        if pieces:
            self._counts.results += len(pieces[-1][0].records)
            self._commit(self.checkpoint(), pieces[-1][0])
        elif closed.ends:
            self._commit(self.checkpoint())
        return closed.watermark

    def _computed(self, target: int) -> tuple[Closed, Closed, Results]:
        """The windows that close, the same as the work sees them, and their results."""
        cuts = [_cuts(each) for each in self._sources]
        may_stop = self._unfinished is None  # a step that is repeated must close the same windows
        while True:
            tables = [each.rows() for each in self._sources]
            closed = self._shape.close(tables, self._watermark, target, cuts, may_stop=may_stop)
            seen = self._seen(closed)
            try:
                return closed, seen, self._results(seen)
            except (OMSRuntimeException, KeyError) as failure:
                lacks_column = isinstance(failure, KeyError) or GIVE_SCHEMA in str(failure.next_step)
                if lacks_column and any(each.parser.look_ahead() for each in self._sources):
                    continue
                if lacks_column and isinstance(failure, OMSRuntimeException):
                    names = "; ".join(f"{each.queue} has {listed(each.parser.names)}" for each in self._sources)
                    failure.next_step = f"{failure.next_step}: {names}"
                raise

    def _seen(self, closed: Closed) -> Closed:
        """Closed windows without the rows that captured changes had replaced by then."""
        if not any(each.changes for each in self._sources):
            return closed
        pairs = zip(self._sources, closed.tables, strict=True)
        tables = [each.changes.seen(table, closed.ends) if each.changes else table for each, table in pairs]
        return self._shape.with_only(closed, tables)

    def _results(self, closed: Closed) -> Results:
        if not closed.ends:
            return Results([], [], is_ordered=True)
        tables: Mapping[str, Any] = self._lookups.current()
        self._lookup_bytes = sum(each.nbytes for each in tables.values())
        for source in self._sources:
            if not source.parser.has_columns and len(self._sources) > 1:
                text = f"the columns of {source.queue} are unknown, because it has had no message"
                raise bad_argument(text, next_step="Declare them with schema=, or send one", field="schema")

        pairs = zip(self._sources, closed.tables, strict=True)
        rows = [source.parser.text_types.attach(table) for source, table in pairs]
        return self._work.results(replace(closed, tables=rows, timezone=self._definition.timezone), tables)

    def _commit(self, checkpoint: Checkpoint, *results: Outgoing) -> None:
        aside, self._aside = self._aside, {}
        self._writer.commit(checkpoint, [*aside.values(), *results])


def _cuts(source: Source) -> Cuts:
    return {each.number: cuts for each in source.partitions if (cuts := each.activity.clock.cuts)}


def _wall_ms() -> int:
    return clock.time_ns() // 1_000_000
