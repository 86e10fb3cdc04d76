"""The readers: Spark's driver plans ranges of offsets, and a task reads each as Arrow batches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise
from typing import Any

import msgspec
from pyspark.sql.datasource import DataSourceReader, DataSourceStreamReader, InputPartition
from pyspark.sql.streaming.datasource import ReadAllAvailable, ReadMaxRows, SupportsTriggerAvailableNow

from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming import chunks, compacted
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.rows import MESSAGE_COLUMNS
from openmessaging.streaming.spark import offsets
from openmessaging.streaming.spark.layout import Layout
from openmessaging.streaming.spark.offsets import Offsets
from openmessaging.streaming.spark.options import Options


@dataclass
class Range(InputPartition):
    """The work of one task: offsets of a partition, without `end`."""

    partition: int
    start: int
    end: int
    thinned_out: int = 0
    """The messages that the queue lacked when a batch query was planned. A stream must miss none."""


def bounds(mq: AccessPoint, options: Options) -> tuple[dict[int, int], dict[int, int]]:
    """The offsets that the options name for the start and the end, by partition.

    Raises `Code.BAD_PARAMETER`, `Code.STORAGE_SERVICE_ERROR` or `Code.FLUSH_TO_DISK_TIMED_OUT`.
    """
    info = offsets.settled(mq, options.queue, options.start, options.end)
    start = offsets.resolved(mq, info, options.start)
    end = offsets.resolved(mq, info, options.end, is_end=True)
    if start != end and all(one >= other for one, other in zip(start, end, strict=True)):
        text = f"endingOffsets: the offsets {end} lie before the start, {start}"
        raise bad_argument(text, next_step="Give a later end, or an earlier start", field="endingOffsets")
    return dict(enumerate(start)), dict(enumerate(end))


def ranges(starts: Sequence[int], ends: Sequence[int], at_least: int | None) -> list[Range]:
    """A range for each partition that has messages, cut into about `at_least` ranges of similar size."""
    sizes = [max(end - start, 0) for start, end in zip(starts, ends, strict=True)]
    found, total = [], sum(sizes)
    for partition, (start, size) in enumerate(zip(starts, sizes, strict=True)):
        if size:
            parts = min(-(-(at_least or 1) * size // total), size)
            cuts = [start + size * each // parts for each in range(parts + 1)]
            found += [Range(partition, *pair) for pair in pairwise(cuts)]
    return found


def _all(mq: AccessPoint, info: QueueInfo, part: Range) -> Iterator[Chunk]:
    driver, reached = chunks.driver_of(mq), part.start
    if chunks.thinned_out(mq, info) is None:
        may_shrink = bool(info.config.get("compact"))
        found = chunks.read(driver, info.name, part.partition, part.start, part.end, may_shrink=may_shrink)
    else:
        found = chunks.read_whole(mq, info.name, part.partition, part.start, part.end, part.thinned_out)
    for chunk in found:
        reached = chunk.offsets[-1] + 1
        yield chunk
    if reached < part.end:  # either those offsets have no messages, or the partition has become shorter
        now = driver.describe_queue(info.name).offsets
        if part.partition >= len(now) or now[part.partition][1] < part.end:
            raise offsets.recreated(info.name, f"partition {part.partition} no longer reaches offset {part.end}")


class BatchReader(DataSourceReader):
    """The reader of a range that is fixed when Spark plans the query."""

    def __init__(self, options: Options, layout: Layout) -> None:
        self._options, self._layout = options, layout

    def partitions(self) -> list[Range]:
        """The ranges. Those of a compacted queue are whole partitions, since a task must see all messages of a key."""
        with self._options.connect() as mq:
            start, end = bounds(mq, self._options)
            info = chunks.driver_of(mq).describe_queue(mq.full(self._options.queue))
            gone = chunks.thinned_out(mq, info) or 0
        at_least = None if info.config.get("compact") else self._options.min_partitions
        return [replace(each, thinned_out=gone) for each in ranges([*start.values()], [*end.values()], at_least)]

    def read(self, partition: InputPartition) -> Iterator[Any]:
        """The batches of a range. If there is no range, Spark passes a partition of its own."""
        if not isinstance(partition, Range):
            return
        with self._options.connect() as mq:
            info = chunks.driver_of(mq).describe_queue(mq.full(self._options.queue))
            found = self._newest(mq, info, partition) if info.config.get("compact") else _all(mq, info, partition)
            yield from self._layout.batches(mq, self._options, found)

    def _newest(self, mq: AccessPoint, info: QueueInfo, part: Range) -> Iterator[Chunk]:
        count = len(info.offsets)
        is_open = self._options.end == "latest"
        wanted = [(part.start, part.end)] * count
        with compacted.reading(chunks.driver_of(mq), info.name, wanted, to_present=is_open) as (read, ranges):
            yield from compacted.newest(read(part.partition, *ranges[part.partition]), count)


class StreamReader(DataSourceStreamReader, SupportsTriggerAvailableNow):
    """The reader of a streaming query. One instance plans all batches of a run; tasks call `read` on others."""

    def __init__(self, options: Options, layout: Layout) -> None:
        self._options, self._layout = options, layout
        self._final: list[int] | None = None
        """With the trigger `availableNow`, the ends that the queue had at the start."""
        self._latest: Offsets | None = None

    @cached_property
    def _mq(self) -> AccessPoint:
        return self._options.connect()

    @cached_property
    def _initial(self) -> Offsets:
        """The initial offsets. They are kept because Spark asks several times, and `latest` would move."""
        info = offsets.settled(self._mq, self._options.queue, self._options.start)
        return Offsets(info.name, offsets.resolved(self._mq, info, self._options.start), is_initial=True)

    def _describe(self) -> QueueInfo:
        return offsets.describe(self._mq, self._options.queue)

    def initialOffset(self) -> Any:  # noqa: N802 - Spark's name
        """Where a query without a checkpoint begins."""
        return msgspec.to_builtins(self._initial)

    def getDefaultReadLimit(self) -> Any:  # noqa: N802 - Spark's name
        """The limit that Spark passes to `latestOffset`, unless the trigger overrides it."""
        return ReadAllAvailable() if self._options.max_offsets is None else ReadMaxRows(self._options.max_offsets)

    def prepareForTriggerAvailableNow(self) -> None:  # noqa: N802 - Spark's name
        """Fix the end of this run."""
        self._final = [end for _, end in self._describe().offsets]

    def reportLatestOffset(self) -> Any:  # noqa: N802 - Spark's name
        """The end of the queue at the last trigger, for the query's progress."""
        return msgspec.to_builtins(self._latest)

    def latestOffset(self, start: Any, limit: Any) -> Any:  # noqa: N802 - Spark's name
        """The end of the next batch; `start` itself if there is nothing new."""
        before = msgspec.convert(start, Offsets)
        driver, info = chunks.driver_of(self._mq), self._describe()
        ends = [end for _, end in info.offsets]
        latest, self._latest = self._latest, Offsets(info.name, ends)
        if latest == self._latest and ends == before.next and not before.is_initial:
            return start  # an idle query reads no marks; the next message has them checked
        self._check(info, before)
        reached = offsets.padded(before.next, len(ends))
        if self._final is not None:
            ends = [max(pair) for pair in zip(reached, offsets.padded(self._final, len(ends)), strict=False)]
        starts, available = offsets.resumed(self._mq, info, before, ends), ends
        if isinstance(limit, ReadMaxRows):
            ends = offsets.limited(driver, info, starts, ends, limit.max_rows)
        if ends == reached and not before.is_initial:
            return start
        marks = [
            before.marks[at]
            if end == reached[at] and at < len(before.marks)
            else offsets.mark_before(driver, info.name, at, end)
            for at, end in enumerate(ends)
        ]
        first = starts if before.is_initial or starts != reached else None
        behind = [at for at, end in enumerate(ends) if end < available[at]]
        return msgspec.to_builtins(Offsets(info.name, ends, marks, self._layout.ddl, first=first, behind=behind))

    def partitions(self, start: Any, end: Any) -> list[Range]:
        """The ranges of a batch. After a crash, Spark calls this for the unfinished batch before anything else."""
        before, after = msgspec.convert(start, Offsets), msgspec.convert(end, Offsets)
        starts = offsets.padded(after.first if after.first and before != after else before.next, len(after.next))
        info = self._describe()
        self._check(info, after)
        offsets.check_kept(info, {at: offset for at, offset in enumerate(starts) if offset < after.next[at]})
        return ranges(starts, after.next, self._options.min_partitions)

    def _check(self, info: QueueInfo, stored: Offsets) -> None:
        offsets.check(chunks.driver_of(self._mq), info, stored)
        if not self._layout.is_inferred:
            return
        if stored.columns not in ("", self._layout.ddl):
            text = f"the columns inferred from {info.name} have changed since the checkpoint, to {self._layout.ddl}"
            raise bad_argument(
                text, next_step=f"Keep the earlier ones with .schema({stored.columns!r})", field="schema"
            )
        if len(self._layout.columns) == len(MESSAGE_COLUMNS):
            step = 'Name them, as in .schema("origin string, delay long, _time timestamp")'
            raise bad_argument(f"{info.name} has no messages to infer columns from", next_step=step, field="schema")

    def read(self, partition: Range) -> Iterator[Any]:
        """The batches of a range."""
        with self._options.connect() as mq:
            info = chunks.driver_of(mq).describe_queue(mq.full(self._options.queue))
            yield from self._layout.batches(mq, self._options, _all(mq, info, partition))

    def stop(self) -> None:
        """Close the connection."""
        self._mq.close()
