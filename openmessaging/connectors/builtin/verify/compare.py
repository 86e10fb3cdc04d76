"""Comparing the tables that a pipeline reads with those that its `sql` sinks write."""

from __future__ import annotations

import itertools
import re
import sqlite3
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from copy import deepcopy
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.connectors import plugins
from openmessaging.connectors.builtin.sql.naming import TableName
from openmessaging.connectors.builtin.sql.sink import SqlSink
from openmessaging.connectors.builtin.sql.values import Row
from openmessaging.connectors.builtin.verify.copies import Copy
from openmessaging.connectors.builtin.verify.ledger import COPY, SOURCE, Difference, Entry, Ledger
from openmessaging.connectors.builtin.verify.origins import Origin, find_origins
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.pipeline import Pipeline, Sink, Step
from openmessaging.connectors.pipeline.copies import CDC, rereads
from openmessaging.connectors.pipeline.flow import Flow
from openmessaging.connectors.step import TransformError
from openmessaging.records.record import Record

Progress = Callable[[str, int, int], None]
"""Takes what is being read, its rows so far, and roughly how many there are, or 0."""
_UNREPEATABLE = re.compile(r"(?<![\w.])(timestamp|offset|partition|operation)\b(?!\s*:)")
_TRUNCATE_TEST = re.compile(r"\boperation\s*[=!]=\s*'truncate'")
_LITERAL = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`""")


class Comparison(msgspec.Struct):
    """The result of comparing one table of a sink with its sources."""

    sink: str
    copy: str
    sources: list[str]
    source_rows: int
    copy_rows: int
    missing: int = 0
    extra: int = 0
    changed: int = 0
    changing: int = 0
    """Rows that were never seen equal, but that the pipeline kept writing."""
    differences: list[Difference] = []
    lossy: list[str] = []
    """Columns that differ, and in which the source has values that no record can hold."""


class Verdict(msgspec.Struct):
    """The result of `verify`."""

    equal: bool
    tables: list[Comparison]
    refused: dict[str, int]
    """By source table, the rows that a transform fails on, and that therefore reach no copy."""
    notes: list[str]
    """Notes on what was not compared, and why."""


def verify(
    pipeline: Pipeline,
    tables: Sequence[str] = (),
    *,
    ignore: Collection[str] = (),
    wait: float,
    limit: int,
    progress: Progress = lambda *_: None,
    pause: Callable[[float], None] = time.sleep,
    clock: Callable[[], float] = time.monotonic,
) -> Verdict:
    """Compare, and change nothing. Raises ConnectException for a pipeline whose copy cannot be told from its source.

    Args:
        pipeline: with its settings.
        tables: the source's tables to compare; by default all.
        ignore: fields to leave out.
        wait: rows that differ are read again until none has become equal for so many seconds.
        limit: the most differences to list for each table.
        progress: is called after each batch.
        pause: waits between two looks.
        clock: gives seconds.
    """
    notes: list[str] = []
    sinks = _comparable_sinks(pipeline, notes)
    pipeline = replace(pipeline, sinks=sinks, converter=Step("none"))  # a converter could hide what it loses
    unrepeatable = _unrepeatable_fields(pipeline)
    notes += [f"The field {name} is not compared: it depends on when a row was written" for name in unrepeatable]
    with ExitStack() as stack:
        try:
            comparer = _Comparer(pipeline, {*ignore, *unrepeatable}, progress, notes, stack)
            suspects = comparer.read_all(tables, clock)
            calm_since = looked_at = clock()
            while suspects:
                looked_at, before = clock(), suspects
                suspects = comparer.look_again(clock)
                if suspects < before:  # the pipeline is catching up
                    calm_since = clock()
                elif looked_at - calm_since >= wait:
                    break
                if suspects:
                    pause(max(min(calm_since + wait - clock(), max(0.5, 4 * (clock() - looked_at))), 0))
            return comparer.verdict(looked_at - wait, limit)
        except sqlite3.OperationalError as cause:
            raise ConnectException(f"Cannot write a temporary file: {cause}. Set TMPDIR to a disk with room") from None


class _Comparer:
    """Reads both sides into a ledger."""

    def __init__(
        self, pipeline: Pipeline, ignore: Collection[str], progress: Progress, notes: list[str], stack: ExitStack
    ) -> None:
        self._pipeline, self._ignore, self._progress, self._notes = pipeline, ignore, progress, notes
        self._ledger = stack.enter_context(closing(Ledger()))
        self._flow = stack.enter_context(Flow(pipeline))
        self._is_direct = not (pipeline.transforms or any(it.transforms or it.when for it in pipeline.sinks.values()))
        self._sinks: dict[str, SqlSink] = {}
        for name, step in pipeline.sinks.items():
            sink = self._sinks[name] = plugins.bind("sink", step, pipeline.directory)
            stack.callback(sink.stop)
            sink.start(Context(pipeline=pipeline.name, dry_run=True))
        self._origins = stack.enter_context(find_origins(pipeline))
        self._copies: dict[tuple[str, TableName], Copy] = {}
        self._numbers = itertools.count()
        self._refused: Counter[str] = Counter()
        self._is_first_pass = True

    def read_all(self, tables: Sequence[str], clock: Callable[[], float]) -> int:
        """Read some or all tables and their copies, and return the number of rows that differ."""
        for name in tables:
            if not any(each.is_named(name) for each in self._origins):
                known = ", ".join(each.label for each in self._origins)
                raise ConnectException(f"The pipeline reads no table {name!r}. Name one of {known}")
        chosen = [each for each in self._origins if not tables or any(map(each.is_named, tables))]
        # A truncate shows where a table goes, even if it is empty. Any table that shares a copy has to be read too.
        for origin in self._origins:
            with suppress(TransformError):
                for sink, record in self._route(origin.record({}, "truncate")):
                    self._copy_of(sink, record, origin)
        self._copies = {name: copy for name, copy in self._copies.items() if set(copy.origins) & set(chosen)}
        for origin in dict.fromkeys([*chosen, *(each for copy in self._copies.values() for each in copy.origins)]):
            self._read_origin(origin, origin.table.scan(list(origin.schemas)), None)
        for copy in self._copies.values():
            self._read_copy(copy, None)
        reached = {origin for copy in self._copies.values() for origin in copy.origins}
        self._notes += [f"{each.label} is not compared: it reaches no sink" for each in chosen if each not in reached]
        self._is_first_pass = False
        return self._ledger.end_pass(clock())

    def look_again(self, clock: Callable[[], float]) -> int:
        """Read the rows that have differed so far, and return how many still do."""
        scanned = []
        for copy in list(self._copies.values()):
            if count := self._ledger.suspects(copy.number):
                copy.open()
                if not (copy.can_look_up(count) and self._look_up(copy)):
                    scanned.append(copy)
        for origin in dict.fromkeys(each for copy in scanned for each in copy.origins):
            self._read_origin(origin, origin.table.scan(list(origin.schemas)), scanned)
        for copy in scanned:
            self._read_copy(copy, None)
        return self._ledger.end_pass(clock())

    def verdict(self, calm_since: float, limit: int) -> Verdict:
        """The differences that are left."""
        tables = []
        for copy in self._copies.values():
            if copy.table is None and not copy.counts[SOURCE]:
                if not self._is_direct:
                    continue  # perhaps only a truncate goes there
            elif copy.table is None:
                self._notes.append(f"The sink {copy.sink_name} has no table {copy.label}")
            elif absent := copy.absent():
                self._notes.append(f"{copy.label} has no column {', '.join(absent)}")
            if converted := copy.converted():
                self._notes.append(
                    f"{copy.label} has another kind of type than its source in {', '.join(converted)}, so values are "
                    "converted. Copying again does not change a column's type"
                )
            readings = [(copy.label, copy.table), *((each.label, each.table) for each in copy.origins)]
            self._notes += [
                f"Row security may hide rows of {label} from this user, and those are not read"
                for label, read in readings
                if read and read.has_row_security
            ]
            sources = [each.label for each in copy.origins]
            counts = self._ledger.counts(copy.number, calm_since)
            found = list(self._ledger.differences(copy.number, calm_since, limit))
            table = Comparison(copy.sink_name, copy.label, sources, copy.counts[SOURCE], copy.counts[COPY])
            lossy = sorted({name for each in found if each.kind == "changed" for name in each.columns} & copy.lossy)
            tables.append(replace(table, differences=found, lossy=lossy, **counts))
        equal = not self._refused and not any(each.missing or each.extra or each.changed for each in tables)
        return Verdict(equal, tables, dict(self._refused), self._notes)

    def _look_up(self, copy: Copy) -> bool:
        """Read a copy's suspects by their keys. False if a database refuses one, as a number column does text."""
        with suppress(ConnectException), closing(self._ledger.lookups(copy.number)) as lookups:
            for keys in lookups:
                for origin in list(copy.origins):
                    self._read_origin(origin, origin.table.find(list(origin.schemas), copy.key or (), keys), [copy])
                self._read_copy(copy, keys)
            if copy.has_lookups:
                return True
        copy.has_lookups = False
        self._ledger.forget(copy.number)
        return False

    def _read_origin(self, origin: Origin, batches: Iterable[list[Row]], copies: Collection[Copy] | None) -> None:
        """Note what some copies, or any, should hold of a source's rows."""
        if origin.is_captured and origin.table.has_row_security:
            raise ConnectException(
                f"Row security would hide rows of {origin.label}. Give the source's user the attribute BYPASSRLS"
            )
        count = 0
        for rows in batches:
            entries = defaultdict(list)
            for row in rows:
                try:
                    arrived = self._route(origin.record(row if self._is_direct else deepcopy(row)))
                    if not all(isinstance(record.data, dict) for _, record in arrived):
                        raise ValueError("the transforms leave no fields")
                except ValueError as cause:
                    self._refuse(origin, cause)
                    continue
                for sink, record in arrived:
                    copy = self._copy_of(sink, record, origin)
                    if copies is None or copy in copies:
                        entries[copy].append(copy.expected(record, row, origin))
            for copy, its in entries.items():
                self._add(copy, SOURCE, its)
            count += len(rows)
            self._report(origin.label, count, origin.table.estimate)

    def _read_copy(self, copy: Copy, keys: Sequence[list[Any]] | None) -> None:
        count = 0
        for entries in copy.read(keys):
            self._add(copy, COPY, entries)
            count += len(entries)
            self._report(f"the copy {copy.label}", count, copy.counts[SOURCE])

    def _add(self, copy: Copy, side: int, entries: list[Entry]) -> None:
        self._ledger.add(copy.number, side, entries)
        if self._is_first_pass:
            copy.counts[side] += len(entries)

    def _report(self, label: str, count: int, estimate: int) -> None:
        self._progress(*((label, count, estimate) if self._is_first_pass else (f"{label}, again", count, 0)))

    def _refuse(self, origin: Origin, cause: Exception) -> None:
        if self._is_first_pass:
            if not self._refused[origin.label]:
                self._notes.append(f"A row of {origin.label} reaches no copy: {cause}")
            self._refused[origin.label] += 1

    def _route(self, record: Record) -> list[tuple[str, Record]]:
        if self._is_direct:
            record.queue = self._pipeline.queue
            return [(name, record) for name in self._sinks]
        arrived = self._flow.process(record)
        return [(name, each) for name in self._sinks for each in arrived.get(name, ()) if each.operation != "delete"]

    def _copy_of(self, sink: str, record: Record, origin: Origin) -> Copy:
        name = self._sinks[sink].table_of(record)
        if (copy := self._copies.get((sink, name))) is None:
            copy = Copy(next(self._numbers), sink, self._sinks[sink], name, self._ignore, origin.is_captured)
            self._copies[sink, name] = copy
        if origin not in copy.origins:
            copy.origins.append(origin)
        return copy


def _comparable_sinks(pipeline: Pipeline, notes: list[str]) -> dict[str, Sink]:
    source = pipeline.source
    if source is None or source.type not in (*CDC, "sql"):
        found = f"the source {source.type}" if source else "no source"
        raise ConnectException(f"{pipeline.name} has {found}. verify needs sql, postgres_cdc or mysql_cdc")
    repeats = source.type in CDC or rereads(source)
    sinks = {}
    for name, sink in pipeline.sinks.items():
        if sink.type != "sql":
            notes.append(f"The sink {name} is not compared: its type is {sink.type}")
        elif sink.settings.get("mode") == "insert" and repeats:
            notes.append(f"The sink {name} is not compared: with mode insert, it keeps every version of a row")
        else:
            sinks[name] = sink
    if not sinks:
        raise ConnectException(". ".join([*notes, "verify needs an sql sink that holds a copy"]))
    return sinks


def _unrepeatable_fields(pipeline: Pipeline) -> list[str]:
    """The fields that are set from a record's time, place or operation. Any other use of those is refused."""
    fields = []
    for _, kind, step in pipeline.steps():
        settings: Mapping[str, Any] = step.settings if step.type in plugins.builtins("transform") else {}
        if step.type == "timestamp_router":
            raise _unrepeatable(kind, step, "timestamp")
        for text in (step.when, *(settings.get(name) for name in ("expression", "keep", "drop"))):
            # Every row passes a test for a truncate in the same way.
            if part := _unrepeatable_part(text and _TRUNCATE_TEST.sub("", text)):
                raise _unrepeatable(kind, step, part)
        if step.type == "insert_field":
            fields += [name for name, text in (settings.get("expressions") or {}).items() if _unrepeatable_part(text)]
    return fields


def _unrepeatable_part(expression: str | None) -> str | None:
    found = _UNREPEATABLE.search(_LITERAL.sub("x", expression or ""))
    return found and found[1]


def _unrepeatable(kind: str, step: Step, part: str) -> ConnectException:
    return ConnectException(
        f"The {kind} {step.type} depends on a record's {part}, which the source's rows do not contain, so verify "
        "cannot know what the copy should hold. Give verify a pipeline file without it"
    )
