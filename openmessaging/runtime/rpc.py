"""The I/O-free part of request/reply: the message format, and the state of requesters and services.

A request is an ordinary message with the headers `correlationId` (generated, replacing the sender's) and `expireTime`
(the deadline), the property `rpc.reply-to` (a mailbox), and optionally `rpc.idempotent` and `rpc.window` (the
flow-control window of a stream). A durable call has `rpc.kept` instead of a mailbox, and its reply goes to a queue.

A call has at most one outcome. Replies that are late or duplicate, and stream items from a second service, are counted
in `late` and dropped.

Source: specification 1.0.0, `correlationId` ("a reply to its request") and use case 8; the rest is this project's.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any, Protocol

import msgspec

from openmessaging.model.driver.rpc import (
    CODE,
    ERROR_KIND,
    IDEMPOTENT,
    KEPT,
    REPLY_TO,
    WINDOW,
    DirectRequest,
    RpcKind,
    RpcMessage,
)
from openmessaging.model.error_codes import implied_kind, kind_named
from openmessaging.model.errors import CODES, Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.message import Message, Record, as_body, body_too_large
from openmessaging.model.spi import Delivery
from openmessaging.model.timing import FOREVER, Seconds, wait_seconds
from openmessaging.runtime import clock
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.packer import checked_record
from openmessaging.runtime.timing import is_delayed

MAX_ERROR_BYTES = 8 << 10
"""Maximum size of the text in an error reply, in bytes."""
MAX_CANCELLED = 10_000
"""Cancelled requests that are remembered until they come out of the queue."""


class OMSRemoteException(OMSRuntimeException):
    """A service answered a request with an error. `code`, `kind` and `reason` are those of the service's error."""


class Request(Message, kw_only=True, eq=False, gc=False):
    """The message passed to a service handler, with the details of the call."""

    call_id: str
    """The id of the call, which is also the correlation id of the message."""
    reply_to: str | None
    """The requester's mailbox, or the reply queue of a durable call. It is None for a plain message, which gets no
    reply.
    """
    deadline_ms: int
    """When the requester stops waiting, in milliseconds since the epoch. 0 means that there is no deadline."""
    idempotent: bool
    """Whether the request may be handled more than once."""
    window: int
    """The number of replies of a stream that may be unread at a time. It is 0 if a single reply is expected."""
    kept: bool = False
    """Whether the call is durable: its reply is stored for the requester to fetch."""
    _cancelled: Callable[[], bool]

    @property
    def time_left(self) -> float:
        """The seconds until the requester stops waiting. It is never negative, and is infinite without a deadline."""
        if not self.deadline_ms:
            return float("inf")
        return max(self.deadline_ms / 1000 - clock.time_ns() / 1e9, 0.0)

    def is_cancelled(self) -> bool:
        """Return whether the requester has stopped waiting.

        A coroutine handler is cancelled automatically. A plain function that runs for long should poll this.
        """
        return self._cancelled()


class Replies:
    """The replies of several services to one request, returned by `Producer.request_all`."""

    __slots__ = ("complete", "errors", "messages")

    def __init__(self, messages: list[Message], errors: list[OMSRemoteException], complete: bool) -> None:
        self.messages = messages
        """The replies, in the order in which they arrived."""
        self.errors = errors
        """The errors that services answered with."""
        self.complete = complete
        """Whether all expected replies arrived before the timeout."""

    def __repr__(self) -> str:
        how = "complete" if self.complete else "not complete"
        return f"Replies({len(self.messages)} messages, {len(self.errors)} errors, {how})"


def checked_request(message: Message, max_body: int) -> Record:
    """Validate a request and return its record. Raises as `checked_record`, and `Code.BAD_PARAMETER` for a delay."""
    record = message.record
    headers, properties = record.headers, record.properties
    if headers or properties or len(record.data) > max_body:
        if is_delayed(headers):
            raise bad_argument("a request cannot be delayed", field="delayTime")
        headers = checked_record(message, max_body).headers
    return Record(record.data, record.message_key, dict(properties) if properties else None, headers)


def stored_request(
    record: Record, call_id: str, reply_to: str, deadline_ms: int, *, idempotent: bool, window: int
) -> Record:
    """Add the RPC headers and `rpc.…` properties to a validated request, replacing existing ones."""
    properties: dict[str, Any] = {**(record.properties or {}), REPLY_TO: reply_to}
    if idempotent:
        properties[IDEMPOTENT] = True
    if window:
        properties[WINDOW] = window
    headers = {**(record.headers or {}), "correlationId": call_id, "expireTime": deadline_ms}
    return Record(record.data, record.message_key, properties, headers)


def answer_record(result: object, max_body: int) -> Record:
    """Convert a handler's result (a body, a message or None) to a reply record.

    Raises `Code.SERVER_ERROR` if it cannot be encoded, `Code.MESSAGE_BODY_TOO_LARGE` if it is too large.
    """
    if type(result) is bytes:
        record = Record(result)
    elif result is None:
        record = Record(b"")
    elif isinstance(result, Message):
        checked = checked_record(result, max_body)
        record = Record(checked.data, checked.message_key, dict(checked.properties or {}), checked.headers)
    else:
        try:
            record = Record(as_body(result))
        except OMSRuntimeException as cause:
            what = f"the service's handler returned {type(result).__name__} ({cause.reason})"
            raise error(
                Code.SERVER_ERROR, what, next_step="Return bytes, a string, a value for JSON, a message, or None"
            ) from None
    if len(record.data) > max_body:
        raise body_too_large(len(record.data), max_body)
    return record


def error_record(failure: BaseException) -> Record:
    """Convert a handler's exception to an error record. Exceptions without a code get `Code.SERVER_ERROR`."""
    properties: dict[str, Any]
    if isinstance(failure, OMSRuntimeException):
        properties, text = {CODE: failure.code}, failure.reason
        if failure.kind != implied_kind(failure.code, "", None):
            properties[ERROR_KIND] = str(failure.kind)
    else:
        properties, text = {CODE: Code.SERVER_ERROR.value}, text_of(failure)
    return Record(text.encode(errors="replace")[:MAX_ERROR_BYTES], None, properties)


def remote_error(record: Record | None) -> OMSRemoteException:
    """Convert an error record to an exception."""
    properties = (record.properties if record is not None else None) or {}
    code = properties.get(CODE)
    text = record.data.decode(errors="replace") if record is not None else ""
    return OMSRemoteException(
        code if type(code) is int and code in CODES else Code.SERVER_ERROR,
        text,
        kind=kind_named(properties.get(ERROR_KIND)),
    )


def reply_message(rpc_message: RpcMessage, address: str) -> Message:
    """Convert a reply from the mailbox `address` to a message. Raises OMSRemoteException for an error."""
    record = rpc_message.record
    if rpc_message.kind == RpcKind.ERROR or record is None:
        raise remote_error(record)
    own = {"correlationId": rpc_message.correlation_id}
    record.headers = {**record.headers, **own} if record.headers else own
    return Message(record, address)


def queued_request(arrived: Arrived, cancelled: Callable[[], bool]) -> Request:
    """Build the `Request` for a queued message, removing the `rpc.…` properties."""
    record = arrived.record
    properties, headers = record.properties, record.headers or {}
    reply_to, idempotent, window, kept = None, False, 0, False
    if properties:
        reply_to = properties.pop(REPLY_TO, None)
        idempotent = properties.pop(IDEMPOTENT, False) is True
        window = properties.pop(WINDOW, 0)
        kept = properties.pop(KEPT, False) is True
        if kept:  # ignore the sender's address: it may have no right to write there
            reply_to = answers_of(arrived.delivery.destination)
    return Request(
        record,
        arrived.delivery.destination,
        arrived.origin,
        arrived.place,
        call_id=headers.get("correlationId", ""),
        reply_to=reply_to,
        deadline_ms=headers.get("expireTime", 0),
        idempotent=idempotent,
        window=window,
        kept=kept,
        _cancelled=cancelled,
    )


def direct_request(direct: DirectRequest, cancelled: Callable[[], bool]) -> Request:
    """Build the `Request` for a direct delivery, as a copy that the handler may change."""
    sent = direct.record
    properties = dict(sent.properties) if sent.properties else None
    return Request(
        Record(sent.data, sent.message_key, properties, direct.headers()),
        direct.destination,
        direct,
        call_id=direct.call_id,
        reply_to=direct.reply_to,
        deadline_ms=direct.deadline_ms,
        idempotent=False,
        window=direct.window,
        _cancelled=cancelled,
    )


def answers_of(queue: str) -> str:
    """The name of the queue that stores the replies to durable calls."""
    return f"{queue}.answers"


def request_timeout(queue: str, timeout: float, step: str = "") -> OMSRuntimeException:
    """The error (`Code.REQUEST_TIMEOUT`) for a request that was not answered in time."""
    step = step or "The service is slow or stopped meanwhile; the request may still have been handled"
    return error(Code.REQUEST_TIMEOUT, f"no answer from {queue} within {timeout} s", next_step=step)


def broker_timeout(queue: str, timeout: float) -> OMSRuntimeException:
    """The error (`Code.REQUEST_TIMEOUT`) for a request whose time ran out in a call to the broker."""
    return request_timeout(queue, timeout, "The broker did not answer in time: check its health, or allow more time")


class Call(Protocol):
    """A pending call."""

    def take(self, rpc_message: RpcMessage) -> bool:
        """Accept a reply; return False if it is dropped."""
        ...

    def fail(self, failure: BaseException) -> object:
        """The request could not be stored."""
        ...


class Calls:
    """A requester's pending calls by correlation id. Thread-safe, because each step is one dictionary operation."""

    __slots__ = ("_numbers", "_open", "_prefix", "late")

    def __init__(self, prefix: str) -> None:
        """`prefix`: random, so that ids are unique everywhere."""
        self._prefix = prefix
        self._numbers = count()
        self._open: dict[str, Call] = {}
        self.late = 0
        """Number of dropped replies."""

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, call: Call) -> str:
        """Register a call and return its id."""
        call_id = f"{self._prefix}-{next(self._numbers):x}"
        self._open[call_id] = call
        return call_id

    def end(self, call_id: str) -> None:
        """Unregister a call; further replies count as late."""
        self._open.pop(call_id, None)

    def land(self, rpc_message: RpcMessage) -> None:
        """Pass a reply to its call."""
        call = self._open.get(rpc_message.correlation_id)
        if call is None or not call.take(rpc_message):
            self.late += 1

    def fail_all(self, failure: BaseException) -> None:
        """Fail all pending calls."""
        for call in list(self._open.values()):
            call.fail(failure)


class ReplyCollector:
    """Collects one reply per group until `wanted` have arrived."""

    def __init__(self, wanted: int, done: Callable[[], object]) -> None:
        self.wanted = wanted
        self.replies: list[RpcMessage] = []
        self.failure: BaseException | None = None
        self._groups: set[str] = set()
        self._done = done

    @property
    def complete(self) -> bool:
        """Whether all replies have arrived."""
        return len(self.replies) >= self.wanted

    def take(self, rpc_message: RpcMessage) -> bool:
        """Accept the first reply or error of each group."""
        if (
            self.complete
            or rpc_message.kind not in (RpcKind.ANSWER, RpcKind.ERROR)
            or rpc_message.group in self._groups
        ):
            return False
        self._groups.add(rpc_message.group)
        self.replies.append(rpc_message)
        if self.complete:
            self._done()
        return True

    def fail(self, failure: BaseException) -> None:
        """Fail the call."""
        self.failure = failure
        self._done()


class ItemsInOrder:
    """Orders and deduplicates the items of a stream from one service, followed by its end or an error.

    Args:
        window: maximum unread items; further ones are dropped.
        arrived: called when there is something to read.
    """

    def __init__(self, window: int, arrived: Callable[[], object]) -> None:
        self.window = window
        self.source: str | None = None
        """Mailbox of the service that sends."""
        self.taken = 0
        """Number of items read."""
        self.failure: BaseException | None = None
        self._arrived = arrived
        self._ready: deque[RpcMessage] = deque()
        self._early: dict[int, RpcMessage] = {}
        self._next = 0
        self._end: RpcMessage | None = None

    def take(self, rpc_message: RpcMessage) -> bool:
        """Take an item, the end, or an error; a lone answer is a stream of one."""
        if self.source is None:
            self.source = rpc_message.source
        if rpc_message.source != self.source or (self._end is not None and rpc_message.kind != RpcKind.ITEM):
            return False
        if rpc_message.kind == RpcKind.ITEM:
            if not self._next <= rpc_message.sequence < self.taken + self.window or rpc_message.sequence in self._early:
                return False
            self._early[rpc_message.sequence] = rpc_message
        elif rpc_message.kind == RpcKind.ANSWER:
            self._early[0] = rpc_message
            self._end = RpcMessage(RpcKind.END, rpc_message.correlation_id, 1)
        else:
            self._end = rpc_message
        while (following := self._early.pop(self._next, None)) is not None:
            self._ready.append(following)
            self._next += 1
        self._arrived()
        return True

    def fail(self, failure: BaseException) -> None:
        """Fail the stream."""
        self.failure = failure
        self._arrived()

    def pop(self) -> RpcMessage | None:
        """Return the next item, then the END or ERROR message; None if it has not arrived yet."""
        if self._ready:
            self.taken += 1
            return self._ready.popleft()
        if self.failure is not None:
            raise self.failure
        end = self._end
        if end is not None and end.sequence <= self._next:
            return end
        return None

    def due_credit(self) -> bool:
        """Whether to send credit to the service, which happens every half window."""
        return self.taken % max(self.window // 2, 1) == 0


def check_timeout(timeout: Seconds) -> float:
    """Convert a timeout to seconds. Raises `Code.BAD_PARAMETER` unless it is positive."""
    length = timeout if type(timeout) is float and timeout < FOREVER else wait_seconds(timeout, "timeout")
    if not length > 0:
        raise bad_argument(f"timeout: {timeout!r} is not a positive number of seconds", field="timeout")
    return length


class Statistics(msgspec.Struct):
    """A service's counters since it was created."""

    requests: int = 0
    """Requests that a handler was called with."""
    errors: int = 0
    """Of these, answered with an error."""
    seconds: float = 0.0
    """Total time spent in handlers."""
    expired: int = 0
    """Requests whose requester had stopped waiting before a handler was free."""
    cancelled: int = 0
    """Requests that were cancelled, before or in the handler."""
    orphaned: int = 0
    """Requests whose requester was gone, before the handler or before the answer."""
    interrupted: int = 0
    """Requests refused because another service had them before and did not answer, and they are not idempotent."""


class Arrived:
    """A request fetched from the queue."""

    __slots__ = ("delivery", "offset", "origin", "place", "record")

    def __init__(self, record: Record, delivery: Delivery, origin: DeliveryOrigin, place: int) -> None:
        self.record = record
        self.delivery = delivery
        self.origin = origin
        self.place = place
        self.offset = delivery.base_offset + place


class ActiveRequest:
    """The state of a request being handled; `interrupt` cancels a coroutine handler."""

    __slots__ = ("_interrupt", "answering", "arrived", "cancelled", "credit", "progress", "sent", "settled")

    def __init__(self, arrived: Arrived | None, interrupt: Callable[[], object]) -> None:
        self.arrived = arrived
        """None for a direct delivery."""
        self.cancelled = False
        """Whether the requester stopped waiting."""
        self.settled = False
        """Whether it was acknowledged, nacked or released."""
        self.answering = False
        """Whether its handler has ended, and the reply is being sent."""
        self.sent = 0
        """Stream items sent; `credit` is the number that were read."""
        self.credit = 0
        self.progress: Callable[[], object] | None = None
        """Called when there is more credit."""
        self._interrupt = interrupt

    def cancel(self) -> None:
        """Mark the request as cancelled and interrupt its handler."""
        self.cancelled = True
        self._interrupt()
        self.advance(self.credit)

    def advance(self, taken: int) -> None:
        """Record that the stream's reader has read `taken` items."""
        self.credit = max(self.credit, taken)
        if self.progress is not None:
            self.progress()

    def is_cancelled(self) -> bool:
        """See `cancelled`."""
        return self.cancelled


class Cancelled:
    """The last `MAX_CANCELLED` ids of requests that were cancelled before they arrived."""

    __slots__ = ("_ids",)

    def __init__(self) -> None:
        self._ids: dict[str, None] = {}

    def add(self, call_id: str) -> None:
        """Remember a cancellation."""
        self._ids[call_id] = None
        if len(self._ids) > MAX_CANCELLED:
            self._ids.pop(next(iter(self._ids)), None)

    def take(self, call_id: str) -> bool:
        """Remove an id and return whether it was cancelled."""
        return bool(self._ids) and self._ids.pop(call_id, self) is None
