"""Detects that jobs fill a worker's slots or a task's limit while they wait for jobs that need the same.

Such a stall is reported, but no wait is cut short: another worker may still come to the awaited jobs.
"""

from __future__ import annotations

import logging
import math
from time import monotonic
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import read_call
from openmessaging.model.jobs.types import ENDED
from openmessaging.runtime.slots import Slots
from openmessaging.tasks.job import INSTEAD_OF_WAITING
from openmessaging.tasks.worker.execution import AwaitedJob, Execution

if TYPE_CHECKING:
    from openmessaging.tasks.worker.services import WorkerServices

logger = logging.getLogger("openmessaging.app")

_PATIENCE = 2.0
"""Seconds in which a worker with a free slot would have taken a due job."""
_WARNING_INTERVAL = 60.0


class _Stall:
    """A time in which the same executions fill all slots and wait."""

    def __init__(self, executions: set[Execution]) -> None:
        self.executions = executions
        self.since = monotonic()


class Deadlocks:
    """Watches the queues that share `slots` slots. It works only when a job reports a wait."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.queues: dict[str, WorkerServices] = {}
        """Those that are served now, by their full names."""
        self._stall = _Stall(set())
        self._warned_at: dict[str | None, float] = {}
        """When each task's limit was last warned of. None stands for the slots."""

    async def check_limit(self, waiter: Execution, services: WorkerServices) -> None:
        """Log a warning if this worker's jobs fill the limit of `waiter`, and all wait for jobs under that limit."""
        job = waiter.job
        limit = job.definition.options.limit if job.definition else None
        if limit is None or limit.concurrency is None:
            return

        by_key = limit.key is not None
        holders = [each for each in services.executions.running() if each.job.task == job.task]
        if by_key:
            holders = [each for each in holders if each.job.call.key == job.call.key]
        if len(holders) < limit.concurrency:
            return

        for holder in holders:
            if not await _waits_for_own_limit(holder, services, by_key=by_key):
                return

        if self._may_warn(job.task):
            logger.warning(
                "the job %s of %s waits for a job with the same %s, but waiting jobs fill its Limit(concurrency=%d), "
                "so no other can start. Chain the jobs as steps, as in first.step().then(second)",
                job.id,
                job.task,
                f"key {job.call.key!r}" if by_key else "task",
                limit.concurrency,
            )

    async def check_slots(self, awaited: AwaitedJob) -> None:
        """Take note of a wait, and log a warning if it has stalled this worker."""
        if not self._needs_slot(awaited) or not self._blocked():
            return
        if not await _may_have_due_jobs(self.queues[awaited.queue]):
            return

        blocked = self._blocked()
        if blocked != self._stall.executions:
            self._stall = _Stall(blocked)

        problem = self.problem()
        if problem is not None and self._may_warn(None):
            logger.warning("%s: %s", awaited.queue, problem)

    def problem(self) -> str | None:
        """Describe the stall, if there is one."""
        if self._stall.executions and self._stall.executions != self._blocked():
            self._stall = _Stall(set())
        if not self._stall.executions or monotonic() < self._stall.since + _PATIENCE:
            return None

        tasks = ", ".join(sorted({str(execution.job.task) for execution in self._stall.executions}))
        cause = f"all {self._slots} slot(s) of this worker are held by jobs of {tasks} that wait for other jobs"
        return f"{cause}, which need a slot too. {INSTEAD_OF_WAITING}"

    def _may_warn(self, task: str | None) -> bool:
        now = monotonic()
        if now < self._warned_at.get(task, -math.inf) + _WARNING_INTERVAL:
            return False

        self._warned_at[task] = now
        return True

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


_by_slots: WeakKeyDictionary[Slots, Deadlocks] = WeakKeyDictionary()


def deadlocks_of(slots: Slots) -> Deadlocks:
    """Return the one detector of all queues that share some slots."""
    return _by_slots.setdefault(slots, Deadlocks(slots.size))


async def _waits_for_own_limit(holder: Execution, services: WorkerServices, *, by_key: bool) -> bool:
    """Return whether a job waits for an unfinished one that counts against the same limit."""
    for awaited in list(holder.awaited_jobs.values()):
        found = await services.store.get([services.queue], awaited.id)
        job = next(iter(found.values()), None)
        if job is None or job.state in ENDED or job.task != holder.job.task:
            continue
        if not by_key or read_call(job.call or b"{}").key == holder.job.call.key:
            return True
    return False


async def _may_have_due_jobs(services: WorkerServices) -> bool:
    """Return False if the store tells that no job of a queue could start now, even with a free slot."""
    access_point = services.client.access_point
    try:
        driver = await access_point.get_driver()
        if not access_point.is_own and driver.job_table is None:
            return True
        group = await driver.describe_group(services.queue.name, services.queue.group_name)
    except OMSRuntimeException:  # The right to receive may not include this.
        return True

    return not group.paused and group.lag > group.in_flight + group.retrying
