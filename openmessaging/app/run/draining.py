"""Decides when an app that runs with `--once` has nothing more to do."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from openmessaging.model.spi import GroupInfo
from openmessaging.tasks.worker.worker import Worker

logger = logging.getLogger("openmessaging.app")


@dataclass(frozen=True)
class Backlog:
    """What is left for one consumer group, and the worker that runs it if it has jobs."""

    group: GroupInfo
    worker: Worker | None

    def progress(self) -> object:
        """Return a value that changes when messages are handled. Offsets stand still behind a job that waits."""
        return self.group.committed_offsets, self.worker.ended_attempts if self.worker else 0

    async def has_work(self, quiet_seconds: float) -> bool:
        """Return whether a message that is not in flight can start, given the time since the app last made progress."""
        group, worker = self.group, self.worker
        if group.paused or not group.lag:
            return False
        if worker is not None and worker.is_busy():
            return True
        if worker is None or not worker.may_have_blocked_jobs():
            return self._due() > 0

        # The rate limit of a group is waited for, and leaves a claim empty just as the limit of a task does.
        if self._due() and group.rate_limit and quiet_seconds < 1 / group.rate_limit:
            return True
        return await worker.may_find_job()

    def log_waiting_jobs(self) -> None:
        """Say how many blocked jobs the run leaves, if any."""
        if self._due() and not self.group.paused:
            text = "%d job(s) of %s are left waiting for a limit or a debounce. Run a worker again later"
            logger.warning(text, self._due(), self.group.queue)

    def _due(self) -> int:
        return max(self.group.lag - self.group.retrying, 0)


async def any_has_work(backlogs: list[Backlog], quiet_seconds: float) -> bool:
    """Return whether anything runs or can start. See `Backlog.has_work`."""
    if any(each.group.in_flight for each in backlogs):
        return True

    for backlog in backlogs:
        if await backlog.has_work(quiet_seconds):
            return True
    return False
