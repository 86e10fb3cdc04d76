"""Adds rows to open windows and removes them, at the watermark of each change. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

import msgspec

from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.window_checkpoint import TableEvent
from openmessaging.streaming.capture.changes import DELETE, TRUNCATE, UPDATE, Change
from openmessaging.streaming.rows import PROPERTIES
from openmessaging.streaming.windows.captured.reading import Reading
from openmessaging.streaming.windows.captured.versions import Origins, RowVersion, Versions
from openmessaging.streaming.windows.shapes import NEVER

_CLOSED = "it is a change to a row that is in no open window"
_AGAIN = "its row counts at its new time, but was in no open window, and so may have counted in a closed one too"
_TRUNCATED = "it is a truncate, which leaves closed windows as they were"


class Action(msgspec.Struct, gc=False):
    """What one change does to the rows. It adds its version if that has been given a time."""

    change: Change
    version: RowVersion
    removes: bool = False
    clears: bool = False
    origins: Origins | None = None


class Missed(msgspec.Struct):
    """The changes that have come too late for some windows."""

    reasons: dict[int, str] = {}
    """By offset, why a change goes to the queue of late messages."""
    partly: int = 0
    """The number of deletes that have missed only some of their windows."""


class OpenRows:
    """The rows of one queue that are in open windows."""

    def __init__(self, reading: Reading, versions: Versions) -> None:
        self._reading = reading
        self.versions = versions
        self.tables: set[str] = set()
        """The tables that have had rows."""
        self.truncates: list[TableEvent] = []
        """The truncates that rows from other partitions may still precede."""

    def perform(self, actions: list[Action], watermarks: Iterable[int], final: int, missed: Missed) -> None:
        """Carry out actions, each at its watermark. Windows up to the time `final` have had their results.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if the job would mix tables.
        """
        versions = self.versions
        versions.begin(final, (versions.current(each.version) or each.version for each in actions))

        for action, watermark in zip(actions, watermarks, strict=True):
            version = action.version
            if version.form is not None and version.form.offset == version.offset:
                version.form.watermark = watermark

            if action.clears and self._truncate(version, watermark, final):
                missed.reasons[version.offset] = _TRUNCATED
            self._replace(action, watermark, missed)

    def note_table(self, table: str) -> None:
        """Note that a table has rows.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if a query would mix it with another.
        """
        if not table or table in self.tables:
            return

        reading = self._reading
        self.tables.add(table)
        if len(self.tables) == 1 or reading.tells_tables_apart:
            return

        text = f"mixes the tables {', '.join(sorted(self.tables))} of {reading.name}"
        step = (
            f"Choose by {PROPERTIES}['table'], or give each table a queue, with the transform "
            "{type: route, expression: extensions.table}"
        )
        if reading.definition.sql is not None:
            raise bad_argument(f"window {reading.definition.name} {text}", next_step=step, field="sql")
        reading.warn(f"{text}, unless its function tells them apart. {step}")

    def _replace(self, action: Action, watermark: int, missed: Missed) -> None:
        versions = self.versions
        version = action.version
        old = versions.current(version) if action.removes else None
        new = version if version.is_placed else None

        if new is not None:
            self.note_table(new.table)
            versions.add(new, action.origins)
        if old is not None and version.precedes(old):  # a later partition was read first
            old, new = new, None

        operation = action.change.operation
        is_delete = operation == DELETE
        needs_old = is_delete or (operation == UPDATE and new is not None)
        is_late = needs_old and (old is None or not versions.is_open(old, watermark))
        if is_late and not action.change.is_unsure:
            missed.reasons[version.offset] = _CLOSED if is_delete else _AGAIN

        if old is not None:
            stays_in_closed_window = versions.end(old, watermark, new)
            if stays_in_closed_window and is_delete and not is_late:
                missed.partly += 1
        if new is not None:
            self._end_if_gone(new, operation, watermark)

    def _truncate(self, change: RowVersion, watermark: int, final: int) -> bool:
        """Remove the earlier rows of a table, and return whether a window had closed before."""
        table = change.table
        earlier = [each for each in self.versions.of_table(table) if each.precedes(change)]
        self.versions.begin(final, earlier)
        are_kept = [self.versions.end(each, watermark) for each in earlier]

        # Of the truncates before all open windows, the last is enough.
        self.truncates.append(TableEvent(table, change.partition, change.offset, change.stored, watermark, None))
        passed = [each for each in self.truncates if each.table == table and each.watermark <= final]
        for needless in sorted(passed, key=attrgetter("stored"))[:-1]:
            self.truncates.remove(needless)

        return any(are_kept) or (final > NEVER and table in self.tables)

    def _end_if_gone(self, version: RowVersion, operation: str, watermark: int) -> None:
        if operation in (DELETE, TRUNCATE):  # it was a row for a run that did not apply changes
            self.versions.end(version, watermark)
            return

        later = [each.watermark for each in self.truncates if each.table == version.table and version.precedes(each)]
        if later:
            self.versions.end(version, min(later))
