"""`JobHandle`: what enqueuing a task returns. It looks the job up, waits for its result, or cancels it.

A handle holds only the job's id and queue. Each call asks the store, through the app that owns the task.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, TypeVar, cast

from msgspec.structs import replace

from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.operations import LARGEST_PAGE
from openmessaging.model.jobs.types import JobState
from openmessaging.model.timing import Seconds, seconds
from openmessaging.tasks.context import current
from openmessaging.tasks.job import PROGRESS, RESULT_TIMEOUT, Job, checked_state, decode_job
from openmessaging.tasks.owner import ControlAction, TaskOwner
from openmessaging.tasks.workflows.outcome import WorkflowProgress

logger = logging.getLogger("openmessaging.app")

R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")


@explains_attributes("handle")
class JobHandle(Generic[R_co]):
    """A reference to a job, with which you can get its state, wait for its result or cancel it.

    ```python
    handle = add.enqueue(2, 3)
    print(handle.job().state)
    print(handle.result(timeout=10))
    ```

    `Task.enqueue` returns a handle. In another process, get one from the job's id with `Task.handle` or `App.handle`.
    Each method blocks, and has a version for asyncio whose name begins with `a`.

    If the task has `keep_results=None`, nothing is stored about its jobs, and the methods raise `OMSRuntimeException`
    (`ErrorKind.BAD_ARGUMENT`).
    """

    id: str
    """The job's id. For a chain or a group, this is the id of the last step."""
    _app: TaskOwner
    _queue: str | None
    _group: str | None = None
    _convert_result: Callable[[Any], R_co] | None
    """Converts a stored result to the task's return type. It is None if the task keeps no results."""
    _may_show: Callable[[Job[Any]], Awaitable[bool]] | None = None
    """Tells whether the handle may show and cancel a job. It is set if the id came from the user."""
    _is_uncommitted: Callable[[], bool] | None = None
    """Tells whether the Django transaction that has stored the job is still open."""
    _awaits_commit = False
    """Whether the job has `on_commit`, and is not sent yet."""
    _is_withdrawn = False
    """Whether the job was cancelled before that commit, so that it is never sent."""

    def __repr__(self) -> str:
        return f"<JobHandle {self.id}>"

    def job(self, wait: Seconds = 0) -> Job[R_co]:
        """Return the job's current state, with its progress, result, error and attempts.

        Args:
            wait: The seconds to wait for the job to end. After that time, the job is returned as it is. Default: 0.

        Returns:
            A snapshot of the job. Its state is `unknown` if the id was never used, or the job is no longer kept.
        """
        timeout = seconds(wait, "wait")
        deadline = time.monotonic() + timeout

        job = self._find_directly(timeout)
        if job is not None:
            is_final = job.ended or job.state is JobState.UNKNOWN
            if is_final or time.monotonic() >= deadline:
                return job

        time_left = max(deadline - time.monotonic(), 0.0)
        return self._app.block(lambda: self.ajob(time_left))

    async def ajob(self, wait: Seconds = 0) -> Job[R_co]:
        """Return the job's current state from asyncio. See `job`."""
        self._require_state()
        find = partial(self._app.job, self.id, queue=self._queue)
        timeout = seconds(wait, "wait")

        if self._is_uncommitted and self._is_uncommitted():  # A lookup could wait for that transaction's connection.
            return Job(self.id, JobState.UNKNOWN)

        if timeout and await self._is_hidden():
            return Job(self.id, JobState.UNKNOWN)

        job = await self._app.await_job(find, timeout)
        if self._may_show is not None and not await self._may_show(job):
            return Job(self.id, JobState.UNKNOWN)
        return self._typed(job)

    def _find_directly(self, wait: float) -> Job[R_co] | None:
        """Look the job up on this thread, which is faster. Returns None if the lookup needs the event loop."""
        self._require_state()
        if self._queue is None or (self._is_uncommitted and self._is_uncommitted()):
            return None
        if wait and current.get(None) is not None:  # A job has to tell its worker that it waits.
            return None

        tasks = self._app.registry()
        if tasks.is_eager:
            return None

        client = self._app.client()
        queue = client.queue(tasks, self._queue)
        record = client.find_directly(queue, self.id, wait)
        if record is None:
            return None
        return self._typed(decode_job(record, queue, PROGRESS))

    def _typed(self, job: Job[Any]) -> Job[R_co]:
        """Convert the result of a finished job to its task's return type."""
        if job.state is not JobState.DONE:
            return job

        convert_result = self._require_state()
        may_be_of_another_task = self._may_show is not None and job.task is not None
        if may_be_of_another_task:
            task = self._app.registry().by_name.get(job.task or "")
            if task is None:  # It is a group, or a task that this process has not imported.
                return job
            convert_result = task.parameters.result

        return replace(job, result=convert_result(job.result))

    def result(self, timeout: Seconds = RESULT_TIMEOUT) -> R_co:
        """Wait for the job to finish, and return what its task returned.

        Args:
            timeout: The seconds to wait. Default: 30.

        Raises:
            OMSRemoteException: The job has failed for good, or was cancelled (`ErrorKind.INTERNAL`). For a failed job,
                the message has the task's error.
            OMSTimeOutException: The job has not ended in time (`ErrorKind.TIMEOUT`). It is not cancelled, and you can
                wait again.
            OMSDestinationException: The job is unknown, for example because it ended more than `keep_results` seconds
                ago (`ErrorKind.NOT_FOUND`).
        """
        length = seconds(timeout, "timeout")
        return cast(R_co, self._app.result_of(self.job(length), length))

    async def aresult(self, timeout: Seconds = RESULT_TIMEOUT) -> R_co:
        """Wait for the job's result from asyncio. See `result`."""
        length = seconds(timeout, "timeout")
        return cast(R_co, self._app.result_of(await self.ajob(length), length))

    def cancel(self) -> bool:
        """Cancel the job and the steps after it. The handle of a chain or a group cancels all of its steps.

        A waiting job never starts. A running job is stopped unless it finishes first: its child process is ended, or
        its coroutine is cancelled. A job in a thread cannot be stopped, and should check `current_job().cancelled`.

        Returns:
            False if the job is already done, has failed or is unknown, and otherwise True.

        Raises:
            OMSRuntimeException: The app has a `django://` URL, and the `atomic` block that enqueued the job has not
                ended (`ErrorKind.BAD_ARGUMENT`).
        """
        return self._app.block(self.acancel)

    async def acancel(self) -> bool:
        """Cancel the job from asyncio. See `cancel`."""
        if self._awaits_commit or self._is_withdrawn:
            self._is_withdrawn = True
            return True

        if self._is_uncommitted and self._is_uncommitted():
            step = "Roll back the `atomic` block that has enqueued it, or cancel it after the commit"
            raise bad_argument(f"the job {self.id} cannot be cancelled before its commit", next_step=step)

        self._require_state()
        if await self._is_hidden():
            # The caller may have meant a chain from before 0.6.0, whose last step can look like a lone job.
            logger.warning(
                "the job %s was not cancelled, because it belongs to another task. If that is intended, as for the "
                "last step of a chain, write app.handle(id).cancel()",
                self.id,
            )
            return False

        return await self._app.cancel_job(self.id, queue=self._queue)

    def retry(self) -> int:
        """Run a failed job again. The handle of a chain or a group retries all of its failed jobs.

        The steps that failed because of a retried job wait again, and the workflow goes on once that job is done. Jobs
        that are done are not repeated.

        Returns:
            The number of jobs that were retried. A job that has expired or was cancelled cannot be retried.

        Raises:
            OMSDestinationException: The job is unique, and another job has its key now (`ErrorKind.ALREADY_EXISTS`).
        """
        return self._app.block(self.aretry)

    async def aretry(self) -> int:
        """Retry the job or its workflow from asyncio. See `retry`."""
        return await self._control(lambda control, _: control.retry(self.id)) or 0

    def run_now(self) -> bool:
        """Let a job start as soon as a worker is free, instead of at the end of its delay or its back-off.

        Returns:
            False if the job is running, has ended, is unknown or waits for an earlier step, and otherwise True.

        Raises:
            OMSRuntimeException: The job is debounced, and still waits for enqueues (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The system cannot move a job's time (`ErrorKind.UNSUPPORTED`).
        """
        return self._app.block(self.arun_now)

    async def arun_now(self) -> bool:
        """Let the job start now, from asyncio. See `run_now`."""
        return bool(await self._control(lambda control, _: control.run_now(self.id)))

    def workflow(self) -> WorkflowProgress | None:
        """Return how many jobs of the chain or group are done, failed, cancelled and unfinished.

        ```python
        progress = app.handle(workflow_id).workflow()
        print(f"{progress.done} of {progress.total}")
        ```

        This costs the same for a workflow of any size.

        Returns:
            None if the job is unknown or is not part of a workflow, if a release before 0.6.0 has enqueued it, or if
            its counts were deleted with one of its queues.
        """
        return self._app.block(self.aworkflow)

    async def aworkflow(self) -> WorkflowProgress | None:
        """Return the workflow's progress from asyncio. See `workflow`."""
        return await self._control(lambda control, job: control.progress(job))

    def members(self, state: JobState | str | None = None, *, limit: int = 100, after: str = "") -> list[Job[Any]]:
        """List the jobs of the chain or group, in the order in which they were given.

        Args:
            state: List only the jobs in this state. Default: all that are still kept.
            limit: The most jobs to return, from 1 to 1,000. Default: 100.
            after: The id of the last job of the previous page. Default: begin with the first job.

        Returns:
            The jobs, without failure handlers. The list is empty where `workflow` returns None.

        Raises:
            OMSRuntimeException: `state`, `limit` or `after` is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        return self._app.block(lambda: self.amembers(state, limit=limit, after=after))

    async def amembers(
        self, state: JobState | str | None = None, *, limit: int = 100, after: str = ""
    ) -> list[Job[Any]]:
        """List the workflow's jobs from asyncio. See `members`."""
        wanted = checked_state(state)
        if isinstance(limit, bool) or not isinstance(limit, int) or not 1 <= limit <= LARGEST_PAGE:
            raise bad_argument(f"limit: {limit!r} is not allowed", next_step="Give 1 to 1,000", field="limit")

        found = await self._control(lambda control, job: control.members(job, wanted, limit, after))
        return [self._with_task_type(decode_job(job.record, job.queue, PROGRESS)) for job in found or ()]

    def _with_task_type(self, job: Job[Any]) -> Job[Any]:
        """Convert the result of a job of any task to that task's return type."""
        task = self._app.registry().by_name.get(job.task or "")
        if task is None or job.state is not JobState.DONE:
            return job

        return replace(job, result=task.parameters.result(job.result))

    async def _control(self, action: ControlAction[T]) -> T | None:
        """Apply an action to the job. Returns None if the job is unknown, hidden or not stored yet."""
        self._require_state()
        is_uncommitted = self._awaits_commit or (self._is_uncommitted is not None and self._is_uncommitted())
        if is_uncommitted or await self._is_hidden():
            return None

        return await self._app.control(self.id, self._queue, self._group, action)

    async def _is_hidden(self) -> bool:
        """Return whether the job exists, and belongs to another task."""
        if self._may_show is None:
            return False

        job = await self._app.job(self.id, bytes, queue=self._queue)
        return not await self._may_show(job)

    def _require_state(self) -> Callable[[Any], R_co]:
        """Raise `ErrorKind.BAD_ARGUMENT` if the task stores nothing about its jobs. Returns `_convert_result`."""
        if self._convert_result is None:
            text = f"no state or result is stored for the job {self.id}"
            step = "Remove keep_results=None from the task or the app"
            raise bad_argument(text, next_step=step, field="keep_results")
        return self._convert_result


def new_handle(
    app: TaskOwner,
    job_id: str,
    queue: str | None,
    convert_result: Callable[[Any], R_co] | None,
) -> JobHandle[R_co]:
    """Make a handle. `JobHandle` has no constructor, because its parameters would become public."""
    handle: JobHandle[R_co] = JobHandle()
    handle.id = job_id
    handle._app = app
    handle._queue = queue
    handle._convert_result = convert_result
    return handle
