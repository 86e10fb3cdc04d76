# Generated from openmessaging/runtime/aio/requesting/requester.py by scripts/unasync.py: change that file instead.
"""The client side of request/reply: sends requests, awaits replies in a mailbox, and cancels abandoned requests.

A request reaches `service.py` by direct delivery (the driver's `deliver_direct`) or through the service's queue.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from itertools import count
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from openmessaging.model.batch import PRODUCER_BITS, attributes_of, is_at_most_once
from openmessaging.model.errors import ErrorKind, error
from openmessaging.model.message import Message
from openmessaging.model.rpc import DirectRequest, RpcKind, RpcMessage, ServiceInfo, no_responders
from openmessaging.model.spi import Capability, Placement, Timing
from openmessaging.runtime import clock
from openmessaging.runtime.packer import Packer, route_of
from openmessaging.runtime.rpc import (
    Call,
    Calls,
    ItemsInOrder,
    OMSRemoteException,
    Replies,
    ReplyCollector,
    checked_request,
    remote_error,
    reply_message,
    request_timeout,
    stored_request,
)
from openmessaging.runtime.threads.primitives import Event, call, settled
from openmessaging.runtime.threads.requesting.durable_calls import ask
from openmessaging.runtime.threads.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.threads.waits import Slot, Slots, in_scope

if TYPE_CHECKING:
    from openmessaging.runtime.threads.primitives import Driver


class Requester:
    """Sends the requests of one producer. It has its own packer, so it does not use up the outbox's sequence
    numbers."""

    def __init__(self, driver: Driver, namespace: str, compression: str) -> None:
        self._driver = driver
        self._mailboxes: Any = mailboxes_of(driver)
        self._deliver_direct = self._mailboxes.deliver_direct
        self._packer = Packer(namespace, compression)
        self._packer.capabilities = driver.capabilities
        self._max_body = driver.max_body_bytes
        self._timing = Timing(expires=True) if Capability.EXPIRY in driver.capabilities else None
        self._producer_id = secrets.randbits(PRODUCER_BITS)
        """Producer id for directly delivered requests, which bypass the packer."""
        self._numbers = count()
        self.calls = Calls(f"{self._packer.producer_id:010x}")
        """Pending calls."""
        self._slots = Slots()
        self.address = ""
        """The mailbox."""

    def open(self) -> Self:
        """Open the mailbox."""
        self.address = call(self._mailboxes.open_mailbox, in_scope(self.calls.land))
        return self

    def close(self) -> None:
        """Fail pending calls (1503) and close the mailbox."""
        self.calls.fail_all(
            error(
                1503,
                "the producer was stopped",
                next_step="Send the request again with a started producer",
                kind=ErrorKind.CLOSED,
            )
        )
        call(self._mailboxes.close_mailbox, self.address)

    def request(self, message: Message, timeout: float, idempotent: bool, durable_id: str | None = None) -> Message:
        """Return one reply; see `Producer.request`."""
        if durable_id is not None:
            return ask(self._driver, self._packer, message, durable_id, timeout, idempotent=idempotent)
        slot: Slot[RpcMessage | BaseException] = Slot(self._slots)
        name = self._packer.full(message.destination)
        call_id = self.calls.begin(slot)
        outcome: RpcMessage | BaseException | None = None
        try:
            self._submit(message, name, call_id, slot, timeout, idempotent, 0)
            outcome = slot.wait(timeout)
        finally:
            self.calls.end(call_id)
            if outcome is None:
                self._cancel(name, call_id)
        if isinstance(outcome, RpcMessage):
            return reply_message(outcome, self.address)
        raise request_timeout(name, timeout) if outcome is None else outcome

    def gather(self, message: Message, timeout: float, count: int | None, idempotent: bool) -> Replies:
        """Return one reply per group; see `Producer.request_all`."""
        name = self._packer.full(message.destination)
        services = self.services(name)
        done = Event()
        collector = ReplyCollector(count or len({service.group for service in services}), done.set)
        call_id = self.calls.begin(collector)
        deadline = monotonic() + timeout
        try:
            self._submit(message, name, call_id, collector, timeout, idempotent, 0)
            while not collector.complete and collector.failure is None:
                done.clear()
                if not done.wait_within(max(deadline - monotonic(), 0.0)):
                    break
        finally:
            self.calls.end(call_id)
            if not collector.complete:
                self._cancel(name, call_id)
        if collector.failure is not None:
            raise collector.failure
        messages: list[Message] = []
        errors: list[OMSRemoteException] = []
        for rpc_message in list(collector.replies):
            if rpc_message.kind == RpcKind.ERROR:
                errors.append(remote_error(rpc_message.record))
            else:
                messages.append(reply_message(rpc_message, self.address))
        return Replies(messages, errors, collector.complete)

    def begin_stream(self, stream: ReplyStream) -> str:
        """Send the request for a stream and return its queue's full name."""
        name = self._packer.full(stream.message.destination)
        stream.call_id = self.calls.begin(stream.items)
        try:
            self._submit(
                stream.message,
                name,
                stream.call_id,
                stream.items,
                stream.timeout,
                stream.idempotent,
                stream.items.window,
            )
        except BaseException:
            self.calls.end(stream.call_id)
            raise
        return name

    def end_stream(self, stream: ReplyStream, name: str, *, over: bool) -> None:
        """Unregister a stream, and cancel it at the service unless it is `over`."""
        self.calls.end(stream.call_id)
        if not over:
            self._cancel(name, stream.call_id)

    def credit(self, stream: ReplyStream) -> None:
        """Report the number of items read, so that the service may send more."""
        items = stream.items
        if items.source:
            call(
                self._mailboxes.post,
                items.source,
                RpcMessage(RpcKind.CREDIT, stream.call_id, items.taken, self.address),
            )

    def ping(self, service: ServiceInfo, timeout: float) -> Message:
        """Return a service's statistics as JSON. Raises OMSRuntimeException 1503 if it is gone, 1410."""
        slot: Slot[RpcMessage | BaseException] = Slot(self._slots)
        call_id = self.calls.begin(slot)
        try:
            if not call(self._mailboxes.post, service.mailbox, RpcMessage(RpcKind.PING, call_id, 0, self.address)):
                raise no_responders(service.queue)
            outcome = slot.wait(timeout)
        finally:
            self.calls.end(call_id)
        if isinstance(outcome, RpcMessage):
            return reply_message(outcome, self.address)
        raise request_timeout(service.queue, timeout) if outcome is None else outcome

    def services(self, queue: str | None) -> list[ServiceInfo]:
        """List the running services of one queue (full name), or all."""
        found = self._mailboxes.services(queue)
        return found if type(found) is list else list(settled(found))

    def _submit(
        self, message: Message, name: str, call_id: str, waiting: Call, timeout: float, idempotent: bool, window: int
    ) -> None:
        """Deliver a non-idempotent request directly to an idle service if possible; otherwise send it to the queue."""
        record = checked_request(message, self._max_body)
        if idempotent and is_at_most_once(record):
            step = "Send it without `idempotent`, or without qos 1"
            raise error(1418, "qos 1 is handled at most once", next_step=step, field="qos")
        partition = priority = None
        if record.message_key is not None or record.headers or message.record.headers:
            counted = self._driver.partition_count(name)
            partition, _, priority = route_of(message, counted if isinstance(counted, int) else settled(counted))
        now_ms = clock.time_ns() // 1_000_000
        deadline_ms = now_ms + int(timeout * 1000)
        deliver_direct = self._deliver_direct
        if deliver_direct is not None and not idempotent and priority is None:
            sender = self._packer.born_host, self._producer_id, next(self._numbers)
            if deliver_direct(
                DirectRequest(name, partition, record, call_id, self.address, deadline_ms, window, now_ms, *sender)
            ):
                return
        stored = stored_request(record, call_id, self.address, deadline_ms, idempotent=idempotent, window=window)
        if message.record.headers:
            outgoing, _ = self._packer.pack(
                name, partition, (stored,), attributes_of((stored,)), priority=priority, timing=self._timing
            )
        else:
            outgoing, _ = self._packer.pack_one(name, partition, stored, self._timing)
        asking = self._mailboxes.ask(outgoing, partial(_stored, waiting))
        if asking is not None:
            settled(asking)

    def _cancel(self, name: str, call_id: str) -> None:
        """Send a cancellation to every service of the queue."""
        rpc_message = RpcMessage(RpcKind.CANCEL, call_id, 0, self.address)
        for service in self.services(name):
            call(self._mailboxes.post, service.mailbox, rpc_message)


def _stored(waiting: Call, _: Placement | None, failure: BaseException | None) -> None:
    if failure is not None:
        waiting.fail(failure)


class ReplyStream:
    """A stream of replies, returned by `Producer.request_stream`. Iterate over it inside `with`.

    The service waits when `window` replies are unread. Leaving the block early cancels the request.
    """

    def __init__(
        self, requester: Callable[..., Any], message: Message, timeout: float, window: int, idempotent: bool
    ) -> None:
        self.message = message
        """The request."""
        self.timeout = timeout
        """Seconds to wait for each item."""
        self.idempotent = idempotent
        """Whether the request may be redelivered."""
        self.call_id = ""
        """The correlation id, once the request is sent."""
        self._changed = Event()
        self.items = ItemsInOrder(window, self._changed.set)
        """Received items that have not been read."""
        self._get_requester = requester
        self._requester: Requester = None  # type: ignore[assignment] # set once begun
        self._queue: str | None = None
        self._over = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        if self._over:
            raise StopIteration
        try:
            rpc_message = self._next()
        except BaseException:
            self.close()
            raise
        if rpc_message.kind in (RpcKind.ITEM, RpcKind.ANSWER):
            if self.items.due_credit():
                self._requester.credit(self)
            return reply_message(rpc_message, self._requester.address)
        self._over = True
        self._end(over=True)
        if rpc_message.kind == RpcKind.ERROR:
            raise remote_error(rpc_message.record)
        raise StopIteration

    def _next(self) -> RpcMessage:
        if self._queue is None:
            self._requester = self._get_requester()
            self._queue = self._requester.begin_stream(self)
        deadline = monotonic() + self.timeout
        while True:
            rpc_message = self.items.pop()
            if rpc_message is not None:
                return rpc_message
            self._changed.clear()
            rpc_message = self.items.pop()  # it may have come before the flag was cleared
            if rpc_message is not None:
                return rpc_message
            if not self._changed.wait_within(max(deadline - monotonic(), 0.0)):
                raise request_timeout(self._queue, self.timeout)

    def close(self) -> None:
        """Close the stream and cancel the remaining items. Closing twice is allowed."""
        if not self._over:
            self._over = True
            self._end(over=False)

    def _end(self, *, over: bool) -> None:
        if self._queue is not None:
            self._requester.end_stream(self, self._queue, over=over)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
