"""The captured changes of one queue of a job: takes them, checkpoints them, and gives closed windows their rows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any

from openmessaging.model.formats.window_checkpoint import AppliedChanges
from openmessaging.model.message import Record
from openmessaging.streaming.capture.changes import DELETE, TRUNCATE, change_of
from openmessaging.streaming.capture.edits import Edit
from openmessaging.streaming.capture.evidence import Evidence
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.rows import TIME
from openmessaging.streaming.windows.captured.altered import Altered
from openmessaging.streaming.windows.captured.forms import Form
from openmessaging.streaming.windows.captured.inheritance import Inheritance
from openmessaging.streaming.windows.captured.open_rows import Missed, OpenRows
from openmessaging.streaming.windows.captured.reading import Reading
from openmessaging.streaming.windows.captured.store import Admit, RecentPositions, WindowStore
from openmessaging.streaming.windows.captured.tables import Fetch, Tables
from openmessaging.streaming.windows.captured.versions import RowVersion, Versions, place_in
from openmessaging.streaming.windows.parsing import Parser


class Changes:
    """The captured tables of one queue, as far as open windows have them. `rows` gives the queue's parsed rows."""

    def __init__(self, reading: Reading, parser: Parser, rows: Callable[[], Any], fetch: Fetch) -> None:
        self._reading = reading
        self.versions = Versions(reading.shape, rows)
        self._rows = OpenRows(reading, self.versions)
        self._tables = Tables(reading.values, fetch)
        self._inheritance = Inheritance(reading.values, self.versions, fetch)
        self._altered = Altered(reading, parser, self._rows, self._tables.forms, self._inheritance)
        self._recent: dict[int, RecentPositions] = defaultdict(RecentPositions)
        self.evidence: dict[str, Evidence] = defaultdict(Evidence)
        """By table, what the changes show that this process has taken."""

        if reading.definition.times[reading.name] == TIME:
            reading.warn(
                f"places the rows of {reading.name} by {TIME}, so one that is updated later counts in another window "
                "again. Give time= a column that does not change, or write changes=True"
            )

    def take(self, chunk: Chunk, admit: Admit, final: int) -> Missed:
        """Apply the changes of a chunk. Windows up to the time `final` have had their results.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the job would mix tables.
        """
        recent = self._recent[chunk.partition]
        store = WindowStore(self._rows, self._inheritance, recent, self._reading.needs, admit, chunk.partition, final)
        for at in range(len(chunk.records)):
            edit, version = self._tables.interpret(chunk, at)
            if self._tables.outdated:
                store.flush()
                self._renew_identities()
            store.take(edit, version)
            self.evidence[edit.change.table].note(edit, is_matched=True)  # a closed window may have had the row

        store.flush()
        return store.missed

    def seen(self, table: Any, ends: list[int]) -> Any:
        """Return the rows of closed windows as they were when each closed. Raises as `Altered.updated`."""
        return self._altered.updated(self.versions.seen(table, ends), ends)

    def keep(self, table: Any) -> None:
        """Forget all but the rows of a table, which are still in open windows."""
        self.versions.keep(table)
        for name, forms in self._tables.forms.items():
            if forms.is_altered:
                forms.keep({each.form for each in self.versions.of_table(name) if each.form})

    def needed_from(self, partition: int) -> int:
        """Return the lowest offset that is needed beside the rows' own; above all offsets if there is none."""
        offsets = [form.offset for form in self._later_forms(partition)]
        return min([self.versions.first_origin(partition), *offsets])

    def state(self, partition: int) -> AppliedChanges:
        """Return a partition's part of a checkpoint."""
        events = [each for each in self._rows.truncates if each.partition == partition]
        events += [form.event() for form in self._later_forms(partition)]
        tables = tuple(sorted(self._rows.tables))
        recent = self._recent[partition].first_offset
        return AppliedChanges(self.versions.encoded(partition), tables, tuple(events), recent)

    def recall(self, partition: int, state: AppliedChanges) -> set[int]:
        """Take a partition's part of a checkpoint, and return the offsets of the rows to `restore`."""
        for table in state.tables:
            self._rows.note_table(table)
        self._rows.truncates += [each for each in state.events if each.added is None]
        return self.versions.recall(partition, state.versions)

    def restore(self, chunk: Chunk, rows: set[int], state: AppliedChanges, parse: Callable[[Chunk], Any]) -> Any:
        """Rebuild the forms and rows that a checkpoint lists in a chunk, and return the table of those rows."""
        watermarks = {each.offset: each.watermark for each in state.events if each.added is not None}
        versions = {}
        for at, offset in enumerate(chunk.offsets):
            if offset not in rows and offset not in watermarks:
                continue

            edit, version = self._tables.interpret(chunk, at)
            if version.form is not None and offset in watermarks:
                version.form.watermark = watermarks[offset]
            if offset in rows:
                versions[at] = version
                self._check_origins(edit, version)
                chunk.records[at] = self._inheritance.whole(chunk.partition, offset, chunk.records[at])

        table = parse(chunk.only(list(versions)))
        place_in(table, versions.values())
        for version in versions.values():
            if version.is_placed:
                self.versions.add(version)
            else:  # it does not fit a field that the job has begun to use
                self.versions.drop(version)
        return table

    def restore_positions(self, chunk: Chunk) -> None:
        """Remember changes that an earlier process has applied, to recognise their repetitions."""
        recent = self._recent[chunk.partition]
        for offset, change in zip(chunk.offsets, map(change_of, chunk.records), strict=True):
            if change and change.position is not None:
                recent.add(change, offset)
            elif change and change.operation == TRUNCATE:
                recent.clear(change.table)

    def _check_origins(self, edit: Edit, version: RowVersion) -> None:
        """Warn of the values that a row has not inherited, because the job did not use their columns then."""
        if edit.version is None:
            return

        for name in filter(self._reading.needs, edit.left_out):
            if name not in self.versions.origins_of(version):
                self._reading.warn(
                    f"has begun to use {name!r}, which the last changes of some open rows leave out. "
                    "It counts as null there. To read those rows anew, give the job another name="
                )

    def _later_forms(self, partition: int) -> list[Form]:
        return [form for forms in self._tables.forms.values() for form in forms.later() if form.partition == partition]

    def _renew_identities(self) -> None:
        while self._tables.outdated:
            table = self._tables.outdated.pop()
            for version, row in self._tables.identities(table, self.versions.of_table(table)):
                self.versions.identify(version, row)


def may_go_on(record: Record) -> bool:
    """Return whether a message may be the first half of an update, and so has to be taken together with the next."""
    change = change_of(record)
    return change is not None and change.operation == DELETE
