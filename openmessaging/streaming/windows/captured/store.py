"""The row store of a window job, on which `edits.apply` acts."""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from openmessaging.model.message import Record
from openmessaging.streaming.capture.changes import DELETE, Change
from openmessaging.streaming.capture.edits import Edit, apply
from openmessaging.streaming.chunks import Chunk
from openmessaging.streaming.windows.captured.inheritance import Inheritance
from openmessaging.streaming.windows.captured.open_rows import Action, Missed, OpenRows
from openmessaging.streaming.windows.captured.versions import Origins, RowVersion, place_in

_RECENT = 50_000
"""The changes to tables without a key among which a repetition is recognised."""
_NO_ROW = "it is an update without a key, so its row cannot be identified"


class Admitted(NamedTuple):
    """The outcome of judging some messages by their event times."""

    rows: Any
    """The table of those that are neither late nor invalid."""
    offsets: Sequence[int]
    watermarks: Sequence[int]
    """The partition's watermark just before each of `offsets`, and after the last."""

    def watermark_at(self, offset: int) -> int:
        """Return the partition's watermark just before a message."""
        return self.watermarks[bisect_left(self.offsets, offset)]


Admit = Callable[[Chunk], Admitted]
"""Parses rows, and moves their partition's time."""


class RecentPositions:
    """The positions of a partition's last changes, which tell a repetition from an equal row."""

    def __init__(self) -> None:
        self._offsets: OrderedDict[tuple[str, str | None], int] = OrderedDict()

    @property
    def first_offset(self) -> int | None:
        """The offset of the oldest change that is remembered."""
        return next(iter(self._offsets.values()), None)

    def add(self, change: Change, offset: int) -> bool:
        """Remember a change, and return whether it is new."""
        first = self._offsets.setdefault((change.table, change.position), offset)
        if len(self._offsets) > _RECENT:
            self._offsets.popitem(last=False)
        return first == offset

    def clear(self, table: str) -> None:
        """Forget the changes of a table."""
        for key in [key for key in self._offsets if key[0] == table]:
            del self._offsets[key]


class WindowStore:
    """The `RowStore` for one chunk. Call `flush` after the last edit.

    The windows that an edit reaches depend on the event times of the rows before it, and rows are parsed in batches.
    So the store collects actions, and performs them at the end, or when a change needs values of its earlier row.

    Args:
        rows: the queue's open rows.
        inheritance: completes changes.
        recent: is updated with each change that has a position.
        needs: tells whether the job needs a column.
        admit: is called for each batch.
        partition: that of the chunk.
        final: the time up to which windows have had their results.
    """

    def __init__(
        self,
        rows: OpenRows,
        inheritance: Inheritance,
        recent: RecentPositions,
        needs: Callable[[str], bool],
        admit: Admit,
        partition: int,
        final: int,
    ) -> None:
        self._rows = rows
        self._inheritance = inheritance
        self._recent = recent
        self._needs = needs
        self._admit = admit
        self._final = final
        self._actions: list[Action] = []
        self._batch = Chunk(partition)
        self._latest: dict[tuple[str, object], Record] = {}
        """The last message of the batch for each table and row."""
        self.missed = Missed()

    def take(self, edit: Edit, version: RowVersion) -> None:
        """Apply an edit, whose row is to have a version."""
        self._actions.append(Action(edit.change, version))
        if not apply(edit, self):
            self.missed.reasons[edit.offset] = _NO_ROW

    def is_repetition(self, edit: Edit) -> bool:
        """See `RowStore.is_repetition`."""
        if self._recent.add(edit.change, edit.offset):
            return False

        self._actions.pop()
        return True

    def add(self, edit: Edit) -> None:
        """See `RowStore.add`."""
        record = self._completed(edit) if edit.left_out or edit.fetched else edit.record
        if record is None:
            return

        version = self._actions[-1].version
        self._latest[version.table, version.row] = record
        self._batch.records.append(record)
        self._batch.offsets.append(edit.offset)
        self._batch.times.append(edit.stored)

    def remove(self, _edit: Edit) -> bool:
        """See `RowStore.remove`. Any row may have been in a closed window, so none counts as unknown."""
        self._actions[-1].removes = True
        return True

    def clear(self, edit: Edit) -> None:
        """See `RowStore.clear`."""
        self._actions[-1].clears = True
        self._recent.clear(edit.change.table)

    def flush(self, but_last: int = 0) -> int:
        """Perform the actions, and return the watermark after them. Raises as `OpenRows.perform`."""
        actions = self._actions[: len(self._actions) - but_last]
        admitted = self._admit(self._batch)
        place_in(admitted.rows, [each.version for each in actions])

        watermarks = (admitted.watermark_at(each.version.offset) for each in actions)
        self._rows.perform(actions, watermarks, self._final, self.missed)

        del self._actions[: len(actions)]
        self._batch = Chunk(self._batch.partition)
        self._latest = {}
        return admitted.watermarks[-1]

    def _completed(self, edit: Edit) -> Record | None:
        """Return a change with all columns that the job needs, or None if open windows do not have one."""
        halves = self._halves(edit)
        target = halves[0].version
        left_out = list(filter(self._needs, edit.left_out))
        names = left_out + self._fetched_too_late(edit, target)
        if not names:
            return edit.record

        record = edit.record
        origins: Origins = {}
        watermark = self.flush(but_last=len(halves))
        if earlier := self._rows.versions.open_before(target, watermark):
            record, origins = self._inheritance.inherit(record, names, earlier)

        # Without a schema, nothing says that the row has ever had those fields.
        lacking = [name for name in left_out if name not in origins]
        if lacking and edit.version is not None:
            self.missed.reasons[edit.offset] = f"it leaves out {lacking[0]!r}, whose value is in no open window"
            return None

        halves[-1].origins = origins
        return record

    def _halves(self, edit: Edit) -> list[Action]:
        """Return the action of an edit, after that of its delete if it has changed a row's key."""
        pair = self._actions[-2:]
        follows_delete = pair[0].change.operation == DELETE and pair[0].change.table == edit.change.table
        return pair if edit.has_new_key and follows_delete else pair[-1:]

    def _fetched_too_late(self, edit: Edit, target: RowVersion) -> list[str]:
        """Return the fetched columns whose values are too new, because a later update had changed them."""
        names = list(filter(self._needs, edit.fetched))
        if not names:
            return []

        before = self._latest.get((target.table, target.row))
        if before is None and (earlier := self._rows.versions.current(target)):
            before = self._inheritance.whole(earlier.partition, earlier.offset)
        if before is None:
            return []
        return self._inheritance.differing(names, before, edit.record)
