"""The handle of a job whose task is not known beforehand."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.timing import Seconds, seconds
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.job import Job, JobState
from openmessaging.tasks.owner import ControlAction

if TYPE_CHECKING:
    from openmessaging.app.job_methods import JobMethods

T = TypeVar("T")


class AnyJobHandle(JobHandle[Any]):
    """A job of any task, cron function or listener. `App.handle` describes the arguments."""

    _app: JobMethods

    def __init__(self, app: JobMethods, job_id: str, kind: Any, queue: str | None, group: str | None) -> None:
        self.id = job_id
        self._app = app
        self._kind = kind
        self._queue = queue
        self._group = group

    def job(self, wait: Seconds = 0) -> Job[Any]:
        """See `JobHandle.job`."""
        return self._app._block(lambda: self.ajob(wait))

    async def ajob(self, wait: Seconds = 0) -> Job[Any]:
        """See `JobHandle.ajob`."""
        find = partial(self._app.job, self.id, self._kind, queue=await self._find_queue(), group=self._group)
        job: Job[Any] = await self._app._await_job(find, seconds(wait, "wait"))

        if self._kind is Any:
            return self._with_task_type(job)
        return job

    async def acancel(self) -> bool:
        """See `JobHandle.acancel`."""
        return await self._app.cancel_job(self.id, queue=await self._find_queue(), group=self._group)

    async def _control(self, action: ControlAction[T]) -> T | None:
        return await self._app._control_job(self.id, await self._find_queue(), self._group, action)

    async def _find_queue(self) -> str | None:
        """Return the `queue` for `App.job`, which by itself does not search those of cron functions."""
        app = self._app._declared()
        if self._queue is not None or app.tasks.queue_of(self.id) or app.tasks.is_eager:
            return self._queue

        cron_queues = [listener.queues[0] for listener in app.listeners if listener.is_cron]
        for queue in cron_queues:
            with suppress(OMSDestinationException, OMSSecurityException, OMSUnsupportException):  # It keeps no state.
                job = await self._app.job(self.id, queue=queue)
                if job.state is not JobState.UNKNOWN:
                    return queue

        has_other_jobs = app.tasks.keep_results or any(listener.keep_results for listener in app.listeners)
        if cron_queues and not has_other_jobs:
            return cron_queues[0]  # The job is unknown there, whereas a search of no queue would be refused.
        return None
