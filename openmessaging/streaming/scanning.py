"""`Scan`: a range of a queue as a stream of Arrow batches."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from datetime import datetime
from functools import partial
from typing import Any

import pyarrow as pa

from openmessaging.connectors.manifest import manifest_queue
from openmessaging.drivers.embedded.ownership import directory_of
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.positions import Position
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.admin.replay import resolve
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.consuming.table import TOMBSTONE_AGE
from openmessaging.streaming import chunks, compacted, sampling
from openmessaging.streaming.bodies import Values, registry_of
from openmessaging.streaming.capture import unlogged
from openmessaging.streaming.capture.captured import CapturedTable, NoChange
from openmessaging.streaming.capture.changes import change_of
from openmessaging.streaming.capture.checkpoint.cache import Cache
from openmessaging.streaming.capture.completeness import Extent
from openmessaging.streaming.capture.loading import Loader
from openmessaging.streaming.capture.manifests import Manifests
from openmessaging.streaming.capture.waiting import PATIENCE, CopyPending, wait_for_copy
from openmessaging.streaming.chunks import Chunk, Range, Read
from openmessaging.streaming.columns import NotInSample
from openmessaging.streaming.comparison.notes import SeenTypes, with_note
from openmessaging.streaming.rows import Rows, unreadable
from openmessaging.streaming.uses import uses_of
from openmessaging.system.clock import timestamp_of

logger = logging.getLogger("openmessaging.streaming")


class PresentEnd(dict[int, int]):
    """The offsets that "latest" has meant for another scan. A scan passes them only if it has to wait for a copy."""


class Scan:
    """A range of a queue as a table, which DuckDB, Polars, pandas and PyArrow can read directly.

    Iterating over a scan yields `pyarrow.RecordBatch` objects, one partition after another. The range is fixed when the
    scan is created, and can be read any number of times. A scan does not move any consumer group.

    ```python
    scan = Scan(mq, "orders", start="offset:100")
    table = scan.to_arrow()
    ```

    A compacted queue gives the newest message of each key. A scan of a captured table's current rows first waits for
    any copy that is in progress, unless the copy stalls for 15 seconds.

    Args:
        mq: A connection from `openmessaging.blocking.connect`.
        queue: The name of the queue.
        start: The position of the first message: `"offset:<n>"`, a datetime, or any other position that `seek_group`
            accepts. Default: `"earliest"`.
        end: The position of the first message to leave out. A mapping of offsets leaves out the partitions that it does
            not name. Default: `"latest"`.
        changes: If true, each captured change is a row, with the column `_operation`. If false, the changes are
            applied, which gives the rows of their table. In a compacted queue they are always applied. Default: True.
        as_of: Apply captured changes up to this time, by the database's clock if the changes record it. Other messages
            are read if they were stored by this time.
        table: The table whose changes are applied, as `name` or `schema.name`, if the queue has several tables.
        schema: A dataclass, Struct or TypedDict whose fields become the columns. `str` or `bytes` gives the single
            column `body`. By default, the columns are inferred from the first and last 1,000 messages of each
            partition.
        infer_all: Whether to infer the columns from all messages, which reads the range once more. Default: False.
        registry: The URL of the schema registry. Default: the store's own registry.
        on_unreadable: A function that is called with the error for each unreadable body. That message is then skipped.
            By default, the error is raised.
        progress: A function that is called with the number of messages in each batch that is read.

    Raises:
        OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        OMSUnsupportException: The messaging system cannot replay messages (`ErrorKind.UNSUPPORTED`).
        OMSMessageFormatException: While reading, a body does not fit the columns (`ErrorKind.BAD_MESSAGE`). The error
            gives the offset of the message.
        OMSRuntimeException: An argument is invalid, or the captured changes do not determine the table's rows
            (`ErrorKind.BAD_ARGUMENT`). While reading, messages in the range turn out to have been deleted
            (`Code.STORAGE_SERVICE_ERROR`).
    """

    def __init__(
        self,
        mq: AccessPoint,
        queue: str,
        *,
        start: Position = "earliest",
        end: Position = "latest",
        changes: bool = True,
        as_of: datetime | None = None,
        table: str | None = None,
        schema: Any = None,
        infer_all: bool = False,
        registry: str | os.PathLike[str] | None = None,
        on_unreadable: Callable[[OMSRuntimeException], object] | None = None,
        progress: Callable[[int], object] | None = None,
        _is_used: Callable[[str], bool] | None = None,
        _patience: float | None = PATIENCE,
        _warned: set[tuple[str, str, str]] | None = None,
    ) -> None:
        self._driver = chunks.driver_of(mq)
        _check_position("start", start)
        _check_position("end", end)
        _check_function("on_unreadable", on_unreadable)
        _check_function("progress", progress)

        info = self._driver.describe_queue(mq.full(queue))
        self._mq = mq
        self.queue = info.name
        """The full name of the queue."""
        self._config = info.config
        self._is_compacted = bool(info.config.get("compact"))

        self._start = start
        self._end = end
        self._to_latest = end == "latest" or isinstance(end, PresentEnd)
        self._until = None if as_of is None else self._milliseconds(as_of)
        self._set_ranges(info)

        self._on_unreadable = on_unreadable
        self._progress = progress or (lambda _: None)
        self._skipped: set[tuple[int, int]] = set()
        self._warned = set() if _warned is None else _warned
        self._failure: Exception | None = None
        """What ended the last reading. Arrow passes only its text on to an engine."""

        self._values = Values(self.queue, registry_of(mq, registry))
        self._kind = schema
        self._is_used = _is_used
        self._sampled_types = SeenTypes()
        self._has_messages = False

        self._gives_changes = changes and as_of is None and table is None and not self._is_compacted
        self._seeks_changes = not self._gives_changes and not self.queue.endswith(DEAD_LETTER_SUFFIX)
        self._patience = _patience
        """The seconds for which a copy in progress may stall. None: the caller waits, and gets CopyPending."""
        self._table = table
        self._captured = None if table is None else self._as_table()
        """The table whose rows are given instead of messages."""

        self._infer(infer_all)

    def __iter__(self) -> Iterator[Any]:
        try:
            self._check_ranges()
            yield from self._batches()
            self._check_ranges()
        except Exception as failure:
            self._failure = failure
            raise
        finally:
            self._values.close()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self.schema, iter(self)).__arrow_c_stream__(requested_schema)

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def to_arrow(self) -> Any:
        """Read the whole range into a `pyarrow.Table`."""
        return pa.Table.from_batches(self, self.schema)

    def _set_ranges(self, info: QueueInfo) -> None:
        starts, ends = resolve(self._driver, info, self._start), resolve(self._driver, info, self._end)
        self._ranges = list(zip(starts, ends, strict=True))
        self._thinned_out = chunks.thinned_out(self._mq, info)
        self._readers = [Reader(self._driver, self.queue, partition) for partition in range(len(self._ranges))]
        self._check_ranges()

    def _check_ranges(self) -> None:
        """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if the ranges are no longer those of the same messages."""
        for reader, (_, end) in zip(self._readers, self._ranges, strict=False):
            reader.check(end)

    def _narrow(self, ranges: Sequence[Range]) -> None:
        """Read no more than these offsets of each partition. The columns stay."""
        if self._is_compacted or self._captured:  # there a later message decides about an earlier one
            return
        pairs = zip(self._ranges, ranges, strict=False)
        self._ranges = [(max(old[0], new[0]), min(old[1], new[1])) for old, new in pairs]

    def _milliseconds(self, as_of: datetime) -> int:
        if not isinstance(as_of, datetime):
            raise bad_argument(f"as_of: {shown(as_of)} is not a valid time", next_step="Give a datetime", field="as_of")
        if self._is_compacted:
            text = f"{self.queue} is compacted, so it does not keep the rows of an earlier time"
            raise bad_argument(text, next_step='Use a queue with retention="keep" for that', field="as_of")
        return round(timestamp_of(as_of) * 1_000_000) // 1000

    def _as_table(self) -> CapturedTable:
        is_from_start = self._start == "earliest"
        tombstone_age = self._config.get("tombstone_age", TOMBSTONE_AGE) if self._is_compacted else None
        loader = Loader(
            self._driver,
            self.queue,
            self._table,
            self._until,
            self._values,
            tombstone_age,
            self._thinned_out,
            self._cache() if is_from_start else None,
            self._progress,
        )

        is_to_present = self._to_latest and self._until is None
        has_limits = bool(self._config.get("retention_age") or self._config.get("retention_bytes"))
        return CapturedTable(
            loader,
            uses_of(self._is_used),
            extent=Extent(
                self._ranges, self._driver.traits, is_from_start, is_to_present, bool(self._thinned_out), has_limits
            ),
            is_raw=self._kind in (str, bytes),
            unlogged=partial(unlogged.findings, self._mq, self.queue),
            warned=self._warned,
        )

    def _cache(self) -> Cache | None:
        """Return the place of the table's checkpoint, or None if none is kept."""
        if self._mq.system == "memory":
            return None

        registry = self._values.registry
        urls = [self._mq.url, registry[0]] if registry else [self._mq.url]
        places = [os.fsencode(directory_of(url) or url) for url in urls]
        # Another release may apply changes by other rules, so each has checkpoints of its own.
        return Cache.from_environment([self._mq.version, places, self.queue, self._table, self._is_compacted])

    def _infer(self, whole: bool) -> None:
        """Set the columns, from all messages or from a sample."""
        with closing(self._values):
            self._rows = self._layout(whole)

        note = self._captured.text_types if self._captured else self._sampled_types.note
        self.schema = with_note(self._rows.schema, note)
        """The columns, as a `pyarrow.Schema`."""

    def _layout(self, whole: bool) -> Rows:
        if self._captured:
            self._load(self._captured)
            if self._kind is None and (stored := self._captured.stored_layout()):
                return stored

        sample = partial(self._sample, whole)
        with suppress(_HasChanges):
            layout = sampling.rows_of(
                self._values, self._kind, sample, self._is_used, is_whole=whole, changes=self._gives_changes
            )
            if self._captured or not self._is_table_without_messages():
                return layout

        self._captured = self._as_table()
        return self._layout(whole)

    def _is_table_without_messages(self) -> bool:
        if self._has_messages or not self._seeks_changes:
            return False
        manifests = Manifests(self._driver, self.queue)
        manifests.refresh()

        is_whole_queue = self._start == "earliest" and self._to_latest
        has_had_messages = any(first > (self._driver.traits.max_first_offset or 0) for first, _ in self._ranges)
        if manifests.is_refused and is_whole_queue and has_had_messages:
            text = (
                "%s has deleted all its messages. If they were a captured table, its rows are missing. "
                "To tell which, this account needs the grant `browse %s`"
            )
            logger.warning(text, self.queue, manifest_queue(self.queue))
        return bool(manifests.valid or manifests.starting)

    def _load(self, table: CapturedTable) -> None:
        """Apply a table's changes. If it is being copied, wait for that, and go on to the queue's new end."""
        try:
            with self._held() as (read, ranges):
                table.load(read, ranges, self._refuse)
            return
        except CopyPending as pending:
            if self._patience is None:
                raise
            wait_for_copy(pending, Manifests(self._driver, self.queue), self._patience)

        self._end = "latest"
        self._set_ranges(self._driver.describe_queue(self.queue))
        self._captured = self._as_table()
        self._load(self._captured)

    def _sample(self, whole: bool) -> Iterator[Chunk]:
        if self._captured:
            yield from self._captured.sample(whole)
            return

        ends = map(self._plain, sampling.ends(self._driver, self.queue, self._ranges))
        for chunk in self._messages() if whole else ends:
            self._sampled_types.see(chunk.records)
            yield chunk

    def _batches(self) -> Iterator[Any]:
        if self._captured:
            self._load(self._captured)
            yield from self._captured.batches(self._rows, self._refuse)
            return

        for chunk in self._chunks():
            self._readers[chunk.partition].check(0)
            yield self._rows.batch(chunk, self._refuse)
            self._progress(len(chunk.records))

    def _chunks(self) -> Iterator[Chunk]:
        try:
            for chunk in self._messages():
                if (until := self._until) is None:
                    yield chunk
                elif places := [at for at, time in enumerate(chunk.times) if (time or 0) <= until]:
                    yield chunk.only(places)
        except _HasChanges:
            text = f"{self.queue} has captured changes, unlike the sampled messages"
            raise bad_argument(text, next_step="Read it again, with infer_all=True or --infer-all") from None

    def _plain(self, chunk: Chunk) -> Chunk:
        """A chunk, unless it has changes that should be applied."""
        self._has_messages = self._has_messages or bool(chunk.records)
        if self._seeks_changes and any(change_of(each) for each in chunk.records if each.properties):
            raise _HasChanges
        return chunk

    def _messages(self) -> Iterator[Chunk]:
        return compacted.newest(self._all(), len(self._ranges)) if self._is_compacted else self._all()

    def _all(self) -> Iterator[Chunk]:
        with self._held() as (read, ranges):
            for partition, each in enumerate(ranges):
                yield from map(self._plain, read(partition, *each))

    def _held(self) -> AbstractContextManager[tuple[Read, list[Range]]]:
        """Give a function that reads the queue, and the ranges to call it with."""
        if self._is_compacted:
            return compacted.reading(self._driver, self.queue, self._ranges, to_present=self._to_latest)

        read = partial(chunks.read_whole, self._mq, self.queue, known=self._thinned_out)
        return nullcontext((read, self._ranges))

    def _refuse(self, chunk: Chunk, at: int, cause: Exception) -> None:
        if isinstance(cause, NotInSample):  # never skipped: the result would lack sound rows
            step = "Infer the columns from all messages (infer_all=True, --infer-all), or give a schema"
            raise unreadable(self.queue, chunk, at, cause, step) from None
        other = "as changes, in SQL with changes(...)" if isinstance(cause, NoChange) else "with schema=bytes"
        step = f"Leave such messages out (on_unreadable=, --skip-unreadable), or read them {other}"
        failure = unreadable(self.queue, chunk, at, cause, step)
        if self._on_unreadable is None:
            raise failure from None
        if (place := (chunk.partition, chunk.offsets[at])) not in self._skipped:  # a query may read the range twice
            self._skipped.add(place)
            self._on_unreadable(failure)


class _HasChanges(Exception):
    """A queue that was read as messages turns out to hold captured changes."""


def _check_position(name: str, position: object) -> None:
    if not isinstance(position, str | datetime | Mapping):
        step = 'Write "offset:100", or give a datetime'
        raise bad_argument(f"{name}: invalid position {shown(position)}", next_step=step, field=name)


def _check_function(name: str, function: object) -> None:
    if function is not None and not callable(function):
        step = "Give a function such as print, or a list's append method"
        raise bad_argument(f"{name}: {shown(function)} is not a function", next_step=step, field=name)
