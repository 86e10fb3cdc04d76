"""Records the state of each message to a listener with `keep_results`, and stops those that are cancelled."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import astuple

from openmessaging.app.declare.listener import Listener, job_queue
from openmessaging.app.run.listener_job import ListenerJob
from openmessaging.app.run.results import is_to_send, replies_of
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.formats.secrets import names_secret, secrets_in
from openmessaging.model.jobs.call import job_id_of, redrives_of
from openmessaging.model.jobs.records import Report, new_record
from openmessaging.model.jobs.types import JobState
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.model.timing import MAX_SECONDS
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.results import send_result
from openmessaging.runtime.aio.primitives import Future
from openmessaging.runtime.calls import Call
from openmessaging.runtime.failures import class_and_traceback
from openmessaging.runtime.interceptor import ConsumerInterceptor, InterceptContext
from openmessaging.runtime.last_attempt import is_last_delivery
from openmessaging.runtime.listener import ListenerContext, Refusal, Reject, Retry, reason_of
from openmessaging.runtime.packer import process_name
from openmessaging.runtime.sending import is_pending, send_and_ack, send_in_order
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise
from openmessaging.tasks.arguments.masking import WHOLE_VALUE
from openmessaging.tasks.context import ATTRIBUTE, PROGRESS_INTERVAL, current
from openmessaging.tasks.job import encode_value
from openmessaging.tasks.store.base import StateConnection, state_message
from openmessaging.tasks.store.emulated.cancellations import Cancellations
from openmessaging.tasks.store.queues import extend_retention

if TYPE_CHECKING:
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")
_RENEWALS = 4
"""`running` is renewed after 1/N of the time for which it holds, or at the latest after twice that."""
_MAX_WAIT = 10.0
"""Longest single wait for a cancellation, in seconds."""


class _Run:
    """One call of the listener."""

    def __init__(self, messages: Sequence[ReceivedMessage], context: Call, now: float) -> None:
        self.messages = messages
        self.context = context
        self.reported = now
        """When its last record was written, by the event loop's clock."""
        self.progress = "", b""
        self.is_due = False
        """Whether a record of its progress is on its way."""
        self.timer: asyncio.TimerHandle | None = None
        """Tells its child process when the time limit is near."""


class Tracker(ConsumerInterceptor):
    """Keeps the state of the jobs in one queue of a listener.

    Args:
        queue: its full name.
        call: calls the listener and returns its result.
    """

    def __init__(
        self,
        listener: Listener,
        queue: str,
        state: StateConnection,
        producer: Producer,
        call: Callable[[Any, ListenerContext], Awaitable[Any]],
    ) -> None:
        self._listener = listener
        self._returns_secrets = names_secret(listener.signature.result)
        self._queue = queue
        self._stem = f"{queue}.{listener.group}"
        self._state = state
        self._capabilities = state.driver.capabilities
        self._producer = producer
        self._call = call
        self._cancellations = Cancellations(state.driver, self._stem)
        self._loop = asyncio.get_running_loop()
        self._worker = process_name()
        self._runs: set[_Run] = set()
        self._watcher: asyncio.Task[None] | None = None
        self._is_shutting_down = False

    async def serve(self, given: Any, context: ListenerContext) -> None:
        """The push consumer's listener."""
        messages = given if self._listener.takes_batches else [given]
        await send_result(context, partial(self._begin, messages))
        if cancelled := [each for each in messages if job_id_of(each) in self._cancellations.ids]:
            await self._end_cancelled(cancelled, context)
            messages = [each for each in messages if each not in cancelled]
        if messages:
            await self._finish(messages, context, await self._run(messages, context))

    async def _begin(self, messages: Sequence[ReceivedMessage]) -> None:
        # In this order, either the one who cancels sees that the job runs, or the worker sees that it is cancelled.
        try:
            await self._send(self._records(messages, JobState.RUNNING, worker=self._worker))
        except OMSRuntimeException as refusal:
            if refusal.kind != ErrorKind.DISK_FULL:  # Only running the jobs frees the disk, so they go unrecorded.
                raise

        await self._cancellations.refresh()

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:  # noqa: ARG002
        """Record a failed attempt, whose message has been nacked or rejected."""
        if isinstance(message, ReceivedMessage) and message.destination == self._queue and not _is_acked(message):
            last = is_last_delivery(error, message, self._listener.retry.max_delivery)
            self._post(self._failure_records(message, JobState.FAILED if last else JobState.RETRYING, error))

    def announce_shutdown(self) -> None:
        """Tell the running jobs that the worker shuts down, and those that are about to start."""
        self._is_shutting_down = True
        for run in self._runs:
            run.context.is_shutting_down = True
            run.context.announce_stop()

    async def stop(self) -> None:
        """Stop watching for cancellations."""
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.wait([self._watcher])

    async def _run(self, messages: list[ReceivedMessage], context: ListenerContext) -> Any:
        assert isinstance(context, Call)
        run = _Run(messages, context, self._loop.time())
        if self._watcher is None or self._watcher.done():
            self._watcher = supervise("listener-job-watcher", self._watch)
        try:
            with self._running(run):
                return await self._call(messages if self._listener.takes_batches else messages[0], context)
        except BaseException as failure:
            if context.cancelled and not context.timed_out:
                # A listener may heed its cancellation before the interruption arrives, which must not end this instead.
                ending = self._loop.create_task(self._end_cancelled(messages, context))
                try:
                    await shielded(ending)
                finally:
                    await ending
                raise
            for each in messages:
                if _is_acked(each):  # early, or by qos 1: no attempt and no dead letter follows
                    self._post(self._failure_records(each, JobState.FAILED, failure))
                elif isinstance(failure, asyncio.CancelledError) and not context.timed_out:  # released at a stop
                    self._post(self._records([each], JobState.WAITING))
            if isinstance(failure, Retry) and failure.delay:
                await self._keep_records_for(min(failure.delay, MAX_SECONDS))
            raise

    @contextmanager
    def _running(self, run: _Run) -> Iterator[None]:
        """Keep a run on record while it lasts, and give it its job. The call of a batch is no single job."""
        call = run.context
        call.is_shutting_down = self._is_shutting_down
        job = ListenerJob(run.messages[0], call, partial(self._on_progress, run), call.is_stopping)
        call.attributes[ATTRIBUTE] = job
        token = None if self._listener.takes_batches else current.set(job)

        self._runs.add(run)
        if self._listener.run_in == "process":
            self._watch_time_limit(run)

        try:
            yield
        finally:
            self._runs.discard(run)
            if run.timer is not None:
                run.timer.cancel()
            if token is not None:
                with suppress(ValueError):  # The garbage collector closes a coroutine in another context.
                    current.reset(token)

    def _watch_time_limit(self, run: _Run) -> None:
        call = run.context
        seconds_left = call.announce_stop() - call.now()
        if not call.is_stopping():  # The limit begins anew after a wait for a child, so one timer is not enough.
            run.timer = self._loop.call_later(max(seconds_left, PROGRESS_INTERVAL), self._watch_time_limit, run)

    async def _keep_records_for(self, delay: float) -> None:
        queue = job_queue(self._listener, self._queue)
        await extend_retention(self._state.driver, queue, delay + 2 * self._listener.invisible_time)

    async def _finish(self, messages: list[ReceivedMessage], context: ListenerContext, result: Any) -> None:
        """Store the results together with the acknowledgement."""
        listener = self._listener
        handled = [each for each in messages if is_pending(each) or _is_acked(each)]
        results = dict(zip(handled, self._results(result, handled), strict=True))
        records: list[Message] = []
        for each in messages:
            if each not in results:  # the listener has nacked or rejected it; a dead letter takes precedence
                records += self._records([each], JobState.RETRYING)
                continue
            try:
                how, body = astuple(encode_value(listener.codec, results[each]))
                is_secret = self._returns_secrets or secrets_in(results[each])
                records += self._records([each], JobState.DONE, how, body, secrets=WHOLE_VALUE if is_secret else [])
            except Exception as failure:  # another attempt would repeat the work, and end the same way
                raise Refusal(f"the result of {listener.name} cannot be kept: {reason_of(failure)}") from failure
        replies = replies_of(listener, self._producer, messages, result)
        await self._commit(messages, context, replies, records)

    def _results(self, result: Any, handled: Sequence[ReceivedMessage]) -> list[Any]:
        """The result of each job. A batch has results if it returns one for each of its messages."""
        results = [result] * len(handled)
        if self._listener.takes_batches:
            fits = isinstance(result, list | tuple) and len(result) == len(handled)
            results = list(result) if fits else [None] * len(handled)
        return [None if isinstance(each, Message) or is_to_send(self._listener, each) else each for each in results]

    async def _end_cancelled(self, messages: Sequence[ReceivedMessage], context: ListenerContext) -> None:
        records = self._records(messages, JobState.CANCELLED)
        if Capability.TABLE in self._capabilities:
            queue = self._cancellations.queue
            records += [self._state.producer.create_message(queue, b"", key=job_id_of(each)) for each in messages]
        await self._commit(messages, context, [], records)
        for each in messages:
            logger.info("the job %s of %s is cancelled", job_id_of(each), self._queue)

    async def _commit(
        self,
        messages: Sequence[ReceivedMessage],
        context: ListenerContext,
        replies: list[Message],
        records: list[Message],
    ) -> None:
        if Capability.TRANSACTIONS in self._capabilities and (replies or records):
            await send_result(context, partial(send_and_ack, self._producer, messages, [*replies, *records]))
            return
        if replies:
            await send_result(context, partial(send_in_order, self._producer, self._capabilities, replies))
        await send_result(context, partial(self._send, records))
        for each in filter(is_pending, messages):
            await each.ack()

    async def _send(self, records: list[Message]) -> None:
        await send_in_order(self._state.producer, self._capabilities, records)

    async def _watch(self) -> None:
        """While jobs run, stop those that are cancelled and renew the state of the others."""
        interval = self._listener.invisible_time / _RENEWALS
        while self._runs:
            for run in list(self._runs):
                if not self._listener.takes_batches and job_id_of(run.messages[0]) in self._cancellations.ids:
                    run.context.cancel()
                elif self._loop.time() - run.reported >= interval:
                    self._report(run)
            try:
                await self._cancellations.refresh(min(interval, _MAX_WAIT))
            except OMSRuntimeException as failure:
                logger.warning("cancellations of %s cannot be read, trying again: %s", self._queue, failure)
                await asyncio.sleep(min(interval, 1.0))

    def _on_progress(self, run: _Run, how: str, body: bytes) -> None:
        """Note a job's progress, and have it recorded soon. Any thread may call this."""
        is_first = not run.progress[0]
        run.progress = how, body
        if not run.is_due:
            run.is_due = True
            delay = 0.0 if is_first else PROGRESS_INTERVAL
            with suppress(RuntimeError):  # the loop is closed, and a thread has outlived it
                self._loop.call_soon_threadsafe(self._loop.call_later, delay, self._report, run)

    def _report(self, run: _Run) -> None:
        run.is_due = False
        if run in self._runs:
            run.reported = self._loop.time()
            self._post(self._records(run.messages, JobState.RUNNING, *run.progress))

    def _failure_records(self, message: ReceivedMessage, state: JobState, failure: BaseException) -> list[Message]:
        cause = (failure.__cause__ or failure) if isinstance(failure, Reject | Retry) else failure
        exception, traceback = class_and_traceback(cause)
        return self._records([message], state, "", traceback.encode(), error=reason_of(failure), exception=exception)

    def _post(self, records: list[Message]) -> None:
        """Write records without waiting. If one is lost, the state is still right once `running` has lapsed."""
        with suppress(OMSRuntimeException):  # the producer has stopped
            for each in records:
                self._state.producer.send_async(each).add_listener(_log_if_lost)

    def _records(
        self, messages: Sequence[ReceivedMessage], state: JobState, how: str = "", body: bytes = b"", **more: Any
    ) -> list[Message]:
        """A record for each job. `more` are fields of its `Report`."""
        listener, records = self._listener, []
        for message in messages:
            report = Report(
                state,
                listener.invisible_time if state is JobState.RUNNING else listener.keep_results or 0.0,
                message.delivery_count or 1,
                redrives_of(message),
                message.partition or 0,
                message.offset,
                how,
                expires_ms=message.get_header("expireTime") or 0,
                task=listener.name,
                enqueued_ms=message.get_header("bornTimestamp") or 0,
                **more,
            )
            records.append(
                state_message(self._state.producer, self._stem, new_record(job_id_of(message), report, body))
            )
        return records


def _is_acked(message: ReceivedMessage) -> bool:
    return not is_pending(message) and not message.lease.was_returned(message.leased_offset)


def _log_if_lost(future: Future[Any]) -> None:
    if (failure := future.get_throwable()) is not None:
        logger.warning("the state of a job was not stored: %s", failure)
