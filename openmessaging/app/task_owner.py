"""`AppTaskOwner`: finds and cancels the jobs of an app's tasks. They are in its store, or in memory in eager mode."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from openmessaging.app.declare.listener import job_queue, task_queues
from openmessaging.app.sender import Sender
from openmessaging.model.errors import (
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
)
from openmessaging.model.formats.codec import Codec
from openmessaging.model.jobs.types import JobRecord
from openmessaging.model.timing import Seconds, seconds
from openmessaging.system.loops import runs_here
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.context import current, link_of
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.job import Job, JobState, decode_job, result_of
from openmessaging.tasks.owner import ControlAction
from openmessaging.tasks.request import EnqueueRequest
from openmessaging.tasks.store.interface import JobQueue

if TYPE_CHECKING:
    from openmessaging.app.eager.history import JobHistory
    from openmessaging.app.eager.run import EagerRun


class AppTaskOwner:
    """The `TaskOwner` of an app or a module."""

    def __init__(self, app: Sender) -> None:
        self.app = app
        self.block = app._block
        self.joins_django = app._joins_django
        self.django_connection = app._django_connection

    async def job(
        self, job_id: str, kind: Any = Any, *, wait: Seconds = 0, queue: str | None = None, group: str | None = None
    ) -> Job[Any]:
        """See `TaskOwner.job`."""
        job_id = checked_id(job_id)
        timeout = seconds(wait, "wait")
        if history := self._eager_history_for(job_id, queue):
            found_in, record = await history.find(job_id, timeout)
            return decode_job(record, found_in, self.app.codec, kind)

        codecs = self._job_queues(job_id, queue, group)
        tasks = self.registry()

        async def find(wait: float) -> Job[Any]:
            found_in, record = await self.run_connected(lambda client: client.find(list(codecs), job_id, wait, tasks))
            codec = self.app.codec if found_in is None else codecs.get(found_in, self.app.codec)
            return decode_job(record, found_in, codec, kind)

        waiter = current.get(None)
        if waiter is None:
            return await find(timeout)

        from openmessaging.tasks.waiting import wait_in_job

        return await wait_in_job(find, timeout, link_of(waiter))

    async def cancel_job(self, job_id: str, *, queue: str | None = None, group: str | None = None) -> bool:
        """See `TaskOwner.cancel_job`."""
        job_id = checked_id(job_id)
        if history := self._eager_history_for(job_id, queue):
            return history.cancel(job_id)

        queues = list(self._job_queues(job_id, queue, group))
        return await self.run_connected(lambda client: client.cancel(queues, job_id, self.registry()))

    async def cron_queue_of(self, job_id: str) -> str | None:
        """See `TaskOwner.cron_queue_of`."""
        app = self.app._declared()
        if app.tasks.queue_of(job_id) or app.tasks.is_eager:
            return None

        cron_queues = [listener.queues[0] for listener in app.listeners if listener.is_cron]
        for queue in cron_queues:
            with suppress(OMSDestinationException, OMSSecurityException, OMSUnsupportException):  # It keeps no state.
                job = await self.job(job_id, queue=queue)
                if job.state is not JobState.UNKNOWN:
                    return queue

        has_other_jobs = app.tasks.keep_results or any(listener.keep_results for listener in app.listeners)
        if cron_queues and not has_other_jobs:
            return cron_queues[0]  # The job is unknown there, whereas a search of no queue would be refused.
        return None

    def registry(self) -> TaskRegistry:
        """See `TaskOwner.registry`."""
        return self.app._declared().tasks

    def full_name(self, queue: str) -> str:
        """See `TaskOwner.full_name`."""
        if self.registry().is_eager:
            return queue

        return self.app._connection(reopen=True).access_point.full(queue)

    def client(self) -> JobClient:
        """See `TaskOwner.client`."""
        return self.app._connection(reopen=True).jobs

    def run_connected[T](self, call: Callable[[JobClient], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        """See `TaskOwner.run_connected`."""
        return self.app._connection(reopen=True).run(lambda connection: call(connection.jobs))

    async def record(self, job_id: str, queue: str) -> JobRecord:
        """See `TaskOwner.record`."""
        if history := self._eager_history_for(job_id, queue):
            _, record = await history.find(job_id, 0.0)
            return record

        tasks = self.registry()
        _, record = await self.run_connected(lambda client: client.find([client.queue(tasks, queue)], job_id))
        return record

    async def control[T](self, job_id: str, queue: str | None, group: str | None, action: ControlAction[T]) -> T | None:
        """See `TaskOwner.control`."""
        if history := self._eager_history_for(job_id, queue):
            from openmessaging.app.eager.actions import EagerActions

            job = history.get(job_id)
            return None if job is None else await action(EagerActions(history), job.record)

        queues = list(self._job_queues(job_id, queue, group))
        tasks = self.registry()

        async def find_and_act(client: JobClient) -> T | None:
            found_in, record = await client.find(queues, job_id, 0.0, tasks)
            if found_in is None:
                return None

            return await action(await client.control(found_in, tasks), record)

        return await self.run_connected(find_and_act)

    def await_job[T](self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        """See `TaskOwner.await_job`."""
        return self.app._connection(reopen=True).await_job(find, wait)

    def result_of[T](self, job: Job[T], waited: float) -> T | None:
        """See `TaskOwner.result_of`."""
        try:
            return result_of(job, waited)
        except OMSRuntimeException as failure:
            errors = self.app._connection(reopen=True).job_errors
            for job_id, cause in errors.items():
                if job_id == job.id or (job.error or "").startswith(f"the step {job_id} "):
                    raise failure from cause
            raise

    def run_eagerly(self, request: EnqueueRequest) -> str | None:
        """See `TaskOwner.run_eagerly`."""
        loop = self.app._own_loop()
        if loop is not None and runs_here(loop):  # A task that sends would wait for this loop forever.
            raise bad_argument("enqueue() would block the app's event loop", next_step="Write `await task.aenqueue(…)`")
        return self._eager_run(request).run()

    async def arun_eagerly(self, request: EnqueueRequest) -> str | None:
        """See `TaskOwner.arun_eagerly`."""
        return await self._eager_run(request).arun()

    async def enqueue_joined(self, connection: object, request: EnqueueRequest) -> str | None:
        """See `TaskOwner.enqueue_joined`."""
        from openmessaging.app import joined

        return await joined.run(self.app, connection, joined.enqueuing(self.app, request))

    def enqueue_joined_sync(self, connection: object, request: EnqueueRequest) -> str | None:
        """See `TaskOwner.enqueue_joined_sync`."""
        from openmessaging.app import joined

        return joined.run_sync(self.app, connection, joined.enqueuing(self.app, request))

    def _eager_history_for(self, job_id: str, queue: str | None) -> JobHistory | None:
        """Return the history of eager jobs, or None if the store may have the job, as it has those of listeners."""
        app = self.app._declared()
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

        app = self.app._declared()
        return EagerRun(app, self.client(), app._eager_history, request)

    def _job_queues(self, job_id: str, queue: str | None, group: str | None) -> dict[JobQueue, Codec]:
        """Return the queues in which to look for a job, each with the codec of its results."""
        app = self.app._declared()
        client = self.client()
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


def checked_id(job_id: object) -> str:
    """Return a job's id as a store can look it up. Raises `ErrorKind.BAD_ARGUMENT` unless it is a string."""
    if not isinstance(job_id, str):
        step = "Give the id of a handle, or the message_id of a send"
        raise bad_argument(f"job_id must be a string, not {type(job_id).__name__}", next_step=step, field="job_id")
    return job_id.encode(errors="replace").decode()
