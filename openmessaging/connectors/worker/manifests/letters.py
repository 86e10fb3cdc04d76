"""Tells readers which tables have a row whose last change is a dead letter."""

from __future__ import annotations

from openmessaging.connectors.manifest import (
    NoticeKind,
)
from openmessaging.connectors.worker.manifests import notices
from openmessaging.connectors.worker.manifests.store import ManifestStore
from openmessaging.connectors.worker.task import Task


class LetterNotices:
    """Keeps the `DEAD_LETTERS` notices of a source task."""

    def __init__(self, task: Task, store: ManifestStore) -> None:
        self._task = task
        self._store = store
        self._noticed: set[str] | None = None
        """The source tables that may have a notice. None until the store is asked."""
        self.untold: set[str] = set()
        """The source tables that have dead letters, but no notice yet."""

    async def resume(self, source_tables: set[str]) -> None:
        """Post any notices that are missing for the dead letters of earlier tasks."""
        rows = self._task.dead_rows
        self.untold = {name for name in source_tables if rows and rows.has_table(name)}
        await self.post()

    async def post(self) -> None:
        """Store notices for the `untold` tables."""
        if not self.untold:
            return

        await self._store.refresh()  # a replay may have withdrawn a notice
        await self._store.post(NoticeKind.DEAD_LETTERS, self.untold)
        self._noticed = None
        self.untold.clear()

    async def settle(self) -> None:
        """Withdraw the notices of the tables whose dead letters were all replayed or superseded."""
        if self._noticed is None:
            self._noticed = self._store.subjects(NoticeKind.DEAD_LETTERS)

        rows = self._task.dead_rows
        if rows is not None and not all(map(rows.has_table, self._noticed)):
            await notices.settle_dead_letters(self._store, rows)
            self._noticed = None
