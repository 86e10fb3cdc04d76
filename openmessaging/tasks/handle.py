"""`JobHandle`: what enqueuing a task returns."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Generic, TypeVar, cast

from msgspec.structs import replace

from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.types import JobState
from openmessaging.model.timing import Seconds, seconds
from openmessaging.tasks.context import current
from openmessaging.tasks.job import PROGRESS, RESULT_TIMEOUT, Job, decode_job
from openmessaging.tasks.owner import TaskOwner

R_co = TypeVar("R_co", covariant=True)


@explains_attributes("handle")
class JobHandle(Generic[R_co]):
    """A job of a task. `Task.enqueue` returns it, and `Task.handle` makes it again from its id in any process.

    Each method blocks, and has a twin for asyncio whose name begins with `a`. All raise OMSRuntimeException 1418 if the
    task has `keep_results=None`.
    """

    id: str
    """The id of the job; with steps, of the last."""
    _app: TaskOwner
    _queue: str | None
    _typed: Callable[[Any], R_co] | None
    """Gives a result its type; None if none is kept."""
    _earlier: Sequence[tuple[str, str]]
    """The ids and queues of the steps before it."""
    _owns: Callable[[Job[Any]], bool] | None = None
    """Tells whether a job belongs to its task, if the id came from the user."""
    _is_uncommitted: Callable[[], bool] | None = None
    """Tells whether the transaction of Django that has stored the job is still open."""
    _awaits_commit = False
    _is_withdrawn = False

    def __repr__(self) -> str:
        return f"<JobHandle {self.id}>"

    def job(self, wait: Seconds = 0) -> Job[R_co]:
        """Return the job's state, after waiting up to `wait` seconds for its end."""
        timeout = seconds(wait, "wait")
        deadline = time.monotonic() + timeout

        job = self._find_directly(timeout)
        if job is not None and (job.ended or job.state is JobState.UNKNOWN or time.monotonic() >= deadline):
            return job

        time_left = max(deadline - time.monotonic(), 0.0)
        return self._app._block(lambda: self.ajob(time_left))

    async def ajob(self, wait: Seconds = 0) -> Job[R_co]:
        """`job` for asyncio."""
        self._kept()
        find = partial(self._app.job, self.id, queue=self._queue)
        timeout = seconds(wait, "wait")
        if self._is_uncommitted and self._is_uncommitted():  # A lookup could wait for that transaction's connection.
            return Job(self.id, JobState.UNKNOWN)
        if timeout and await self._is_of_another_task():
            return Job(self.id, JobState.UNKNOWN)

        return self._own_and_typed(await self._app._await_job(find, timeout))

    def _find_directly(self, wait: float) -> Job[R_co] | None:
        """Look the job up on this thread. Returns None if that takes the event loop."""
        self._kept()
        if self._queue is None or (self._is_uncommitted and self._is_uncommitted()):
            return None
        if wait and current.get(None) is not None:  # A job has to tell its worker that it waits.
            return None

        tasks = self._app._task_registry()
        if tasks.is_eager:
            return None

        client = self._app._job_client()
        queue = client.queue(tasks, self._queue)
        record = client.find_directly(queue, self.id, wait)
        if record is None:
            return None
        return self._own_and_typed(decode_job(record, queue, PROGRESS))

    def _own_and_typed(self, job: Job[Any]) -> Job[R_co]:
        if self._owns is not None and not self._owns(job):
            return Job(self.id, JobState.UNKNOWN)
        if job.state is JobState.DONE:
            return replace(job, result=self._kept()(job.result))
        return job

    def result(self, timeout: Seconds = RESULT_TIMEOUT) -> R_co:
        """Wait up to `timeout` seconds for the job to be done, and return its result.

        Raises OMSRemoteException 1500 if it has failed or was cancelled; OMSTimeOutException 1410, after which the job
        goes on; OMSDestinationException 1404 if it is unknown.
        """
        length = seconds(timeout, "timeout")
        return cast(R_co, self._app._result_of(self.job(length), length, self._earlier))

    async def aresult(self, timeout: Seconds = RESULT_TIMEOUT) -> R_co:
        """`result` for asyncio."""
        length = seconds(timeout, "timeout")
        return cast(R_co, self._app._result_of(await self.ajob(length), length, self._earlier))

    def cancel(self) -> bool:
        """Cancel the job as `App.cancel_job` does, and the steps that were enqueued with it.

        With a `django://` URL, it raises OMSRuntimeException 1418 until the job's `atomic` block has ended.
        """
        return self._app._block(self.acancel)

    async def acancel(self) -> bool:
        """`cancel` for asyncio."""
        if self._awaits_commit or self._is_withdrawn:
            self._is_withdrawn = True
            return True

        if self._is_uncommitted and self._is_uncommitted():
            step = "Roll back the `atomic` block that has enqueued it, or cancel it after the commit"
            raise bad_argument(f"the job {self.id} cannot be cancelled before its commit", next_step=step)

        self._kept()
        if await self._is_of_another_task():
            return False

        cancelled = await self._app.cancel_job(self.id, queue=self._queue)
        for job_id, queue in reversed(self._earlier):  # so that none begins because an earlier one ends meanwhile
            await self._app.cancel_job(job_id, queue=queue)
        return cancelled

    async def _is_of_another_task(self) -> bool:
        if self._owns is None:
            return False

        job = await self._app.job(self.id, bytes, queue=self._queue)
        return job.state is not JobState.UNKNOWN and not self._owns(job)

    def _kept(self) -> Callable[[Any], R_co]:
        if self._typed is None:
            step = "Remove keep_results=None from the task or the app"
            raise bad_argument(f"nothing is kept of the job {self.id}", next_step=step, field="keep_results")
        return self._typed


def new_handle(
    app: TaskOwner,
    job_id: str,
    queue: str | None,
    typed: Callable[[Any], R_co] | None,
    earlier: Sequence[tuple[str, str]] = (),
) -> JobHandle[R_co]:
    """Make a handle. The class has no constructor, whose parameters would be public."""
    handle: JobHandle[R_co] = JobHandle()
    handle.id = job_id
    handle._app = app
    handle._queue = queue
    handle._typed = typed
    handle._earlier = earlier
    return handle
