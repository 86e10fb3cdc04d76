"""Detects that all slots of a worker are held by jobs that wait for jobs which need one of those slots."""

from __future__ import annotations

import logging
from collections.abc import Collection
from time import monotonic
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupInfo
from openmessaging.runtime.failures import LogLimiter
from openmessaging.runtime.slots import Slots
from openmessaging.tasks.job import INSTEAD_OF_WAITING
from openmessaging.tasks.worker.execution import AwaitedJob, Execution

if TYPE_CHECKING:
    from openmessaging.tasks.worker.services import WorkerServices

logger = logging.getLogger("openmessaging.app")

_PATIENCE = 2.0
"""Seconds in which a worker with a free slot would have taken a due job."""


class _Stall:
    """A time in which the same executions fill all slots and wait."""

    def __init__(self, executions: set[Execution]) -> None:
        self.executions = executions
        self.since = monotonic()
        self.has_other_workers = False
        self._lag = 0

    def observe(self, groups: Collection[GroupInfo]) -> None:
        """Look for signs of other workers: jobs that they hold, or have finished since the last look."""
        in_flight = sum(group.in_flight for group in groups)
        lag = sum(group.lag for group in groups)
        if in_flight > len(self.executions) or lag < self._lag:
            self.has_other_workers = True
        self._lag = lag


class Deadlocks:
    """Watches the queues that share `slots` slots. It works only when a job reports a wait."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.queues: dict[str, WorkerServices] = {}
        """Those that are served now, by their full names."""
        self._stall = _Stall(set())
        self._warnings = LogLimiter(60.0)

    async def must_give_up(self, execution: Execution, awaited: AwaitedJob) -> bool:
        """Whether an execution must stop waiting, because nothing else would ever free a slot for the awaited job."""
        if not self._needs_slot(awaited) or not self._blocked():
            return False

        groups = await self._describe_groups()
        group = groups.get(awaited.queue)
        if group is not None and not _has_due_jobs(group):
            return False

        blocked = self._blocked()
        if blocked != self._stall.executions:
            self._stall = _Stall(blocked)
        self._stall.observe(groups.values())

        problem = self.problem()
        if problem is None:
            return False

        self._warnings.suppressed(monotonic())
        if self._warnings.passes(awaited.queue, monotonic()):
            logger.warning("%s: %s", awaited.queue, problem)

        # A worker that is busy now will get to the job later, and so will an idle one when a limit allows it.
        if group is None or self._stall.has_other_workers or _is_limited(group, self.queues[awaited.queue]):
            return False

        # One free slot is enough, so the other jobs go on waiting.
        execution.awaited_jobs.pop(awaited.id, None)
        self._stall = _Stall(set())
        return True

    def problem(self) -> str | None:
        """Describe the stall, if there is one."""
        if self._stall.executions and self._stall.executions != self._blocked():
            self._stall = _Stall(set())
        if not self._stall.executions or monotonic() < self._stall.since + _PATIENCE:
            return None

        tasks = ", ".join(sorted({str(execution.job.task) for execution in self._stall.executions}))
        cause = f"all {self._slots} slot(s) of this worker are held by jobs of {tasks} that wait for other jobs"
        return f"{cause}, which need a slot too. {INSTEAD_OF_WAITING}"

    def _blocked(self) -> set[Execution]:
        """Return the running executions if they fill the slots and all wait for this worker, and otherwise none."""
        running = {execution for queue in self.queues.values() for execution in queue.executions.running()}
        if len(running) < self._slots:
            return set()

        running_ids = {execution.job.id for execution in running}
        for execution in running:
            if not any(self._needs_slot(job) or job.id in running_ids for job in execution.awaited_jobs.values()):
                return set()
        return running

    def _needs_slot(self, job: AwaitedJob) -> bool:
        return job.queue in self.queues and not job.is_running

    async def _describe_groups(self) -> dict[str, GroupInfo]:
        """Return the group of each queue, or none if the system cannot tell what other workers hold."""
        groups = {}
        for name, services in list(self.queues.items()):
            access_point = services.client.access_point
            try:
                driver = await access_point.get_driver()
                if access_point.is_own or driver.job_table is not None:
                    groups[name] = await driver.describe_group(name, services.queue.group_name)
            except OMSRuntimeException:  # The right to receive may not include this.
                return {}
        return groups


_by_slots: WeakKeyDictionary[Slots, Deadlocks] = WeakKeyDictionary()


def deadlocks_of(slots: Slots) -> Deadlocks:
    """Return the one detector of all queues that share some slots."""
    return _by_slots.setdefault(slots, Deadlocks(slots.size))


def _has_due_jobs(group: GroupInfo) -> bool:
    return not group.paused and group.lag > group.in_flight + group.retrying


def _is_limited(group: GroupInfo, services: WorkerServices) -> bool:
    """Whether a limit may keep the due jobs of a queue from an idle worker."""
    limited_tasks = [task for task in services.tasks.by_name.values() if task.options.limit is not None]
    limited_queues = {services.client.full_name(queue) for task in limited_tasks for queue in task.queues}
    return group.rate_limit is not None or services.queue.name in limited_queues
