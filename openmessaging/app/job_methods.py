"""The methods of an app that ask for jobs and cancel them."""

from __future__ import annotations

from functools import cached_property
from typing import Any, overload
from uuid import UUID

from openmessaging.app.sender import Sender
from openmessaging.app.task_owner import AppTaskOwner, checked_id
from openmessaging.model.timing import Seconds, seconds
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.job import RESULT_TIMEOUT, Job


class JobMethods(Sender):
    """The job methods of `App`. A job is a call of a task, or a message to a listener with `keep_results`."""

    @overload
    def handle[T](
        self, job_id: str | UUID, kind: type[T], *, queue: str | None = None, group: str | None = None
    ) -> JobHandle[T]: ...
    @overload
    def handle(
        self, job_id: str | UUID, kind: Any = Any, *, queue: str | None = None, group: str | None = None
    ) -> JobHandle[Any]: ...
    def handle(
        self, job_id: str | UUID, kind: Any = Any, *, queue: str | None = None, group: str | None = None
    ) -> JobHandle[Any]:
        """Return the handle of a job of any task, cron function or listener. This does no I/O.

        ```python
        print(app.handle(job_id).job().state)
        ```

        For an id that comes from a user, prefer `Task.handle`, which finds only that task's jobs, chains and groups.

        Args:
            job_id: The job's id: `JobHandle.id` for a task, or the `message_id` of a send for a listener.
            kind: The type to which the result is converted. Default: the return type of the job's task.
            queue: The job's queue, which may belong to another app. Default: all queues of this app are searched.
            group: The job's consumer group. It is needed only if several groups keep results for the queue.
        """
        from openmessaging.tasks.any_job import AnyJobHandle  # A process that only enqueues needs none of it.

        if isinstance(job_id, UUID):
            job_id = str(job_id)
        return AnyJobHandle(self._jobs, checked_id(job_id), kind, queue, group)

    @overload
    async def job[T](
        self, job_id: str, kind: type[T], *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[T]: ...
    @overload
    async def job(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]: ...
    async def job(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]:
        """Return a job's state, progress and result. Any process may call this, without starting the app.

        In new code, prefer `handle(job_id).ajob()`, which is named like all other calls about jobs.

        Args:
            job_id: The job's id: `JobHandle.id` for a task, or the `message_id` of a send for a listener. Any other
                string gives the state `unknown`.
            kind: The type to which the result is converted. A result of another type raises the codec's error.
                Default: any type.
            wait: The seconds to wait for the job to end. After that time, the job is returned as it is. The wait ends
                early if the caller is itself a job, and holds the slot that the awaited job needs. Default: 0.
            queue: The job's queue, which may belong to another app. Default: the queues of all tasks and listeners that
                keep results are searched.
            group: The job's consumer group. It is needed only if several groups keep results for the queue.

        Raises:
            OMSRuntimeException: No task or listener keeps results, or several groups have the job and none is named
                (`ErrorKind.BAD_ARGUMENT`).
            OMSDestinationException: The queue keeps no results (`ErrorKind.NOT_FOUND`).
        """
        return await self._jobs.job(job_id, kind, wait=wait, queue=queue, group=group)

    @overload
    def job_sync[T](
        self, job_id: str, kind: type[T], *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[T]: ...
    @overload
    def job_sync(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]: ...
    def job_sync(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]:
        """Return a job's state from sync code. It blocks, and raises the errors of `job` and `send_sync`."""
        return self._block(lambda: self.job(job_id, kind, wait=wait, queue=queue, group=group))

    @overload
    async def job_result[T](
        self, job_id: str, kind: type[T], *, timeout: Seconds = ..., queue: str | None = None, group: str | None = None
    ) -> T: ...
    @overload
    async def job_result(
        self, job_id: str, *, timeout: Seconds = ..., queue: str | None = None, group: str | None = None
    ) -> Any: ...
    async def job_result(
        self,
        job_id: str,
        kind: Any = Any,
        *,
        timeout: Seconds = RESULT_TIMEOUT,
        queue: str | None = None,
        group: str | None = None,
    ) -> Any:
        """Wait for a job to finish, and return its result.

        In new code, prefer `handle(job_id).aresult()`.

        Args:
            job_id: The job's id, as for `job`.
            kind: The type to which the result is converted. Default: any type.
            timeout: The seconds to wait. Default: 30.
            queue: The job's queue, as for `job`.
            group: The job's consumer group, as for `job`.

        Raises:
            OMSRemoteException: The job has failed for good, or was cancelled (`ErrorKind.INTERNAL`).
            OMSTimeOutException: The job has not ended in time (`ErrorKind.TIMEOUT`). It is not cancelled.
            OMSDestinationException: The job is unknown (`ErrorKind.NOT_FOUND`). The errors of `job` can occur too.
        """
        length = seconds(timeout, "timeout")
        return self._jobs.result_of(await self.job(job_id, kind, wait=length, queue=queue, group=group), length)

    @overload
    def job_result_sync[T](
        self, job_id: str, kind: type[T], *, timeout: Seconds = ..., queue: str | None = None, group: str | None = None
    ) -> T: ...
    @overload
    def job_result_sync(
        self, job_id: str, *, timeout: Seconds = ..., queue: str | None = None, group: str | None = None
    ) -> Any: ...
    def job_result_sync(
        self,
        job_id: str,
        kind: Any = Any,
        *,
        timeout: Seconds = RESULT_TIMEOUT,
        queue: str | None = None,
        group: str | None = None,
    ) -> Any:
        """Wait for a job's result from sync code. It blocks, and raises the errors of `job_result` and `send_sync`."""
        return self._block(lambda: self.job_result(job_id, kind, timeout=timeout, queue=queue, group=group))

    async def cancel_job(self, job_id: str, *, queue: str | None = None, group: str | None = None) -> bool:
        """Cancel a job, or all of the chain or group that has this id. In new code, prefer `handle(job_id).acancel()`.

        A waiting job never starts, even if no worker is running now. Of a running job, the child process is ended or
        the coroutine is cancelled. A function in a thread goes on until it checks `JobContext.cancelled`, and its
        result is dropped. A job that finishes before its worker learns of the cancellation counts as done, and so does
        a running batch.

        This raises the same errors as `job`.

        Args:
            job_id: The job's id, as for `job`.
            queue: The job's queue, as for `job`.
            group: The consumer group in which to cancel the job. Default: every group that has it.

        Returns:
            False if the job is already done, has failed or is unknown, and otherwise True.
        """
        return await self._jobs.cancel_job(job_id, queue=queue, group=group)

    def cancel_job_sync(self, job_id: str, *, queue: str | None = None, group: str | None = None) -> bool:
        """Cancel a job from sync code. It blocks, and raises the errors of `cancel_job` and `send_sync`."""
        return self._block(lambda: self.cancel_job(job_id, queue=queue, group=group))

    @cached_property
    def _jobs(self) -> AppTaskOwner:
        """What the app's tasks and handles get in place of the app itself."""
        return AppTaskOwner(self)
