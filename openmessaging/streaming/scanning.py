"""`Scan`: a range of a queue as a stream of Arrow batches."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from typing import Any

import pyarrow as pa

from openmessaging.model.conversion import shown
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.offset_table import NewestByKey
from openmessaging.model.replay import TableView
from openmessaging.model.spi import Capability
from openmessaging.runtime.positions import Position
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.admin.replay import resolve
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming import chunks
from openmessaging.streaming.bodies import Bodies, Values, registry_of
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.columns import NotInSample
from openmessaging.streaming.rows import Rows, unreadable

SAMPLE = 1_000
"""The messages at each end of each partition's range that columns are inferred from."""
Range = tuple[int, int]


class Scan:
    """A range of a queue as a table, which DuckDB, Polars, pandas and PyArrow take as it is.

    Iterating yields `pyarrow.RecordBatch`, one partition after the other. The range is fixed when the scan is made, and
    can be read any number of times. No consumer group moves. A compacted queue gives its newest message per key.

    Args:
        mq: a connection from `openmessaging.blocking.connect`.
        queue: the queue's name.
        start: the first message: `offset:<n>`, a datetime, or another position as for `seek_group`.
        end: the first message that is left out. A mapping of offsets leaves out the partitions that it does not name.
        schema: a dataclass, Struct or TypedDict whose fields are the columns; `str` or `bytes` for the single column
            `body`. None: the columns are inferred from the first and last 1,000 messages of each partition.
        infer_all: infer them from all messages, which reads the range once more.
        registry: the URL of the schema registry; None: the store's own.
        on_unreadable: is given the error for each body that cannot be read, which is then left out.
        progress: is given the number of messages of each batch that is read.

    Raises OMSDestinationException 1404; OMSUnsupportException where the system cannot replay. Reading raises
    OMSMessageFormatException 1400 with the offset of a body that does not fit, and OMSRuntimeException 1501 if messages
    of the range were deleted meanwhile.
    """

    def __init__(
        self,
        mq: AccessPoint,
        queue: str,
        *,
        start: Position = "earliest",
        end: Position = "latest",
        schema: Any = None,
        infer_all: bool = False,
        registry: str | os.PathLike[str] | None = None,
        on_unreadable: Callable[[OMSRuntimeException], object] | None = None,
        progress: Callable[[int], object] | None = None,
    ) -> None:
        self._driver = chunks.driver_of(mq)
        for name, position in (("start", start), ("end", end)):
            if not isinstance(position, str | datetime | Mapping):
                step = 'Write "offset:100", or give a datetime'
                raise error(1418, f"{name}: {shown(position)} is no position", next_step=step, field=name)
        for name, function in (("on_unreadable", on_unreadable), ("progress", progress)):
            if function is not None and not callable(function):
                step = "Give one such as print, or the append of a list"
                raise error(1418, f"{name}: {shown(function)} is not a function", next_step=step, field=name)
        info = self._driver.describe_queue(mq.full(queue))
        self.queue = info.name
        """Full name."""
        self._is_compacted = bool(info.config.get("compact"))
        self._mq, self._thinned_out = mq, chunks.thinned_out(mq, info)
        self._to_latest = end == "latest"
        self._ranges = list(zip(resolve(self._driver, info, start), resolve(self._driver, info, end), strict=True))
        self._readers = [Reader(self._driver, self.queue, partition) for partition in range(len(self._ranges))]
        self._check_ranges()
        self._on_unreadable, self._progress = on_unreadable, progress
        self._skipped: set[tuple[int, int]] = set()
        self._values = Values(self.queue, registry_of(mq, registry))
        try:
            self._rows = Rows(Bodies(self._values, schema, self._sample(infer_all)))
        finally:
            self._values.close()
        self.schema = self._rows.schema
        """The columns, as a `pyarrow.Schema`."""
        self._failure: Exception | None = None
        """What ended the last reading. Arrow passes only its text on to an engine."""

    def __iter__(self) -> Iterator[Any]:
        try:
            self._check_ranges()
            for chunk in self._newest() if self._is_compacted else self._all():
                self._readers[chunk.partition].check(0)
                yield self._rows.batch(chunk, self._refuse)
                if self._progress is not None:
                    self._progress(len(chunk.records))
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

    def _check_ranges(self) -> None:
        """Raise OMSRuntimeException 1418 if the ranges are no longer those of the same messages."""
        for reader, (_, end) in zip(self._readers, self._ranges, strict=False):
            reader.check(end)

    def _narrow(self, ranges: Sequence[Range]) -> None:
        """Read no more than these offsets of each partition. The columns stay."""
        pairs = zip(self._ranges, ranges, strict=False)
        self._ranges = [(max(old[0], new[0]), min(old[1], new[1])) for old, new in pairs]

    def _sample(self, whole: bool) -> Iterator[list[Record]]:
        if whole and self._is_compacted:
            yield from (chunk.records for chunk in self._newest())
            return
        for partition, (start, end) in enumerate(self._ranges):
            left, read = SAMPLE, partial(chunks.read, self._driver, self.queue, partition, may_shrink=True)
            for chunk in read(start, end):  # counted, because offsets may have gaps
                yield chunk.records if whole else chunk.records[:left]
                if not whole and len(chunk.records) >= left:
                    yield from (each.records for each in read(max(chunk.offsets[left - 1] + 1, end - SAMPLE), end))
                    break
                left -= len(chunk.records)

    def _all(self) -> Iterator[Chunk]:
        for partition, (start, end) in enumerate(self._ranges):
            yield from chunks.read_whole(self._mq, self.queue, partition, start, end, self._thinned_out)

    def _newest(self) -> Iterator[Chunk]:
        """The newest record of each key. Reads up to the present end, since compaction drops what was replaced."""
        driver = self._driver
        with ExitStack() as stack:
            view = None
            if Capability.TABLE in driver.capabilities - driver.emulated:
                view = driver.open_view(self.queue)
                stack.callback(driver.close_view, view.id)
            present = (view or driver.describe_queue(self.queue)).offsets
            reads = [
                partial(self._viewed, view, partition, start, present[partition][1] if self._to_latest else end)
                for partition, (start, end) in enumerate(self._ranges)
            ]
            newest, found = NewestByKey(len(reads)), 0
            for chunk in (chunk for read in reads for chunk in read()):
                for at, key, offset in _keyed(chunk):
                    newest.put(key, chunk.partition, offset, chunk.times[at] or 0)
            for chunk in (chunk for read in reads for chunk in read()):
                places = [at for at, key, offset in _keyed(chunk) if newest.is_at(key, chunk.partition, offset)]
                found += len(places)
                if places := [at for at in places if chunk.records[at].data]:
                    yield chunk.only(places)
            if found < len(newest):  # no view has held compaction back
                raise error(1501, f"{self.queue} was compacted while it was read", next_step="Read it again")

    def _viewed(self, view: TableView | None, partition: int, start: int, end: int) -> Iterator[Chunk]:
        for chunk in chunks.read(self._driver, self.queue, partition, start, end, may_shrink=True):
            if view is not None:
                self._driver.renew_view(view.id)
            yield chunk

    def _refuse(self, chunk: Chunk, at: int, cause: Exception) -> None:
        if isinstance(cause, NotInSample):  # never skipped: the result would lack sound rows
            step = "Infer the columns from all messages (infer_all=True, --infer-all), or give a schema"
            raise unreadable(self.queue, chunk, at, cause, step) from None
        step = "Leave such messages out (on_unreadable=, --skip-unreadable), or read them with schema=bytes"
        failure = unreadable(self.queue, chunk, at, cause, step)
        if self._on_unreadable is None:
            raise failure from None
        if (place := (chunk.partition, chunk.offsets[at])) not in self._skipped:  # a query may read the range twice
            self._skipped.add(place)
            self._on_unreadable(failure)


def _keyed(chunk: Chunk) -> list[tuple[int, str, int]]:
    """Index, key and offset of the records that have a key."""
    keys = [record.message_key for record in chunk.records]
    return [(at, key, chunk.offsets[at]) for at, key in enumerate(keys) if key is not None]
