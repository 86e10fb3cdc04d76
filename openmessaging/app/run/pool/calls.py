"""A call on its way to a child and back: its message, its context and its result, on both sides."""

from __future__ import annotations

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
from openmessaging.app.run.pool.protocol import Frame, Progress, Request, Returned, Settle
from openmessaging.app.run.pool.status import STOP, TIMED_OUT, Status
from openmessaging.app.run.results import is_to_send
from openmessaging.model.headers import FIELDS
from openmessaging.model.message import Message, Record
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.interceptor import for_consumers
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.runtime.listener import ListenerContext, Refusal, reason_of
from openmessaging.tasks.job import encode_value

PROGRESS_INTERVAL = 0.1
"""Seconds between two reports of progress to the worker."""


def request_of(function: str, message: ReceivedMessage, job_id: str | None) -> Request:
    """In the worker, describe a call. With a `job_id`, it is a plain one."""
    trace: dict[str, str] | None = None
    if for_consumers and (propagate := sys.modules.get("opentelemetry.propagate")):
        propagate.inject(trace := {})
    if job_id is not None:
        headers = {"messageId": job_id, "deliveryCount": message.delivery_count}
        return Request(function, "", Record(message.record.data), headers, trace, True)
    headers = {name: message.arrival.header(name, message.position) for name in FIELDS}
    headers["receipt"] = str(message.receipt)
    return Request(function, message.destination, message.record, headers, trace, False)


class ChildMessage(ReceivedMessage, eq=False, gc=False):
    """The message of a call in a child."""

    @property
    def receipt(self) -> MessageReceipt:
        """See `ReceivedMessage.receipt`."""
        return MessageReceipt.parse(self.get_header("receipt"))

    def _own(self) -> Record:
        return self.record


class Link:
    """In a child, what stands for the origin and the lease of one message. It is silent once the call is over."""

    _progress: Progress | None = None
    _reported = -inf
    _is_over = False

    def __init__(self, headers: dict[str, Any], send: Callable[[Frame], object]) -> None:
        self._headers = headers
        self._send = send
        self._mutex = threading.RLock()

    def header(self, name: str, _position: int) -> Any:
        """See `Origin.header`."""
        return self._headers.get(name)

    def __getattr__(self, method: str) -> Callable[..., None]:
        if method not in ("ack", "ack_one", "nack", "reject", "extend", "cancel"):
            raise AttributeError(method)
        return lambda *arguments: self._say(Settle(method, arguments))

    def progress(self, how: str, body: bytes) -> None:
        """Report progress, now or soon."""
        with self._mutex:
            is_due, self._progress = self._progress is not None, Progress(how, body)
            if is_due:
                return
            if (wait := self._reported + PROGRESS_INTERVAL - monotonic()) > 0:
                threading.Timer(wait, self._report).start()
            else:
                self._report()

    def end(self) -> None:
        """End the call, so that nothing of it is taken for the next one's."""
        with self._mutex:
            self._is_over = True

    def _report(self) -> None:
        with self._mutex, suppress(OSError):  # in a job's own fork
            newest, self._progress, self._reported = self._progress, None, monotonic()
            if newest is not None:
                self._say(newest)

    def _say(self, frame: Frame) -> None:
        with self._mutex:
            if not self._is_over:
                self._send(frame)


class ChildContext(ListenerContext):
    """The context of a call in a child."""

    def __init__(self, request: Request, link: Any, status: Status) -> None:
        offset = 0 if request.is_plain else MessageReceipt.parse(request.headers["receipt"]).offset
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

    def cancel(self) -> None:
        """See `ListenerContext.cancel`."""
        self._link.cancel()
        super().cancel()


def returned(listener: Listener, result: Any) -> Returned:
    """In a child, encode a listener's result."""
    if isinstance(result, Message) or is_to_send(listener, result):
        how, several = ("message", [result]) if isinstance(result, Message) else ("messages", result)
        parts = [(None if isinstance(each, ReceivedMessage) else each.destination, each.record) for each in several]
        return Returned(False, how, messages=tuple(parts))
    if listener.keep_results is None:
        return Returned(False, *astuple(encode_value(listener.codec, result if listener.sends_to else None)))
    try:
        return Returned(False, *astuple(encode_value(listener.codec, result)))
    except Exception as failure:
        raise Refusal(f"the result of {listener.name} cannot be kept: {reason_of(failure)}") from failure


def result_of(answer: Returned, received: ReceivedMessage) -> Any:
    """In the worker, the result for a listener that `with_encoded_results` has made."""
    if answer.how in ("message", "messages"):
        made = [Message(it, queue) if queue else replace(received, record=it) for queue, it in answer.messages]
        return made[0] if answer.how == "message" else made
    if answer.how == "codec":
        return msgspec.Raw(answer.body)
    return answer.body.decode() if answer.how == "text" else answer.body if answer.how else None


class _Encoded:
    encode = bytes


def with_encoded_results(listener: Listener) -> Listener:
    """A listener whose codec passes on what the child's has written."""
    return replace(listener, codec=cast(Any, _Encoded))
