"""`Peers`: keeps the jobs that a worker sends from the other groups that send the same jobs themselves.

Each group of a queue runs every job, and so each one sends that job's next step. If every group also ran the steps of
the others, each step would run more often than the one before it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.tasks.store.changes import Changes, GroupPlan
from openmessaging.tasks.store.interface import JobQueue, JobStore

_ASK_AGAIN = 30.0
"""Seconds for which the groups of a queue are remembered."""


class Peers:
    """The other groups that run the jobs of a worker's queue. Where they cannot be listed, none are assumed."""

    def __init__(self, access_point: AccessPoint, store: JobStore, queue: JobQueue) -> None:
        self._access_point = access_point
        self._store = store
        self._queue = queue
        self._now = asyncio.get_running_loop().time
        self._known: dict[str, tuple[bool, float]] = {}
        """For each queue, whether peers send their own jobs there, and until when that is believed."""
        self._asking = asyncio.Lock()

    async def address(self, changes: Changes) -> Changes:
        """Return the changes that follow from a job, with those that its peers also make marked for this group."""
        if not changes.jobs or changes.is_for_all:
            return changes

        jobs = []
        for job in changes.jobs:
            is_shared = await self._is_shared(job.queue)
            jobs.append(replace(job, only_for=self._queue.group_name) if is_shared else job)

        entries = []
        for entry in changes.group_entries:
            is_shared_plan = isinstance(entry.value, GroupPlan) and await self._is_shared(entry.queue)
            entries.append(replace(entry, value=replace(entry.value, has_peers=True)) if is_shared_plan else entry)

        return replace(changes, jobs=jobs, group_entries=entries)

    async def _is_shared(self, target: str) -> bool:
        async with self._asking:
            is_shared, until = self._known.get(target, (False, self._now()))
            if self._now() < until:
                return is_shared

            with suppress(OMSRuntimeException):  # The account or the system may be unable to list queues.
                is_shared = await self._ask(target)
            self._known[target] = is_shared, self._now() + _ASK_AGAIN
            return is_shared

    async def _ask(self, target: str) -> bool:
        """Return whether other groups run jobs in a queue, and all of them also get the jobs of this worker's."""
        own = self._queue.group_name
        others = {queue.group for queue in await self._store.queues(target)} - {own, None}
        if not others or target == self._queue.name:
            return bool(others)

        # The workers of another queue may have another name for their group. They depend on the job that is sent here.
        driver = await self._access_point.get_driver()
        there = (await driver.describe_queue(target)).groups
        here = (await driver.describe_queue(self._queue.name)).groups
        working = others.intersection(there)
        return own in there and bool(working) and working.issubset(here)
