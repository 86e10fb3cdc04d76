"""Tracks the snapshot of each captured table in its manifests, from start to end."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from time import monotonic
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.manifest import (
    CopyState,
    NoticeKind,
)
from openmessaging.connectors.recopy import RECOPY, SNAPSHOT
from openmessaging.connectors.worker.manifests.drafts import Drafts, Target
from openmessaging.connectors.worker.manifests.offsets import by_table, copy_state
from openmessaging.connectors.worker.manifests.store import ManifestStore
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import (
    OMSDestinationException,
    OMSSecurityException,
)
from openmessaging.records.record import Record

_PROGRESS_EVERY = 2.0
"""The seconds between the progress updates that show waiting readers that a snapshot is still running."""


class Copies:
    """Creates the manifests of captured tables, and keeps the state of each snapshot in them."""

    def __init__(
        self, task: Task, drafts: Drafts, store: ManifestStore, forecast: Callable[[Record], list[Record]]
    ) -> None:
        self._task = task
        self._drafts = drafts
        self._store = store
        self._forecast = forecast
        self._progress_at = monotonic()
        self.source_tables: set[str] = set()
        """The names of the captured tables in their database."""

    async def prepare(self, offsets: Mapping[str, Any]) -> None:
        """Update the manifests for the snapshots that are about to start, and for new tables in `offsets`."""
        context = self._task.context
        if copies := context._copies:
            for name, truncate in copies.items():
                await self._begin_copy(name, truncate)
            context._copies = {}

        await self._add_tables(offsets)

    async def confirm(self, offsets: Mapping[str, Any]) -> None:
        """Update the manifests for the snapshots that have ended or advanced, once `offsets` are committed."""
        context = self._task.context
        snapshots = by_table(offsets, SNAPSHOT)
        for target in self._drafts.targets_of(*snapshots):
            snapshot = context.offsets.get(SNAPSHOT + target.source_table) or {}
            if snapshot.get("done") and self._drafts.manifests[target].state is CopyState.COPYING:
                await self._end_copy(target, copy_state(snapshot))

        if context.done or snapshots:
            self._show_progress()

    async def _add_tables(self, offsets: Mapping[str, Any]) -> None:
        """Give a manifest to each table that is known only by its offset."""
        for name, snapshot in by_table(offsets, SNAPSHOT).items():
            is_captured = "since" in snapshot or RECOPY in snapshot
            if name in self.source_tables or not is_captured:
                continue

            schema, _, table = name.partition(".")
            truncate = Record({}, extensions={"schema": schema, "table": table}, operation="truncate")
            targets = await self._targets(name, truncate)
            is_new = not self._task.context.offsets.get(SNAPSHOT + name)
            went_elsewhere = bool(self._drafts.targets_of(name) or self._store.subjects(NoticeKind.PRUNED))
            for target in targets:
                if is_new:
                    self._drafts.create(target, copy_state(snapshot), is_adopted=False)
                elif target not in self._drafts.manifests:
                    has_missed_copy = went_elsewhere and snapshot.get("done")
                    state = CopyState.NO_SNAPSHOT if has_missed_copy else copy_state(snapshot)
                    self._drafts.create(target, state, is_adopted=True)
            self.source_tables.add(name)

    async def _begin_copy(self, name: str, truncate: Record) -> None:
        """Record that a table is being copied, so that its readers know that rows are still missing.

        A snapshot that starts over also clears the recorded start of the table's messages. One that resumes keeps it.
        """
        snapshot = self._task.context.offsets.get(SNAPSHOT + name) or {}
        keeps_rows = "after" in snapshot
        for target, outline in (await self._targets(name, truncate)).items():
            if target not in self._drafts.manifests:
                self._drafts.create(target, CopyState.COPYING, is_adopted=keeps_rows)
            if outline.schema is not None:
                self._drafts.describe(target, outline)
                await self._provide(target.queue)

        for target in self._drafts.targets_of(name):
            self._drafts.update(target, state=CopyState.COPYING, ends={}, is_resumed="key" in snapshot)
            if not keeps_rows:
                self._drafts.update(target, starts={}, is_adopted=False, follows_truncate=RECOPY in snapshot)
                self._drafts.update(target, origin=None, witnesses=(), is_purged=False)
        self.source_tables.add(name)

    async def _end_copy(self, target: Target, state: CopyState) -> None:
        """Store the final state of a snapshot, and the offsets at which the queue's partitions end."""
        partitions = self._drafts.manifests[target].starts
        ends = {partition: await self._drafts.end_of(target.queue, partition) for partition in partitions}
        self._drafts.update(target, state=state, ends=ends, progress=0)

    def _show_progress(self) -> None:
        if monotonic() - self._progress_at < _PROGRESS_EVERY:
            return
        self._progress_at = monotonic()
        copying = [target for target, each in self._drafts.manifests.items() if each.state is CopyState.COPYING]
        if copying:
            self._drafts.update(copying[0], progress=self._drafts.manifests[copying[0]].progress + 1)

    async def _targets(self, name: str, truncate: Record) -> dict[Target, Record]:
        """Return the manifest key for each queue that a table goes to, with its truncate as it would arrive there."""
        default_queue = self._task.pipeline.queues[0]
        await self._drafts.load(default_queue)

        targets = {}
        for outline in self._forecast(replace(truncate, queue=default_queue)):
            queue = self._task.mq.full(outline.queue or default_queue)
            await self._drafts.load(queue)
            targets[Target(queue, table_of(outline.extensions), name)] = outline
        return targets

    async def _provide(self, queue: str) -> None:
        """Create a queue as a first send would, so that readers find a table that is empty or not yet copied."""
        driver = await self._task.mq.get_driver()
        with suppress(OMSDestinationException, OMSSecurityException):
            count = driver.partition_count(queue)
            if not isinstance(count, int):
                await count
