"""Tells readers when a capture's queues are behind its database: it has failed, has stopped, or is catching up."""

from __future__ import annotations

import asyncio

from openmessaging.connectors.manifest import NOT_CURRENT, NoticeKind
from openmessaging.connectors.worker.errors import describe, logger
from openmessaging.connectors.worker.manifests.notices import is_capture
from openmessaging.connectors.worker.manifests.store import ManifestStore, where_available
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import OMSRuntimeException

_END_TIMEOUT = 5.0
"""Seconds for a task's last notice, since a broker that is down must not keep the task from ending."""


class Freshness:
    """Keeps the `NOT_CURRENT` notices of a source task. It does nothing unless that is a capture with manifests."""

    def __init__(self, task: Task, store: ManifestStore) -> None:
        self._task = task
        self._store = store

    async def note_start(self) -> None:
        """Store that the task is catching up. A `FAILED` notice stays, since the task may fail again."""
        await self._replace(NoticeKind.STOPPED, by=NoticeKind.CATCHING_UP)

    async def note_caught_up(self) -> None:
        """Store that the task has committed all that was in the database's log when it started."""
        await self._replace(*NOT_CURRENT)

    async def note_end(self, *, has_failed: bool) -> None:
        """Store that the task has failed or stopped, or log why that is not possible."""
        kind = NoticeKind.FAILED if has_failed else NoticeKind.STOPPED
        try:
            async with asyncio.timeout(_END_TIMEOUT):
                await self._replace(NoticeKind.CATCHING_UP, by=kind)
        except (OMSRuntimeException, OSError) as failure:
            logger.warning("%s cannot tell its readers that it has %s: %s", self._task.key, kind, describe(failure))

    async def _replace(self, *outdated: NoticeKind, by: NoticeKind | None = None) -> None:
        task, store = self._task, self._store
        if not is_capture(task.pipeline) or task.context.task != 0:
            return

        with where_available():
            await task.member.confirm()
            await store.refresh()
            await store.open(*task.pipeline.queues)
            if by is not None and store.manifests():
                await store.post(by)
            for kind in outdated:
                await store.withdraw(kind)
