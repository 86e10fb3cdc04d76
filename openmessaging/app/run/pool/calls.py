"""A call on its way to a child and back: its message, its context and its result, on both sides."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, cast

import msgspec
from msgspec.structs import astuple, replace

from openmessaging.app.declare.listener import Listener
from openmessaging.app.run.pool.protocol import (
    AtBreakpoint,
    Frame,
    JobRequest,
    Progress,
    Question,
    Reply,
    Request,
    Returned,
    Settle,
    read_reply,
)
from openmessaging.app.run.pool.status import LEASE_LOST, STOP, STOPPING, TIMED_OUT, Status
from openmessaging.app.run.results import is_to_send
from openmessaging.model.headers import FIELDS
from openmessaging.model.message import Message, Record
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.interceptor import for_consumers
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.runtime.listener import ListenerContext, Refusal, reason_of
from openmessaging.system.threads import in_thread
from openmessaging.tasks.context import JobContext, Operation, WorkerLink
from openmessaging.tasks.job import encode_value
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.execution import Execution

PROGRESS_INTERVAL = 0.1
"""Seconds between two reports of progress to the worker."""


def request_of(function: str, message: ReceivedMessage, call: ListenerContext) -> Request:
    """In the worker, describe a call that needs its message."""
    headers = {name: message.arrival.header(name, message.position) for name in FIELDS}
    headers["receipt"] = str(message.receipt)

    attempts = None
    if isinstance(call, Execution):
        attempts = call.job.attempt, call.job.max_attempts
    return Request(function, message.destination, message.record, headers, _current_trace(), attempts)


def job_request_of(function: str, job: ClaimedJob) -> JobRequest:
    """In the worker, describe a job that needs only its arguments."""
    return JobRequest(function, job.body, job.id, job.attempt, job.max_attempts, _current_trace())


def _current_trace() -> dict[str, str] | None:
    propagate = sys.modules.get("opentelemetry.propagate")
    if propagate is None or not for_consumers:
        return None

    trace: dict[str, str] = {}
    propagate.inject(trace)
    return trace


class ChildMessage(ReceivedMessage, eq=False, gc=False):
    """The message of a call in a child."""

    @property
    def receipt(self) -> MessageReceipt:
        """See `ReceivedMessage.receipt`."""
        return MessageReceipt.parse(self.get_header("receipt"))

    def _own(self) -> Record:
        return self.record


class Reports(WorkerLink):
    """What a child tells and asks its worker during one call. It is silent once the call is over."""

    _progress: Progress | None = None
    _reported = -inf
    _is_over = False
    _unread_replies = 0
    """One is left if a job's own signal handler has raised during a wait."""

    def __init__(self, send: Callable[[Frame], object], receive: Callable[[], bytes], status: Status) -> None:
        self._send = send
        self._receive = receive
        self._flags = status.flags
        self._mutex = threading.RLock()
        self._asking = threading.Lock()

    def is_stopping(self) -> bool:
        """See `WorkerLink.is_stopping`."""
        return bool(self._flags[STOPPING])

    def lift_time_limit(self) -> None:
        """See `WorkerLink.lift_time_limit`."""
        self.send(AtBreakpoint())

    def call(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.call`."""
        with self._asking:
            if self._is_over or self._flags[STOP]:
                raise asyncio.CancelledError

            self.send(Question(operation, arguments))
            self._unread_replies += 1
            reply = self._last_reply()

        if reply.failure is not None:
            raise reply.failure.exception()
        return reply.value

    def _last_reply(self) -> Reply:
        try:
            while self._unread_replies:
                data = self._receive()
                self._unread_replies -= 1
        except ConnectionError:  # The worker closes its end when it interrupts the call.
            raise asyncio.CancelledError from None
        return read_reply(data)

    async def acall(self, operation: Operation, *arguments: Any) -> Any:
        """See `WorkerLink.acall`."""
        return await in_thread(self.call, operation, *arguments)

    def send(self, frame: Frame) -> None:
        """Send a frame, unless the call is over."""
        with self._mutex:
            if not self._is_over:
                self._send(frame)

    def progress(self, encoding: str, body: bytes) -> None:
        """Report progress, now or soon."""
        with self._mutex:
            is_due, self._progress = self._progress is not None, Progress(encoding, body)
            if is_due:
                return
            if (wait := self._reported + PROGRESS_INTERVAL - monotonic()) > 0:
                threading.Timer(wait, self._report).start()
            else:
                self._report()

    def end(self) -> None:
        """End the call, so that nothing of it is taken for the next one's."""
        with self._asking, self._mutex:
            self._is_over = True
        if self._unread_replies and not self._flags[STOP]:
            self._last_reply()

    def _report(self) -> None:
        with self._mutex, suppress(OSError):  # in a job's own fork
            newest, self._progress, self._reported = self._progress, None, monotonic()
            if newest is not None:
                self.send(newest)


class ChildJob(JobContext):
    """The context of a job that a child runs without its message."""

    def __init__(self, request: JobRequest, reports: Reports, status: Status) -> None:
        self.id = request.job_id
        self.attempt = request.attempt
        self._max_attempts = request.max_attempts
        self._report = reports.progress
        self._link = reports
        self._status = status

    @property
    def cancelled(self) -> bool:
        """See `JobContext.cancelled`."""
        return bool(self._status.flags[STOP])


class _Link:
    """In a child, what stands for the origin and the lease of one message."""

    def __init__(self, headers: dict[str, Any], reports: Reports) -> None:
        self._headers = headers
        self._reports = reports

    def header(self, name: str, _position: int) -> Any:
        """See `Origin.header`."""
        return self._headers.get(name)

    def __getattr__(self, method: str) -> Callable[..., None]:
        if method not in ("ack", "ack_one", "nack", "reject", "extend", "cancel"):
            raise AttributeError(method)
        return lambda *arguments: self._reports.send(Settle(method, arguments))


class ChildContext(ListenerContext):
    """The context of a call in a child."""

    def __init__(self, request: Request, reports: Reports, status: Status) -> None:
        link: Any = _Link(request.headers, reports)
        offset = MessageReceipt.parse(request.headers["receipt"]).offset
        self.message = ChildMessage(request.record, request.queue, link, 0, link, offset, link)
        super().__init__((self.message,), {})
        self._link = link
        self._flags = status.flags

    @property
    def cancelled(self) -> bool:
        """See `ListenerContext.cancelled`."""
        return self._cancelled or bool(self._flags[STOP])

    @property
    def timed_out(self) -> bool:
        """See `ListenerContext.timed_out`."""
        return self._flags[STOP] == TIMED_OUT

    @property
    def lease_lost(self) -> bool:
        """See `ListenerContext.lease_lost`."""
        return bool(self._flags[LEASE_LOST])

    def cancel(self) -> None:
        """See `ListenerContext.cancel`."""
        self._link.cancel()
        super().cancel()


def returned(listener: Listener, result: Any) -> Returned:
    """In a child, encode a listener's result."""
    if isinstance(result, Message) or is_to_send(listener, result):
        encoding, several = ("message", [result]) if isinstance(result, Message) else ("messages", result)
        parts = [(None if isinstance(each, ReceivedMessage) else each.destination, each.record) for each in several]
        return Returned(False, encoding, messages=tuple(parts))
    if listener.keep_results is None:
        return Returned(False, *astuple(encode_value(listener.codec, result if listener.sends_to else None)))
    try:
        return Returned(False, *astuple(encode_value(listener.codec, result)))
    except Exception as failure:
        raise Refusal(f"the result of {listener.name} cannot be kept: {reason_of(failure)}") from failure


def result_of(answer: Returned, received: ReceivedMessage) -> Any:
    """In the worker, the result for a listener that `with_encoded_results` has made."""
    if answer.encoding in ("message", "messages"):
        made = [Message(it, queue) if queue else replace(received, record=it) for queue, it in answer.messages]
        return made[0] if answer.encoding == "message" else made
    if answer.encoding == "codec":
        return msgspec.Raw(answer.body)
    return answer.body.decode() if answer.encoding == "text" else answer.body if answer.encoding else None


class _Encoded:
    encode = bytes


def with_encoded_results(listener: Listener) -> Listener:
    """A listener whose codec passes on what the child's has written."""
    return replace(listener, codec=cast(Any, _Encoded))
