"""`EagerAttempt`: one call of a task for the code that has enqueued it, through the handler that a worker uses."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from openmessaging.app.declare.callee import unwatched
from openmessaging.app.declare.declared import Declared
from openmessaging.app.run import orm
from openmessaging.app.run.injection import own_thread, waits
from openmessaging.app.run.tasks import task_handler
from openmessaging.model.jobs.types import EncodedValue, JobRecord
from openmessaging.model.message import body_too_large
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.listener import ListenerContext, Reject, Retry
from openmessaging.system.pausing import PausingLoop
from openmessaging.system.user_threads import in_user_thread, stand_in
from openmessaging.tasks.arguments.parameters import TaskResult
from openmessaging.tasks.context import ATTRIBUTE, JobContext, linked
from openmessaging.tasks.direct import DirectCall, LocalLink
from openmessaging.tasks.store.base import job_message
from openmessaging.tasks.store.changes import NewJob
from openmessaging.tasks.worker.policy import refusal_of_result

MAX_RESULT_BYTES = 16 << 20
"""The largest result that a store keeps by default, which is that of PostgreSQL and Redis."""

nesting: ContextVar[int] = ContextVar("nesting", default=0)
"""How many eager jobs the current code runs inside of."""


class EagerAttempt:
    """An attempt at a job. After `call` or `acall`, it has a `result` or a `failure`."""

    def __init__(self, app: Declared, job: NewJob, record: JobRecord, link: LocalLink) -> None:
        self.result: TaskResult | None = None
        self.failure: BaseException | None = None
        self._app = app
        self._task = app.tasks.by_name[job.task]
        self._record = record
        self._link = link

        delivery: Any = _Delivery(record)
        self._delivery = delivery
        self._message = ReceivedMessage(job_message(job).record, job.queue, delivery, 0, delivery, 0, delivery)
        self.context = ListenerContext([self._message], {})

        job_context = JobContext(self._message, self.context, self._note_progress)
        self.context.attributes[ATTRIBUTE] = linked(job_context, link)

    def call(self) -> None:
        """Run the task in this thread. A plain function sees no event loop, so it may use Django's ORM."""
        loop = PausingLoop()
        try:
            with _outside_async_to_sync():
                loop.run_until_complete(self._handle_in(loop))
        finally:
            loop.finish()

    async def acall(self) -> None:
        """Run a coroutine function in this event loop, and a plain one in a thread, where it may block."""
        if waits(self._task.function):
            await asyncio.create_task(self._handle())  # Its context variables must not leak to the caller.
        elif orm.is_in_use():
            from asgiref.sync import sync_to_async

            await sync_to_async(self.call)()  # That thread has the caller's transaction.
        else:
            await in_user_thread(self.call)

    async def _handle_in(self, loop: PausingLoop) -> None:
        stand_in.set(loop.pause_for)
        own_thread.set(None)
        await self._handle()

    async def _handle(self) -> None:
        nesting.set(nesting.get() + 1)
        handler = task_handler(self._task, self._app, unwatched)
        try:
            result = await DirectCall(partial(handler, self._message, self.context), self._link).run()
            if len(result.data) > MAX_RESULT_BYTES:
                raise refusal_of_result(self._task.name, body_too_large(len(result.data), MAX_RESULT_BYTES))

            self.result = result
            self.failure = self._delivery.failure
        except BaseException as failure:  # It is raised to the caller, once the job's state is recorded.
            self.failure = failure

    def _note_progress(self, encoding: str, data: bytes) -> None:
        if self.result is None:  # A thread of the task may outlive it.
            self._record.value = EncodedValue(encoding, data)


class _Delivery:
    """Stands for the origin and the lease of a message, which middleware may read and settle."""

    has_new_delay = False

    def __init__(self, job: JobRecord) -> None:
        self.failure: Reject | Retry | None = None
        self._headers = {
            "messageId": job.id,
            "deliveryCount": job.attempt,
            "bornTimestamp": job.enqueued_ms,
            "storeTimestamp": job.enqueued_ms,
        }

    def header(self, name: str, _position: int) -> Any:
        return self._headers.get(name)

    def own(self, record: object, _position: int) -> object:
        return record

    def nack(self, _offsets: object, delay: float | None, reason: str) -> None:
        self.failure = Retry(delay, reason)

    def reject(self, _offsets: object, reason: str) -> None:
        self.failure = Reject(reason)

    def ack(self, *_: object) -> None:
        """Do nothing, since there is no lease to end or to extend."""

    ack_one = extend = ack


@contextmanager
def _outside_async_to_sync() -> Iterator[None]:
    """Let a task use the async ORM of Django even if it was enqueued from inside `async_to_sync`."""
    if "asgiref.sync" not in sys.modules:
        yield
        return

    executors = sys.modules["asgiref.sync"].AsyncToSync.executors
    outer = getattr(executors, "current", None)
    executors.current = None
    try:
        yield
    finally:
        executors.current = outer
