"""The worker's side of a queue of tasks: finds each message's task, applies its limits, and takes the next steps."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any

import msgspec

from openmessaging.app.declare.callee import Handler
from openmessaging.app.declare.listener import Listener
from openmessaging.app.jobs.context import ATTRIBUTE, JobContext
from openmessaging.app.jobs.format import (
    DEFAULT_QUEUE,
    JOB_ID,
    JOIN,
    REQUEUES,
    TASK,
    Call,
    Routing,
    Run,
    job_id_of,
    read_call,
    task_of,
)
from openmessaging.app.jobs.group import now_ms
from openmessaging.app.jobs.index import stored_ms
from openmessaging.app.jobs.state import EXPIRED, LOST, TAGGED, JobState
from openmessaging.app.jobs.tracker import Tracker, reason_of
from openmessaging.app.run.results import is_pending
from openmessaging.app.sender import Connection
from openmessaging.app.tasks.calling import split_result
from openmessaging.app.tasks.definition import Definition, Tasks
from openmessaging.app.tasks.joining import Joiner
from openmessaging.app.tasks.options import retry_of
from openmessaging.app.tasks.outgoing import Ending, Outgoing
from openmessaging.app.tasks.restriction import forbidden_step
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSMessageFormatException,
    OMSRuntimeException,
    OMSUnsupportException,
)
from openmessaging.model.message import Message
from openmessaging.model.spi import Backoff, Capability, Driver
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.calls import Call as Context
from openmessaging.runtime.failures import LogLimiter
from openmessaging.runtime.listener import ListenerContext, Refusal, Retry

logger = logging.getLogger("openmessaging.app")
UNKNOWN_SECONDS = 86_400.0
"""How long a job waits for a worker that knows its task, before it becomes a dead letter."""
_RECORDED = "openmessaging.job.failed"
_UNKNOWN_RETRY = Backoff(maximum=60.0)


class TaskWorker(Tracker):
    """Runs the jobs of one queue of tasks. `handler` builds the function that calls a task; see `task_handler`."""

    def __init__(
        self,
        listener: Listener,
        tasks: Tasks,
        connection: Connection,
        driver: Driver,
        handler: Callable[[Definition], Handler],
    ) -> None:
        queue = connection.access_point.full(listener.queues[0])
        super().__init__(listener, queue, driver, connection.producer, self._call_task)
        self._tasks = tasks.by_name
        self._restricted = tasks.restricted
        self._full_name = connection.access_point.full
        self._forbidden_step = partial(forbidden_step, tasks, queue=queue, full_name=self._full_name)
        self._handler = cache(handler)
        self._outgoing = partial(Outgoing, connection, tasks)
        self._joiner = Joiner(queue, self._outgoing)
        self._warnings = LogLimiter(60.0)

    async def serve(self, given: ReceivedMessage, context: Any) -> None:
        """The push consumer's listener."""
        if _is_for_celery(given):
            self._leave_to_celery(given)

        name, call = _read(given)
        self._prepare(given, context, name, call)
        if name == JOIN:
            await self._join(given, context, call.notes[0])
            return
        task = self._tasks.get(name)
        if task is None or _requeues(given) % 2:
            await self._pass_on(given, context, name)
        elif _has_expired(given, call):
            logger.warning("the job %s of %s is dropped: its ttl has ended", job_id_of(given), name)
            following = await self._after(call, Ending(JobState.FAILED, job_id=job_id_of(given), error=EXPIRED))
            await self._commit([given], context, following, self._records([given], JobState.FAILED, error=EXPIRED))
        elif not self._may_run(task, call):
            await self._move_or_reject(given, context, task, call)
        elif await self._was_cancelled_during_move(given, call):
            await self._end_cancelled([given], context)
        else:
            await self._attempt(given, context, task, call)

    def _leave_to_celery(self, message: ReceivedMessage) -> None:
        """Raise the `Retry` that returns a job of Celery to a shared queue. Celery could not read its dead letter."""
        self._warnings.suppressed(now := self._loop.time())
        if self._warnings.passes("celery", now):
            text = "%s has jobs of Celery, whose workers delete ours. Use another virtual host or another queue name"
            logger.error(text, self._queue)
        raise _Unknown(_UNKNOWN_RETRY.delay(message.delivery_count or 1, 0.5), "it is a job of Celery")

    def prepare(self, message: ReceivedMessage, context: Context) -> None:
        """Say what a failure means for a message that has failed before it came to `serve`."""
        with suppress(Refusal):
            self._prepare(message, context, *_read(message))

    def _prepare(self, message: ReceivedMessage, context: Context, name: str, call: Call) -> None:
        if name == JOIN:
            context.retry = Backoff()
            return
        context.subject = f"the task {name}", job_id_of(message)
        if reason := self._forbidden_step(call.then):  # This comes first, because giving up takes steps too.
            raise Refusal(reason)

        context.giving_up = partial(self._give_up, message, context.attributes, call)
        if name in self._tasks and not _requeues(message) % 2:
            context.retry = call.retry or self._tasks[name].options.retry

    def _may_run(self, task: Definition, call: Call) -> bool:
        """Whether a job may run in this queue."""
        if not self._restricted and call.routing in (Routing.CHOSEN, Routing.MOVED):
            return True
        return self._queue in map(self._full_name, task.queues)

    async def _move_or_reject(self, message: ReceivedMessage, context: Context, task: Definition, call: Call) -> None:
        """Move a job to its task's own queue. Raises Refusal unless its sender could have sent it there."""
        # Any sender can claim that a job is movable, so a restricted app does not believe it.
        if self._restricted or call.routing is not Routing.MOVABLE:
            raise Refusal(f"{task.name} does not run in {self._queue}. Send the job to the queue {task.queues[0]}")

        if self._kept_for(message) is not None and await self._cancellations.has(job_id_of(message)):
            await self._end_cancelled([message], context)
            return

        if call.ttl is not None:
            call = msgspec.structs.replace(call, due_ms=_due_ms(message, call))

        out = self._outgoing()
        await out.move(message, call, self._queue, task)
        await self._commit([message], context, out.messages, [])

    async def _was_cancelled_during_move(self, message: Message, call: Call) -> bool:
        if call.routing is not Routing.MOVED or self._kept_for(message) is None:
            return False

        old_jobs = await self._outgoing().jobs_of(DEFAULT_QUEUE)
        return await old_jobs.cancellations.has(job_id_of(message))

    async def _join(self, message: ReceivedMessage, context: Context, key: str) -> None:
        try:
            await self._commit([message], context, (await self._joiner.check(key)).messages, [])
        except OMSRuntimeException as failure:
            if not _is_refusal(failure):
                raise
            out = await self._joiner.check(key, f"the step after it was refused: {failure.reason}")
            await self._commit([message], context, out.messages, [])

    async def _attempt(self, message: ReceivedMessage, context: Context, task: Definition, call: Call) -> None:
        retry = call.retry or task.options.retry
        if (call.then or call.notes) and REDRIVES in message.properties:
            out = self._outgoing()
            await out.revive(self._queue, call)
            await out.send()
        # Pulsar also counts deliveries that were only prefetched, so there a job always gets a last attempt.
        if (message.delivery_count or 1) > retry.max_delivery and Capability.COUNT in self._capabilities:
            raise Refusal(LOST)
        limit = task.options.max_processing if call.max_processing is None else call.max_processing
        context.limit_to(limit or math.inf)
        if self._listener.keep_results is None:
            context.attributes[ATTRIBUTE] = JobContext(message, context, lambda *_: None)
            await self._handler(task)(message, context)
        else:
            await self._keep_records_for(retry.delay(message.delivery_count or 1, 0.5))
            await super().serve(message, context)

    def _call_task(self, message: ReceivedMessage, context: ListenerContext) -> Any:
        return self._handler(self._tasks[task_of(message) or ""])(message, context)

    async def _pass_on(self, message: ReceivedMessage, context: Context, name: str) -> None:
        """Keep a job for a worker that knows its task, without using up its attempts.

        A delivery cannot be uncounted. So the job waits as a marked copy, which that worker replaces with a fresh one.
        """
        count = _requeues(message)
        if name not in self._tasks and count % 2:
            text = f"this worker has no task {name}"
            if now_ms() - stored_ms(message) > UNKNOWN_SECONDS * 1000:
                raise Refusal(f"{text}, and no other has taken the job for a day. Deploy the task, and redrive the job")
            raise _Unknown(_UNKNOWN_RETRY.delay(message.delivery_count or 1, 0.5), text)
        self._warnings.suppressed(now := self._loop.time())
        if name not in self._tasks and self._warnings.passes(name, now):
            text = "the job %s waits for another worker: this one has no task %s. Is its module imported?"
            logger.warning(text, job_id_of(message), name)
        call = _read(message)[1]
        body = msgspec.json.encode(msgspec.structs.replace(call, due_ms=_due_ms(message, call))) if call.ttl else None
        properties = {**message.properties, JOB_ID: job_id_of(message), REQUEUES: count + 1}
        copy = self._producer.create_message(self._queue, body or message.data, properties=properties)
        copy.set_header("priority", (message.record.headers or {}).get("priority"))
        await self._commit([message], context, [copy], [])

    def on_error(self, message: Message, context: Any, error: BaseException) -> None:
        """See `Tracker.on_error`. A job whose task is unknown stays `waiting`."""
        if not isinstance(error, _Unknown) and _RECORDED not in context.attributes:
            super().on_error(message, context, error)

    async def _finish(self, messages: list[ReceivedMessage], context: ListenerContext, result: bytes) -> None:
        name, call = _read(messages[0])
        result, secrets = split_result(result)
        try:
            records = self._records(messages, JobState.DONE, TAGGED, result, secrets=secrets)
            following = await self._after(call, Ending(JobState.DONE, msgspec.Raw(result), secrets=secrets))
            if records or following:
                await self._commit(messages, context, following, records)
        except OMSRuntimeException as failure:
            if not _is_refusal(failure):
                raise
            raise Refusal(f"the result of {name} cannot be kept or passed on: {reason_of(failure)}") from failure

    async def _after_cancelling(self, messages: Sequence[ReceivedMessage]) -> list[Message]:
        return await self._after(_read(messages[0])[1], Ending(JobState.CANCELLED, job_id=job_id_of(messages[0])))

    async def _give_up(
        self, message: ReceivedMessage, attributes: dict[str, Any], call: Call, failure: BaseException
    ) -> None:
        """Record a job's last attempt and take its steps, ahead of the dead letter, which no commit can include."""
        if not is_pending(message):  # its lease was lost, so the job is another worker's
            return
        ending = Ending(JobState.FAILED, job_id=job_id_of(message), error=reason_of(failure))
        records = self._failure_records(message, JobState.FAILED, failure)
        without_handlers = [each for each in call.then if not (isinstance(each, Run) and each.on_failure)]
        for then in (call.then, without_handlers):
            try:
                await self._send([*records, *await self._after(msgspec.structs.replace(call, then=then), ending)])
            except OMSRuntimeException as refused:
                if not _is_refusal(refused):
                    raise
                logger.error("a step after the failed job %s was refused: %s", ending.job_id, refused)
            else:
                attributes[_RECORDED] = True
                return

    async def _after(self, call: Call, ending: Ending) -> list[Message]:
        if not call.then and not call.notes:
            return []
        out = self._outgoing()
        await out.follow(call.then, ending)
        await out.delete(self._queue, call.notes)
        return out.messages

    def _recorded_call(self, message: Message) -> bytes:
        return self._tasks[task_of(message) or ""].parameters.mark_secrets(message.data)

    def _kept_for(self, message: Message) -> float | None:
        task = self._tasks.get(name := task_of(message) or "")
        return None if name == JOIN else (self._listener if task is None else task.options).keep_results

    def _retry_of(self, message: Message) -> Backoff:
        name, call = _read(message)
        return call.retry or (self._tasks[name].options if name in self._tasks else self._listener).retry


class _Unknown(Retry):
    """This worker does not know a job's task."""


class _Versioned(msgspec.Struct):
    version: int = 1


_read_version = msgspec.json.Decoder(_Versioned).decode


def _is_for_celery(message: Message) -> bool:
    """Whether a message has the headers of Celery's protocol 2 instead of ours."""
    return task_of(message) is None and all(name in message.properties for name in ("lang", "task", "id"))


def _read(message: Message) -> tuple[str, Call]:
    """The task and the call of a message. Raises Refusal."""
    if (name := task_of(message)) is None:
        raise Refusal(f"it has no property {TASK}, and its queue is for tasks. Send it with task.enqueue(…)")
    try:
        if b'"version"' in message.data and (version := _read_version(message.data).version) > 1:
            return f"{name} in format {version}", Call()  # which is no task of this worker
        call = read_call(message.data or b"{}")
        if call.retry is not None:
            retry_of(call.retry, "retry")
        if name == JOIN and not call.notes:
            raise ValueError("it names no note")
    except (ValueError, RecursionError, OMSRuntimeException) as failure:
        raise Refusal(f"the call of {name} cannot be read: {failure}") from failure
    return name, call


def _is_refusal(failure: OMSRuntimeException) -> bool:
    """Whether messages were refused for what they are, so that another attempt would end the same way."""
    if isinstance(failure, OMSMessageFormatException | OMSUnsupportException):
        return True
    return failure.code == Code.FORBIDDEN or failure.field == "messageKey" or failure.kind == ErrorKind.TOO_LARGE


def _requeues(message: Message) -> int:
    count = (message.record.properties or {}).get(REQUEUES)
    return count if isinstance(count, int) else 0


def _due_ms(message: Message, call: Call) -> int:
    return call.due_ms or (message.get_header("bornTimestamp") or stored_ms(message)) + (
        message.get_header("delayTime") or 0
    )


def _has_expired(message: Message, call: Call) -> bool:
    """Whether a job's ttl has ended. It does not hold against someone who has sent the job back by hand."""
    return (
        call.ttl is not None
        and REDRIVES not in message.properties
        and now_ms() >= _due_ms(message, call) + call.ttl * 1000
    )
