"""The rows of a table whose changes a queue holds, or the reason why the queue does not tell them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.message import Record
from openmessaging.records.record import Schema
from openmessaging.records.schema_text import read_schema
from openmessaging.streaming.bodies import Bodies
from openmessaging.streaming.capture.checkpoint import columnar
from openmessaging.streaming.capture.checkpoint.segments import Segment
from openmessaging.streaming.capture.checkpoint.state import Checkpoint
from openmessaging.streaming.capture.completeness import Extent, Problem, Verdict, pending_copy
from openmessaging.streaming.capture.edits import rewritten
from openmessaging.streaming.capture.evidence import Evidence
from openmessaging.streaming.capture.loading import Loader
from openmessaging.streaming.capture.manifests import Manifests
from openmessaging.streaming.capture.present import Row, chunk_of, present_rows
from openmessaging.streaming.capture.waiting import CopyPending
from openmessaging.streaming.chunks import Chunk, Range, Read
from openmessaging.streaming.rows import Refuse, Rows
from openmessaging.streaming.sampling import SAMPLE
from openmessaging.streaming.uses import Uses

logger = logging.getLogger("openmessaging.streaming")


class NoChange(ValueError):
    """The error for another message among captured changes."""


class CapturedTable:
    """A table in a queue of captured changes. Call `load` first.

    Args:
        loader: reads the queue.
        uses: how the reader uses the columns.
        extent: the part of the queue that is read. `load` gives its present ranges.
        is_raw: whether bodies are wanted as they are.
        unlogged: gives the `unlogged.findings` of a table.
        warned: the queue, table and cause of each warning so far. The readings of one query share it.
    """

    def __init__(
        self,
        loader: Loader,
        uses: Uses,
        *,
        extent: Extent,
        is_raw: bool,
        unlogged: Callable[[str, str], dict[str, str]],
        warned: set[tuple[str, str, str]],
    ) -> None:
        self._loader = loader
        self._queue = loader.queue
        self._uses = uses
        self._extent = extent
        self._manifests = Manifests(loader.driver, loader.queue)
        self._is_raw = is_raw
        self._unlogged = unlogged
        self._ranges: Sequence[Range] | None = None
        self._warned = warned

    def load(self, read: Read, ranges: Sequence[Range], refuse: Refuse) -> None:
        """Apply the changes in some ranges, unless that is done.

        Raises CopyPending, and OMSRuntimeException (`Code.DESTINATION_NOT_FOUND`, `Code.BAD_PARAMETER` or
        `Code.STORAGE_SERVICE_ERROR`).
        """
        if ranges == self._ranges:
            return

        checkpoint = self._loader.load(read, ranges)
        for partition, offsets in checkpoint.state.others.items():
            for offset in offsets:
                refuse(Chunk(partition, [Record(b"")], [offset], [None]), 0, NoChange("it is not a captured change"))

        # A manifest is stored before the messages that it describes, so it is read after them.
        self._manifests.refresh()
        if self._manifests.starting and self._extent.is_to_present:
            raise CopyPending(self._queue, "", pending_copy(self._manifests.starting))

        self._name = self._chosen(self._tables(checkpoint))
        self._verdict = self._judged(checkpoint.state.evidence, ranges)
        self._check(checkpoint)
        self._checkpoint = checkpoint
        self._ranges = ranges

    @property
    def text_types(self) -> str | None:
        """The note on how the columns compare at the source."""
        evidence = self._checkpoint.state.evidence
        if evidence.text_types or not self._extent.is_to_present:
            return evidence.text_types
        return next((each.text_types for each in self._verdict.manifests), None)

    def stored_layout(self) -> Rows | None:
        """Return the reader's columns if the checkpoint has them as arrays. Otherwise infer them from `sample`."""
        schema = columnar.stored_schema(self._checkpoint, self._uses)
        if schema is None:
            return None
        return Rows(Bodies(self._loader.values, schema, self._uses, names=self._checkpoint.alterations.columns))

    def sample(self, whole: bool) -> Iterator[Chunk]:
        """Yield a message with only the present columns, and then all rows, or the first and last of each partition."""
        checkpoint = self._checkpoint
        if (schema := self._columns(checkpoint)) and not self._is_raw:
            yield Chunk(0, [rewritten(Record(b""), {}, schema)], [0], [None])

        if whole:
            yield from self._chunks(checkpoint)
            return

        for partition, segments in checkpoint.by_partition():
            if rows := _ends(checkpoint, partition, segments):
                yield self._chunk(checkpoint, rows)

    def batches(self, layout: Rows, refuse: Refuse) -> Iterator[Any]:
        """Yield the rows as `pyarrow.RecordBatch`."""
        checkpoint = self._checkpoint
        if layout.bodies.kind is not None or layout.bodies.schema != columnar.stored_schema(checkpoint, self._uses):
            for chunk in self._chunks(checkpoint):
                yield layout.batch(chunk, refuse)
            return

        for segment in checkpoint.state.segments:
            self._report_columns(segment.columns.doubts if segment.columns else {}, is_certain=False)
        yield from columnar.batches(checkpoint, layout)

    def _chunks(self, checkpoint: Checkpoint) -> Iterator[Chunk]:
        for partition, segments in checkpoint.by_partition():
            for segment in segments:
                if rows := segment.rows(checkpoint.blobs, partition):
                    yield self._chunk(checkpoint, rows)

    def _chunk(self, checkpoint: Checkpoint, rows: list[Row]) -> Chunk:
        if self._is_raw:
            return chunk_of(rows)

        present = present_rows(rows, self._loader.values, checkpoint.alterations)
        self._report_columns(present.unknown, is_certain=True)
        self._report_columns(present.doubts, is_certain=False)
        return present.chunk

    def _columns(self, checkpoint: Checkpoint) -> Schema | None:
        if checkpoint.alterations.columns:
            return checkpoint.alterations.schema

        has_had_rows = bool(checkpoint.state.evidence.keys)
        stored = [each.columns for each in self._verdict.manifests if each.columns]
        return read_schema(stored[0]) if stored and not has_had_rows else None

    def _tables(self, checkpoint: Checkpoint) -> dict[str, bool]:
        """Return the tables, each with whether it is wanted. Those with messages go before those with none."""
        tables = checkpoint.state.tables
        if any(tables.values()):
            return tables

        names = [each.table for each in self._manifests.valid]
        return tables | {name: self._loader.table in (None, name, name.partition(".")[2]) for name in names}

    def _judged(self, evidence: Evidence, ranges: Sequence[Range]) -> Verdict:
        verdict = Verdict(self._name, evidence, self._extent._replace(ranges=ranges), failed=self._manifests.failed)
        verdict.dead_letters_of = self._manifests.dead_letters.get(self._name)
        if self._name and not evidence.is_polled:
            verdict.manifests = [each for each in self._manifests.valid if each.table == self._name]
            verdict.outdated = [each for each in self._manifests.outdated if each.table == self._name]
            told = verdict.evidence.migrations or ""
            verdict.unlogged = {} if verdict.manifests else self._unlogged(self._name, told)
        elif self._name:
            doubted = [each for each in self._manifests.valid if each.table == self._name and each.reason]
            verdict.unlogged = {each.pipeline: each.reason for each in doubted}
        return verdict

    def _chosen(self, tables: dict[str, bool]) -> str:
        chosen = sorted(name for name, is_wanted in tables.items() if is_wanted)
        if len(chosen) == 1 or not (chosen or self._loader.table):
            return "".join(chosen)

        names = ", ".join(name or "one without a name" for name in chosen or sorted(tables)) or "none"
        if not chosen:
            text = f"{self._queue} has no change of a table {self._loader.table!r}"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step=f"It has {names}")

        step = (
            f'Choose one, as "{self._queue.partition("://")[2]}"."{chosen[-1]}" in SQL or with table= of a Scan. Or '
            "give each a queue, with the transform {type: route, expression: extensions.table}"
        )
        raise bad_argument(f"{self._queue} has the changes of several tables: {names}", next_step=step, field="table")

    def _check(self, checkpoint: Checkpoint) -> None:
        evidence = checkpoint.state.evidence
        for problem in self._verdict.problems():
            self._report(problem)

        if evidence.is_before_copy:
            text = f"{self._queue} had no complete copy of its table at that time"
            raise bad_argument(text, next_step="Give a time after the end of the snapshot", field="as_of")

    def _report_columns(self, causes: Mapping[str, str], *, is_certain: bool) -> None:
        for name, cause in causes.items():
            if self._uses.reads(name):
                self._report(Problem(f"{name!r} {cause}", self._verdict.copy_again(), is_certain))

    def _report(self, problem: Problem) -> None:
        """Raise for a certain problem, and warn once of any other."""
        if problem.is_pending:
            raise CopyPending(self._queue, self._name, problem)
        if problem.is_certain:
            text = f"{self._queue} does not determine the rows of {self._name or 'its table'}: {problem.cause}"
            raise bad_argument(text, next_step=f"{problem.cure}. Or read its changes, in SQL with changes(...)")

        warning = self._queue, self._name, problem.cause
        if warning not in self._warned:
            self._warned.add(warning)
            logger.warning("%s: %s. %s", self._queue, problem.cause, problem.cure)


def _ends(checkpoint: Checkpoint, partition: int, segments: list[Segment]) -> list[Row]:
    """Return the first and the last rows of a partition."""
    unread = list(segments)
    first: list[Row] = []
    while unread and len(first) < SAMPLE:
        first += unread.pop(0).rows(checkpoint.blobs, partition)

    last: list[Row] = []
    while unread and len(last) < SAMPLE:
        last = unread.pop().rows(checkpoint.blobs, partition) + last

    rest = first[SAMPLE:] + last
    return first[:SAMPLE] + rest[-SAMPLE:]
