"""The client side of request/reply: sends requests, awaits replies in a mailbox, and cancels abandoned requests.

A request reaches `service.py` by direct delivery (the driver's `deliver_direct`) or through the service's queue.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from time import monotonic
from typing import Any, Self

from openmessaging.model.batch import PRODUCER_BITS, attributes_of, is_at_most_once
from openmessaging.model.driver.rpc import WORKER, DirectRequest, RpcKind, RpcMessage, ServiceInfo, no_responders
from openmessaging.model.errors import OMSRuntimeException, bad_argument, closed_error
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, Placement, Timing
from openmessaging.runtime import clock
from openmessaging.runtime.aio.primitives import Driver, Event, Task, call, call_by, settled
from openmessaging.runtime.aio.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.aio.waits import Slot, Slots, in_scope
from openmessaging.runtime.deadline import Overdue
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.packer import Packer, route_of
from openmessaging.runtime.rpc import (
    Call,
    Calls,
    ItemsInOrder,
    Replies,
    ReplyCollector,
    broker_timeout,
    checked_request,
    remote_error,
    reply_message,
    request_timeout,
    stored_request,
)

CANCEL_TIMEOUT = 10.0
"""Seconds for which the cancellation of a request is tried."""
CANCEL_WAIT = 1.0
"""Seconds that a caller who gives up a request early, or stops the producer, waits for cancellations to be sent."""
DURABLE_GRACE = 1.0
"""Seconds by which a durable call may exceed its timeout, so that even one with a very short timeout is stored."""


class Requester:
    """Sends the requests of one producer. It has its own packer, so it does not use up the outbox's sequence
    numbers.

    `spent` is the part of a call's timeout that has passed while the requester was opened.
    """

    def __init__(self, driver: Driver, namespace: str, compression: str) -> None:
        self._driver = driver
        self._mailboxes: Any = mailboxes_of(driver)
        self._deliver_direct = self._mailboxes.deliver_direct
        self._packer = Packer(namespace, compression)
        self._packer.driver = driver
        self._packer.capabilities = driver.capabilities
        self._max_body = driver.max_body_bytes
        self._timing = Timing(expires=True) if Capability.EXPIRY in driver.capabilities else None
        self._producer_id = secrets.randbits(PRODUCER_BITS)
        """Producer id for directly delivered requests, which bypass the packer."""
        self._numbers = count()
        self.calls = Calls(f"{self._packer.producer_id:010x}")
        """Pending calls."""
        self._slots = Slots()
        self._in_process = driver.in_process
        self._cancelling: deque[Task] = deque()
        self.address = ""
        """The mailbox."""

    async def open(self) -> Self:
        """Open the mailbox."""
        self.address = await call(self._mailboxes.open_mailbox, in_scope(self.calls.land))
        return self

    async def close(self) -> None:
        """Fail pending calls (`Code.SERVICE_NOT_AVAILABLE`) and close the mailbox."""
        self.calls.fail_all(
            closed_error("the producer was stopped", next_step="Send the request again with a started producer")
        )
        deadline = monotonic() + CANCEL_WAIT
        for task in list(self._cancelling):
            await task.join(_left(deadline))
            task.cancel()
        await call(self._mailboxes.close_mailbox, self.address)

    async def request(
        self, message: Message, timeout: float, idempotent: bool, durable_id: str | None = None, spent: float = 0.0
    ) -> Message:
        """Return one reply; see `Producer.request`."""
        if durable_id is not None:
            return await self._request_durably(message, timeout, idempotent, durable_id, spent)
        slot: Slot[RpcMessage | BaseException] = Slot(self._slots)
        name = self._packer.full(message.destination)
        call_id = self.calls.begin(slot)
        try:
            outcome = await slot.wait(await self._submit(message, name, call_id, slot, timeout - spent, idempotent, 0))
        except BaseException as failure:
            await self._give_up(name, call_id, failure)
            if isinstance(failure, Overdue):
                raise broker_timeout(name, timeout) from None
            raise
        if outcome is None:
            await self._cancel(name, call_id, 0.0)
            raise request_timeout(name, timeout)
        self.calls.end(call_id)
        if isinstance(outcome, RpcMessage):
            return reply_message(outcome, self.address)
        raise outcome

    async def _request_durably(
        self, message: Message, timeout: float, idempotent: bool, call_id: str, spent: float
    ) -> Message:
        from openmessaging.runtime.aio.requesting.durable_calls import ask  # It needs a reader, unlike sends.

        asking = partial(ask, self._driver, self._packer, message, call_id, timeout, idempotent=idempotent)
        try:
            reply: Message = await call_by(self._deadline(timeout - spent + DURABLE_GRACE), asking)
        except Overdue:
            step = f"The request may have been stored: repeat it with the call_id {call_id!r}"
            raise request_timeout(self._packer.full(message.destination), timeout, step) from None
        return reply

    async def gather(
        self, message: Message, timeout: float, count: int | None, idempotent: bool, spent: float = 0.0
    ) -> Replies:
        """Return one reply per group; see `Producer.request_all`."""
        name = self._packer.full(message.destination)
        deadline = monotonic() + timeout - spent
        try:
            services = await call_by(self._deadline(timeout - spent), self.services, name)
        except Overdue:
            raise broker_timeout(name, timeout) from None
        done = Event()
        collector = ReplyCollector(count or len({service.group for service in services}), done.set)
        call_id = self.calls.begin(collector)
        try:
            left = await self._submit(message, name, call_id, collector, _left(deadline), idempotent, 0)
            if not collector.complete:
                await done.wait_within(left)
        except BaseException as failure:
            await self._give_up(name, call_id, failure)
            if isinstance(failure, Overdue):
                raise broker_timeout(name, timeout) from None
            raise
        if collector.complete:
            self.calls.end(call_id)
        else:
            await self._cancel(name, call_id, 0.0)
        if collector.failure is not None:
            raise collector.failure
        replies = list(collector.replies)
        messages = [reply_message(each, self.address) for each in replies if each.kind != RpcKind.ERROR]
        errors = [remote_error(each.record) for each in replies if each.kind == RpcKind.ERROR]
        return Replies(messages, errors, collector.complete)

    async def begin_stream(self, stream: ReplyStream, deadline: float) -> str:
        """Send the request for a stream and return its queue's full name."""
        name, items = self._packer.full(stream.message.destination), stream.items
        stream.call_id = self.calls.begin(items)
        try:
            await self._submit(
                stream.message, name, stream.call_id, items, _left(deadline), stream.idempotent, items.window
            )
        except BaseException as failure:
            self.calls.end(stream.call_id)
            if isinstance(failure, Overdue):
                raise broker_timeout(name, stream.timeout) from None
            raise
        return name

    async def end_stream(self, stream: ReplyStream, name: str, *, over: bool, wait: float) -> None:
        """Unregister a stream. Unless it is `over`, cancel it at the service, and `wait` for that at most so long."""
        if over:
            self.calls.end(stream.call_id)
        else:
            await self._cancel(name, stream.call_id, wait)

    async def credit(self, stream: ReplyStream, deadline: float) -> bool:
        """Report the number of items read, so that the service may send more. Returns False if the deadline passed."""
        items = stream.items
        if items.source:
            credit = RpcMessage(RpcKind.CREDIT, stream.call_id, items.taken, self.address)
            try:
                await call_by(inf if self._in_process else deadline, self._mailboxes.post, items.source, credit)
            except Overdue:
                return False
        return True

    async def ping(self, service: ServiceInfo, timeout: float, spent: float = 0.0) -> Message:
        """Return a service's statistics as JSON. Raises `ErrorKind.NO_SERVICE` if it is gone, or a timeout."""
        slot: Slot[RpcMessage | BaseException] = Slot(self._slots)
        deadline = monotonic() + timeout - spent
        call_id = self.calls.begin(slot)
        try:
            ping = RpcMessage(RpcKind.PING, call_id, 0, self.address)
            if not await call_by(self._deadline(timeout - spent), self._mailboxes.post, service.mailbox, ping):
                raise no_responders(service.queue)
            outcome = await slot.wait(_left(deadline))
        except Overdue:
            raise broker_timeout(service.queue, timeout) from None
        finally:
            self.calls.end(call_id)
        if isinstance(outcome, RpcMessage):
            return reply_message(outcome, self.address)
        raise request_timeout(service.queue, timeout) if outcome is None else outcome

    async def services(self, queue: str | None) -> list[ServiceInfo]:
        """List the running services of one queue (full name), or all."""
        found = self._mailboxes.services(queue)
        found = found if type(found) is list else await settled(found)
        return [each for each in found if not each.group.startswith(WORKER)]

    async def _submit(
        self, message: Message, name: str, call_id: str, waiting: Call, timeout: float, idempotent: bool, window: int
    ) -> float:
        """Deliver a non-idempotent request directly to an idle service if possible; otherwise send it to the queue.

        Returns the rest of the timeout. Raises Overdue if the lookups use it up; the request is not sent then.
        """
        record = checked_request(message, self._max_body)
        if idempotent and is_at_most_once(record):
            step = "Send it without `idempotent`, or without qos 1"
            raise bad_argument(
                "a request with qos 1 is handled at most once, so it cannot be idempotent", next_step=step, field="qos"
            )
        partition = priority = None
        deadline = inf if self._in_process else monotonic() + timeout
        now_ms = clock.time_ns() // 1_000_000
        deadline_ms = now_ms + int(timeout * 1000)
        if record.message_key is not None or record.headers or message.record.headers:
            partition, _, priority = route_of(message, await call_by(deadline, self._driver.partition_count, name))
        deliver_direct = self._deliver_direct
        if deliver_direct is not None and not idempotent and priority is None:
            sender = self._packer.born_host, self._producer_id, next(self._numbers)
            if deliver_direct(
                DirectRequest(name, partition, record, call_id, self.address, deadline_ms, window, now_ms, *sender)
            ):
                return timeout
        stored = stored_request(record, call_id, self.address, deadline_ms, idempotent=idempotent, window=window)
        if message.record.headers:
            outgoing, _ = self._packer.pack(
                name, partition, (stored,), attributes_of((stored,)), priority=priority, timing=self._timing
            )
        else:
            outgoing, _ = self._packer.pack_one(name, partition, stored, self._timing)
        await call_by(deadline, self._mailboxes.ask, outgoing, partial(_stored, waiting))
        return timeout if self._in_process else _left(deadline)

    def _deadline(self, timeout: float) -> float:
        """The deadline for calls to the driver. A store in this process cannot be away, and gets none."""
        return inf if self._in_process else monotonic() + timeout

    async def _give_up(self, name: str, call_id: str, failure: BaseException) -> None:
        """End a call that has raised. An error means that it was not sent; a cancellation or Ctrl-C that it may be."""
        if isinstance(failure, OMSRuntimeException | Overdue):
            self.calls.end(call_id)
        else:
            await self._cancel(name, call_id, CANCEL_WAIT)

    async def _cancel(self, name: str, call_id: str, wait: float) -> None:
        """End a call and cancel it at the services. After `wait` seconds that goes on in the background."""
        self.calls.end(call_id)
        if self._in_process:
            await self._post_cancellation(name, call_id)
            return
        with suppress(IndexError):
            while self._cancelling[0].is_done():
                self._cancelling.popleft()
        task = Task(self._try_to_cancel, name, call_id)
        self._cancelling.append(task)
        if wait:
            await task.join(wait)

    async def _try_to_cancel(self, name: str, call_id: str) -> None:
        try:
            await call_by(monotonic() + CANCEL_TIMEOUT, self._post_cancellation, name, call_id)
        except (OMSRuntimeException, Overdue) as failure:  # the service also drops a request when it expires
            logger.debug("a request to %s was not cancelled: %r", name, failure)

    async def _post_cancellation(self, name: str, call_id: str) -> None:
        rpc_message = RpcMessage(RpcKind.CANCEL, call_id, 0, self.address)
        for service in await self.services(name):
            await call(self._mailboxes.post, service.mailbox, rpc_message)


def _left(deadline: float) -> float:
    return max(deadline - monotonic(), 0.0)


def _stored(waiting: Call, _: Placement | None, failure: BaseException | None) -> None:
    if failure is not None:
        waiting.fail(failure)


class ReplyStream:
    """A stream of replies, returned by `Producer.request_stream`. Iterate over it inside `async with`.

    The service waits when `window` replies are unread. Leaving the block early cancels the request.
    """

    def __init__(
        self, requester: Callable[..., Any], message: Message, timeout: float, window: int, idempotent: bool
    ) -> None:
        self.message = message
        """The request."""
        self.timeout = timeout
        """Seconds to wait for each reply."""
        self.idempotent = idempotent
        """Whether the request may be redelivered."""
        self.call_id = ""
        """The correlation id of the request. It is empty until the request is sent."""
        self._changed = Event()
        self.items = ItemsInOrder(window, self._changed.set)
        """The replies that have arrived, but have not been read yet."""
        self._get_requester = requester
        self._requester: Requester = None  # type: ignore[assignment] # set once begun
        self._queue: str | None = None
        self._over = False
        self._owes_credit = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if self._over:
            raise StopAsyncIteration
        deadline = monotonic() + self.timeout
        try:
            rpc_message = await self._next(deadline)
        except BaseException:
            await self._end(over=False, wait=min(_left(deadline), CANCEL_WAIT))
            raise
        if rpc_message.kind in (RpcKind.ITEM, RpcKind.ANSWER):
            if self.items.due_credit():
                self._owes_credit = not await self._requester.credit(self, deadline)
            return reply_message(rpc_message, self._requester.address)
        await self._end(over=True)
        if rpc_message.kind == RpcKind.ERROR:
            raise remote_error(rpc_message.record)
        raise StopAsyncIteration

    async def _next(self, deadline: float) -> RpcMessage:
        if self._queue is None:
            self._requester, _ = await self._get_requester(self.message.destination, self.timeout)
            self._queue = await self._requester.begin_stream(self, deadline)
        elif self._owes_credit:
            self._owes_credit = not await self._requester.credit(self, deadline)
        while (rpc_message := self.items.pop()) is None:
            self._changed.clear()
            if (rpc_message := self.items.pop()) is not None:  # it came before the flag was cleared
                return rpc_message
            if not await self._changed.wait_within(_left(deadline)):
                raise request_timeout(self._queue, self.timeout)
        return rpc_message

    async def close(self) -> None:
        """Close the stream and cancel the remaining replies. A second call does nothing."""
        await self._end(over=False, wait=min(self.timeout, CANCEL_WAIT))

    async def _end(self, *, over: bool, wait: float = 0.0) -> None:
        if not self._over:
            self._over = True
            if self._queue is not None:
                await self._requester.end_stream(self, self._queue, over=over, wait=wait)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
