"""The methods of an app that ask for jobs and cancel them, and those that its tasks need."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar, overload
from uuid import UUID

from openmessaging.app.declare.listener import job_queue, task_queues
from openmessaging.app.sender import Sender
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.formats.codec import Codec
from openmessaging.model.jobs.types import JobRecord
from openmessaging.model.timing import Seconds, seconds
from openmessaging.system.loops import runs_here
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.context import current
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.job import RESULT_TIMEOUT, Job, decode_job, result_of
from openmessaging.tasks.owner import ControlAction
from openmessaging.tasks.request import EnqueueRequest
from openmessaging.tasks.store.interface import JobQueue

if TYPE_CHECKING:
    from openmessaging.app.eager.history import JobHistory
    from openmessaging.app.eager.run import EagerRun

T = TypeVar("T")


class JobMethods(Sender):
    """The job methods of `App`. A job is a call of a task, or a message to a listener with `keep_results`."""

    @overload
    def handle(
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
        from openmessaging.app.any_job import AnyJobHandle  # A process that only enqueues needs none of it.

        if isinstance(job_id, UUID):
            job_id = str(job_id)
        return AnyJobHandle(self, _checked(job_id), kind, queue, group)

    @overload
    async def job(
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
        job_id = _checked(job_id)
        timeout = seconds(wait, "wait")
        if history := self._eager_history_for(job_id, queue):
            found_in, record = await history.find(job_id, timeout)
            return decode_job(record, found_in, self.codec, kind)

        codecs = self._job_queues(job_id, queue, group)
        tasks = self._task_registry()

        async def find(wait: float) -> Job[Any]:
            found_in, record = await self._run_connected(lambda client: client.find(list(codecs), job_id, wait, tasks))
            codec = self.codec if found_in is None else codecs.get(found_in, self.codec)
            return decode_job(record, found_in, codec, kind)

        waiter = current.get(None)
        if waiter is None:
            return await find(timeout)

        from openmessaging.tasks.waiting import wait_in_job

        return await wait_in_job(find, timeout, waiter._link)

    @overload
    def job_sync(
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
    async def job_result(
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
        return self._result_of(await self.job(job_id, kind, wait=length, queue=queue, group=group), length)

    @overload
    def job_result_sync(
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
        job_id = _checked(job_id)
        if history := self._eager_history_for(job_id, queue):
            return history.cancel(job_id)

        queues = list(self._job_queues(job_id, queue, group))
        return await self._run_connected(lambda client: client.cancel(queues, job_id, self._task_registry()))

    def cancel_job_sync(self, job_id: str, *, queue: str | None = None, group: str | None = None) -> bool:
        """Cancel a job from sync code. It blocks, and raises the errors of `cancel_job` and `send_sync`."""
        return self._block(lambda: self.cancel_job(job_id, queue=queue, group=group))

    def _eager_history_for(self, job_id: str, queue: str | None) -> JobHistory | None:
        """Return the history of eager jobs, or None if the store may have the job, as it has those of listeners."""
        app = self._declared()
        if not app.tasks.is_eager:
            return None

        queue = queue or app.tasks.queue_of(job_id)
        if queue is None:
            may_be_stored = any(listener.keep_results for listener in app.listeners)
        else:
            may_be_stored = queue not in (*app.tasks.queues, *app.tasks.defaults.queue)

        if may_be_stored and app._eager_history.get(job_id) is None:
            return None
        return app._eager_history

    def _eager_run(self, request: EnqueueRequest) -> EagerRun:
        from openmessaging.app.eager.run import EagerRun

        app = self._declared()
        return EagerRun(app, self._job_client(), app._eager_history, request)

    def _job_queues(self, job_id: str, queue: str | None, group: str | None) -> dict[JobQueue, Codec]:
        """Return the queues in which to look for a job, each with the codec of its results."""
        app = self._declared()
        client = self._job_client()
        full_name = client.access_point.full

        if queue is None:
            queue = app.tasks.queue_of(job_id)
        if queue in app.tasks.queues and group in (None, app.tasks.group):
            return {client.queue(app.tasks, queue): app.codec}

        wanted = None if queue is None else full_name(queue)
        found = {}
        for listener in (*app.listeners, *task_queues(app.tasks, app.codec)):
            if listener.keep_results is None or group not in (None, listener.group):
                continue
            for name in map(full_name, listener.queues):
                if wanted in (None, name):
                    found[job_queue(listener, name)] = listener.codec

        if found:
            return found
        if wanted is not None:  # It is another app's.
            return {JobQueue(wanted, group or app.group): app.codec}

        text = f"no listener{f' of the group {group}' if group else ''} keeps results"
        step = "Write @app.listener(…, keep_results=86400), or give the queue= of another app's job"
        if not app.tasks.by_name:
            step += ". For the job of a task, import that task's module first"
        raise bad_argument(text, next_step=step, field="keep_results")

    # ---- the methods of `TaskOwner` ----------------------------------------------------------------------------------

    def _task_registry(self) -> TaskRegistry:
        return self._declared().tasks

    def _job_client(self) -> JobClient:
        return self._connection(reopen=True).jobs

    def _run_connected(self, call: Callable[[JobClient], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        return self._connection(reopen=True).run(lambda connection: call(connection.jobs))

    async def _job_record(self, job_id: str, queue: str) -> JobRecord:
        if history := self._eager_history_for(job_id, queue):
            _, record = await history.find(job_id, 0.0)
            return record

        tasks = self._task_registry()
        _, record = await self._run_connected(lambda client: client.find([client.queue(tasks, queue)], job_id))
        return record

    async def _control_job(
        self, job_id: str, queue: str | None, group: str | None, action: ControlAction[T]
    ) -> T | None:
        if history := self._eager_history_for(job_id, queue):
            from openmessaging.app.eager.actions import EagerActions

            job = history.get(job_id)
            return None if job is None else await action(EagerActions(history), job.record)

        queues = list(self._job_queues(job_id, queue, group))
        tasks = self._task_registry()

        async def find_and_act(client: JobClient) -> T | None:
            found_in, record = await client.find(queues, job_id, 0.0, tasks)
            if found_in is None:
                return None

            return await action(await client.control(found_in, tasks), record)

        return await self._run_connected(find_and_act)

    def _await_job(self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        return self._connection(reopen=True).await_job(find, wait)

    def _result_of(self, job: Job[T], waited: float) -> T | None:
        try:
            return result_of(job, waited)
        except OMSRuntimeException as failure:
            errors = self._connection(reopen=True).job_errors
            for job_id, cause in errors.items():
                if job_id == job.id or (job.error or "").startswith(f"the step {job_id} "):
                    raise failure from cause
            raise

    def _run_eagerly(self, request: EnqueueRequest) -> str | None:
        loop = self._own_loop()
        if loop is not None and runs_here(loop):  # A task that sends would wait for this loop forever.
            raise bad_argument("enqueue() would block the app's event loop", next_step="Write `await task.aenqueue(…)`")
        return self._eager_run(request).run()

    async def _arun_eagerly(self, request: EnqueueRequest) -> str | None:
        return await self._eager_run(request).arun()

    async def _enqueue_joined(self, connection: object, request: EnqueueRequest) -> str | None:
        from openmessaging.app import joined

        return await joined.run(self, connection, joined.enqueuing(self, request))

    def _enqueue_joined_sync(self, connection: object, request: EnqueueRequest) -> str | None:
        from openmessaging.app import joined

        return joined.run_sync(self, connection, joined.enqueuing(self, request))


def _checked(job_id: object) -> str:
    if not isinstance(job_id, str):
        step = "Give the id of a handle, or the message_id of a send"
        raise bad_argument(f"job_id must be a string, not {type(job_id).__name__}", next_step=step, field="job_id")
    return job_id.encode(errors="replace").decode()
