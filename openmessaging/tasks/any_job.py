"""The handle of a job whose task is not known beforehand."""

from __future__ import annotations

from functools import partial
from typing import Any

from openmessaging.model.timing import Seconds, seconds
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.job import Job
from openmessaging.tasks.owner import ControlAction, TaskOwner


class AnyJobHandle(JobHandle[Any]):
    """A job of any task, cron function or listener. `App.handle` describes the arguments."""

    def __init__(self, app: TaskOwner, job_id: str, kind: Any, queue: str | None, group: str | None) -> None:
        self.id = job_id
        self._app = app
        self._kind = kind
        self._queue = queue
        self._group = group

    def job(self, wait: Seconds = 0) -> Job[Any]:
        """See `JobHandle.job`."""
        return self._app.block(lambda: self.ajob(wait))

    async def ajob(self, wait: Seconds = 0) -> Job[Any]:
        """See `JobHandle.ajob`."""
        find = partial(self._app.job, self.id, self._kind, queue=await self._find_queue(), group=self._group)
        job: Job[Any] = await self._app.await_job(find, seconds(wait, "wait"))

        if self._kind is Any:
            return self._with_task_type(job)
        return job

    async def acancel(self) -> bool:
        """See `JobHandle.acancel`."""
        return await self._app.cancel_job(self.id, queue=await self._find_queue(), group=self._group)

    async def _control[T](self, action: ControlAction[T]) -> T | None:
        return await self._app.control(self.id, await self._find_queue(), self._group, action)

    async def _find_queue(self) -> str | None:
        return self._queue or await self._app.cron_queue_of(self.id)
