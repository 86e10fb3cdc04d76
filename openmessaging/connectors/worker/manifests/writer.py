"""Keeps the manifests of a source's tables in step with what its task commits.

Anything that marks a table as incomplete is stored before a commit, and anything that marks it as complete is stored
afterwards. So a crash leaves a manifest too cautious at worst, and the next task corrects it from the committed
offsets.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from openmessaging.connectors.captured import COLUMNS, UNLOGGED, table_of
from openmessaging.connectors.manifest import (
    MANIFESTS,
    NoticeKind,
)
from openmessaging.connectors.recopy import SNAPSHOT
from openmessaging.connectors.worker.errors import logger
from openmessaging.connectors.worker.manifests import notices
from openmessaging.connectors.worker.manifests.commit import Commit
from openmessaging.connectors.worker.manifests.copies import Copies
from openmessaging.connectors.worker.manifests.drafts import Drafts, Target
from openmessaging.connectors.worker.manifests.letters import LetterNotices
from openmessaging.connectors.worker.manifests.offsets import by_table, lost_change, reason_of
from openmessaging.connectors.worker.manifests.store import ManifestStore, is_unavailable
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import (
    OMSRuntimeException,
    OMSUnsupportException,
)
from openmessaging.model.message import Message
from openmessaging.records.record import Record


class ManifestWriter:
    """Writes the manifests of a source task. It does nothing unless the source reads tables.

    Args:
        task: The source task.
        store: The store of the pipeline's manifests.
        forecast: A function that applies the transforms to a table's truncate. The result shows which queues the table
            goes to, and with which columns.
    """

    def __init__(self, task: Task, store: ManifestStore, forecast: Callable[[Record], list[Record]]) -> None:
        self._task = task
        self._forecast = forecast
        self._store = store
        self._is_enabled = True
        self._is_announced = False
        self._drafts = Drafts(task, store)
        self._copies = Copies(task, self._drafts, store, forecast)
        self._letters = LetterNotices(task, store)
        self._polled: set[Target] = set()
        self.commit = Commit(task, self._drafts, self._polled)
        """Collects the messages of the task's next commit."""

    async def announce(self) -> None:
        """Make readers wait for a capture's new tables, even before its queues exist or its database has answered."""
        if notices.is_capture(self._task.pipeline) and self._task.context.task == 0:
            await self._attempt(self._announce)

    async def open(self) -> None:
        """Bring the manifests up to date with the committed offsets, after a crash or an upgrade."""
        offsets = self._task.context.offsets
        await self._attempt(partial(self._copies.prepare, offsets))
        if self._drafts.manifests:
            await self._attempt(self._resume_notices)
        await self.after_commit(offsets)

    def note_letter(self, source_table: str) -> None:
        """Record that the next commit has a dead letter in place of a change. `DeadRows` tracks its row."""
        if source_table:
            self._letters.untold.add(source_table)

    async def note_refused(self, message: Message) -> dict[str, Any]:
        """Mark a table as incomplete because the broker has refused one of its changes.

        Returns the offsets to commit together with the change's dead letter.
        """
        place = self._task.mq.full(message.destination), table_of(message.record.properties)
        tables = {target.source_table for target in self.commit.targets if (target.queue, target.table) == place}
        offsets = dict(map(lost_change, tables & self._copies.source_tables))
        await self.before_commit(offsets)
        return offsets

    async def before_commit(self, offsets: Mapping[str, Any]) -> None:
        """Store what readers must know before they see the commit's changes. `offsets` are part of that commit."""
        await self._attempt(partial(self._prepare, offsets))

    async def after_commit(self, offsets: Mapping[str, Any]) -> None:
        """Update the manifests once the changes and `offsets` are committed, and begin the next commit."""
        if self._drafts.manifests:
            await self._attempt(partial(self._confirm, offsets))
        self.commit = Commit(self._task, self._drafts, self._polled)

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step, and retry it during an outage. If manifests cannot be kept here, continue without them."""
        if not self._is_enabled:
            return
        try:
            await self._task.errors.persist(step)
        except OMSUnsupportException:
            self._is_enabled = False
        except OMSRuntimeException as failure:
            if not is_unavailable(failure):
                raise
            self._is_enabled = False
            text = "%s cannot write to %s, so queries and windows may treat a partly copied table as complete: %s"
            logger.warning(text, self._task.key, MANIFESTS, failure)

    async def _announce(self) -> None:
        pipeline, state = self._task.pipeline, self._task.member.store
        await state.offsets.refresh()
        await notices.announce(self._store, pipeline, state.source_offsets(pipeline.name), self._forecast)
        self._is_announced = True

    async def _resume_notices(self) -> None:
        await self._drafts.save()
        await self._store.withdraw(NoticeKind.DELETED)
        await self._store.withdraw(NoticeKind.PRUNED)
        await self._letters.resume(self._copies.source_tables)

    async def _prepare(self, offsets: Mapping[str, Any]) -> None:
        await self._copies.prepare(offsets)
        await self.commit.prepare(self._copies.source_tables)
        await self._note_findings(offsets)
        await self._drafts.save()

        if self._drafts.manifests:
            await self._letters.post()
        await self._end_announcement(offsets)

    async def _confirm(self, offsets: Mapping[str, Any]) -> None:
        await self.commit.confirm()
        await self._copies.confirm(offsets)
        for target in self._affected_by(offsets):
            self._drafts.update(target, reason=reason_of(target.source_table, self._task.context.offsets))
        await self._drafts.save()

        await self._letters.settle()

    async def _note_findings(self, offsets: Mapping[str, Any]) -> None:
        """Copy the unlogged changes and the migrations that `offsets` report into the manifests."""
        if self._letters.untold or by_table(offsets, UNLOGGED):  # a poll may not have sent a row since its start
            await self._drafts.load(self._task.pipeline.queues[0])

        for target in self._affected_by(offsets):
            if reason := reason_of(target.source_table, offsets):
                self._drafts.update(target, reason=reason)

        for name, columns in by_table(offsets, COLUMNS).items():
            for target in self._drafts.targets_of(name):
                self._drafts.update(
                    target, migration_times=tuple(each["time"] for each in columns.get("migrations", ()))
                )

    async def _end_announcement(self, offsets: Mapping[str, Any]) -> None:
        if self._is_announced and (self.commit.targets or any(by_table(offsets, SNAPSHOT).values())):
            # A source names all its tables before it begins with one, so they have their manifests now.
            await self._store.withdraw(NoticeKind.STARTING)
            self._is_announced = False

    def _affected_by(self, offsets: Mapping[str, Any]) -> list[Target]:
        names = by_table(offsets, SNAPSHOT) | by_table(offsets, UNLOGGED)
        return self._drafts.targets_of(*names) if names else []
