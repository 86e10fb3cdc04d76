"""Runs the requests of one connection on a driver: sends, fetches, settlements, calls and RPC.

Sends keep their order. Fetches wait in `fetches.py` and calls in their own tasks, so neither blocks later requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from openmessaging.endpoint.native.acknowledgements import Confirmations, ReleasedLeases, settle
from openmessaging.endpoint.native.batches import (
    fitting,
    last_fitting,
    validate_outgoing,
    validate_prepared,
    validate_send,
)
from openmessaging.endpoint.native.fetches import Fetches
from openmessaging.endpoint.native.in_flight import GroupMember, InFlightTracker
from openmessaging.endpoint.native.mailboxes import ConnectionMailboxes
from openmessaging.endpoint.native.read_gate import ReadGate
from openmessaging.endpoint.native.state import Handler, SendOrder
from openmessaging.endpoint.spi import Driver
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Page, Refused
from openmessaging.model.driver.rpc import no_responders
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.jobs.keys import KeyPage
from openmessaging.model.spi import Delivery, OutgoingBatch, Placement, SubscriptionSpec
from openmessaging.system.loops import is_awaitable
from openmessaging.system.supervisor import detach
from openmessaging.wire import Call, Fetch, Kind, Refusal, Send, Settle, Started, Stored
from openmessaging.wire.operations import JOB_STORE_OPERATIONS, operation

logger = logging.getLogger("openmessaging.server")
Answer = Callable[..., None]
"""A function that sends a frame, given its kind, its request id and the pieces of its body."""

_encode = msgspec.msgpack.Encoder().encode
_RESULT_OF_NONE = _encode([None])


@dataclass(eq=False, repr=False)
class Requests:
    """The request handlers of one connection."""

    _driver: Driver
    """Executes the requests."""
    _answer: Answer
    """Sends a frame to the client, from this event loop."""
    _send_now: Answer
    """Sends a frame without buffering it."""
    _storing: Callable[[int, float], Callable[[], None]]
    """Registers a pending send by its size and arrival time. Returns the function to call when the send ends."""
    _gate: ReadGate
    """Holds back fetches and bulk reads."""
    _errors: Counter[int]
    """Counts errors by code."""
    _written: Callable[[], Awaitable[object] | None] | None
    """Waits until leases and acknowledgements would survive a crash. None if the client ends with this process."""
    _idle: Callable[[], object]
    """Called during shutdown whenever `busy` may have become false."""
    _order: SendOrder
    """The client's send order across reconnects."""
    _returned: ReleasedLeases
    """Leases of any client that were released on disconnect."""
    _max_bytes: int
    """The largest response body that the client accepts."""
    _tracker: InFlightTracker
    """The client's in-flight messages."""
    _handlers: Mapping[str, Handler]
    """The operations that the server handles instead of the driver, by name (`ConnectionState.handlers`)."""
    _holder_id: Callable[[int], int]
    """Maps the holder that the client names to the one that is stored with its leases."""

    def __post_init__(self) -> None:
        self._handling: set[int] = set()
        """The requests that run in `_handlers`, or wait for a job."""
        self._loop = asyncio.get_running_loop()
        self._members: dict[int, GroupMember] = {}
        """The connection's subscriptions, by their number."""
        self._confirmations = Confirmations(self._answer, self._refuse, self._written, self._idle)
        self.mailboxes = ConnectionMailboxes(
            self._driver, self._answer, self._send_now, self._confirmations.done, self._idle
        )

        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._sending: set[asyncio.Task[None]] = set()
        self._unchecked: list[tuple[list[OutgoingBatch], int, asyncio.Future[list[Placement] | None]]] = []
        """The sends that wait for the next duplicate check: their batches, `since_ms`, and a future for the result."""

        self.fetches = Fetches(
            self._answer, self._refuse, self._written, self._confirmations, self._gate, self._tracker, self._max_bytes
        )
        self._in_transit = self.fetches.in_transit

        self._draining = False
        self._last_subscription = 0
        self.services_due = 0.0
        """Loop time until which services may be reconnecting. Requests for them are stored instead of refused."""

    # ---- sending ---------------------------------------------------------------------------------------------------

    def send(self, request: int, body: Send, size: int, arrived: float) -> bool:
        """Store the batches of a frame of `size` bytes. Return True if the request has already been answered."""
        items = body.items
        driver = self._driver
        try:
            # Anything but a first attempt at one plain batch needs a task. So does a send that must not overtake one.
            if len(items) != 1 or body.settlements or body.since_ms or items[0].unique or self._order.starting:
                batches = [validate_send(item, driver.max_body_bytes) for item in items]
                self._order.starting += 1
                storing = self._send_atomic(request, body, batches, self._storing(size, arrived))
                self._start(request, storing, shielded=True)
                return False

            batch = validate_send(items[0], driver.max_body_bytes)
            placement = None if body.asks else driver.send_now(batch)
        except (OMSRuntimeException, MemoryError) as failure:
            self._refuse(request, failure)
            return True

        if placement is not None:
            self._send_now(Kind.STORED, request, Stored([placement]).encoded())
            return True

        # The store could not take the batch at once, so the response is sent from a callback.
        placed = partial(self._placed, request, self._storing(size, arrived), body.asks)
        try:
            if body.asks and not self._awaits_services():
                driver.ask(batch, placed)
            else:
                driver.submit(batch, placed)
        except OMSRuntimeException as failure:
            placed(None, failure)
        return False

    def _placed(
        self,
        request: int,
        stored: Callable[[], None],
        asks: bool,
        placement: Placement | None,
        failure: BaseException | None,
    ) -> None:
        """Answer a send that had to wait for the store, with its placement or its error."""
        stored()
        if placement is None:
            self._refuse(request, failure)
        elif asks:  # a requester waits for the reply, not for this confirmation
            self._confirmations.done(request)
        else:
            self._answer(Kind.STORED, request, Stored([placement]).encoded())

    def _awaits_services(self) -> bool:
        """Return whether RPC services may still be reconnecting to this server."""
        return self.services_due > 0 and self._loop.time() < self.services_due

    async def _send_atomic(
        self, request: int, body: Send, batches: list[OutgoingBatch], stored: Callable[[], None]
    ) -> None:
        """Store all batches and settlements of a send together, and answer it."""
        try:
            if body.since_ms or self._order.held:
                placements = await self._store_once(body, batches)
            else:
                placements = await self._store(body, batches)
        finally:
            stored()
        self._answer(Kind.STORED, request, Stored(placements).encoded())

    async def _store_once(self, body: Send, batches: list[OutgoingBatch]) -> list[Placement]:
        """Store a resend unless it is a duplicate. Later sends wait for this slow check."""
        checked: asyncio.Future[list[Placement] | None] = self._loop.create_future()
        if not self._unchecked:
            checking = detach("resend-check", self._check_resends())
            self._sending.add(checking)
            checking.add_done_callback(self._sending.discard)

        self._unchecked.append((batches, body.since_ms, checked))
        self._order.held += 1
        try:
            found = await checked
        except BaseException:
            self._order.starting -= 1
            raise
        finally:
            self._order.held -= 1

        if found is None:
            return await self._store(body, batches)
        self._order.starting -= 1
        return found

    async def _check_resends(self) -> None:
        """Look up all waiting sends, then release them in order and at once, so that they share a sync."""
        async with self._order.resend_lock:
            sends = self._unchecked
            self._unchecked = []

            outcomes: list[list[Placement] | Exception | None] = []
            for batches, since_ms, _ in sends:
                try:
                    outcomes.append(await self._sent(batches, since_ms) if since_ms else None)
                except Exception as failure:
                    outcomes.append(failure)

            for (_, _, checked), outcome in zip(sends, outcomes, strict=True):
                if isinstance(outcome, Exception):
                    checked.set_exception(outcome)
                else:
                    checked.set_result(outcome)
            await asyncio.sleep(0)  # they are staged now, so the check for a later connection finds them

    async def _store(self, body: Send, batches: list[OutgoingBatch]) -> list[Placement]:
        """Write the batches, in one transaction with the settlements if there are any."""
        self._order.starting -= 1

        needs_service = body.asks and not body.since_ms and not self._awaits_services()
        if needs_service:
            for batch in batches:
                if not self._driver.mailboxes.services(batch.destination):
                    raise no_responders(batch.destination)

        settlements = [
            Settlement(self._member(each.subscription).subscription, each.lease_id, each.offsets, each.passage)
            for each in body.settlements or ()
        ]
        if settlements or any(batch.unique is not None for batch in batches):
            return await self._driver.commit(batches, settlements)
        return await self._driver.send(batches)

    async def _sent(self, batches: list[OutgoingBatch], since_ms: int) -> list[Placement] | None:
        """Find the batches that were stored before the disconnect. Either all of them were stored, or none."""
        placements = [await self._driver.find_sent(batch, since_ms) for batch in batches]
        if not placements or None in placements:
            return None
        return [each for each in placements if each is not None]

    # ---- receiving -------------------------------------------------------------------------------------------------

    def fetch(self, request: int, body: Fetch) -> None:
        """Respond as soon as messages are available. Ignored during shutdown."""
        if self._draining:
            return

        try:
            member = self._member(body.subscription)
        except OMSRuntimeException as failure:
            self._refuse(request, failure)
            return
        self.fetches.add(request, member, body)

    def leases(self) -> dict[int, GroupMember]:
        """Return the leases that the client holds, or that are on their way to it."""
        return self._tracker.leases() | {each: member for member, sent in self._in_transit.values() for each in sent}

    def got(self, request: int) -> None:
        """Record that the client received the result of a fetch."""
        arrived = self._in_transit.pop(request, None)
        if arrived is not None:
            self._tracker.add(*arrived)
        if self._draining:
            self._idle()

    def begun(self, body: Started) -> None:
        """Record that the client is about to process messages."""
        self._tracker.begun(body.leases, body.skipped)

    def settle(self, request: int, body: Settle) -> None:
        """Settle messages and report the steps that failed."""
        try:
            subscription = self._member(body.subscription).subscription
        except OMSRuntimeException as failure:
            self._refuse(request, failure)
            return

        failures = settle(subscription, body.steps, self._returned)
        for _, refusal in failures:
            self._errors[refusal.code] += 1
        self._confirmations.settled(request, failures)

    def cancel(self, request: int) -> None:
        """Cancel a request. A fetch releases what it had leased."""
        self.fetches.cancel(request)
        task = self._tasks.get(request)
        if task is not None:
            task.cancel()

    # ---- calls -----------------------------------------------------------------------------------------------------

    def call(self, request: int, body: Call) -> None:
        """Execute a named operation."""
        own = _OWN.get(body.operation)
        try:
            handler = self.mailboxes.operations.get(body.operation)
            if handler is not None:
                handler(request, body.arguments)
                return
            if own is not None:
                self._start_call(request, own(self, *operation(body.operation, _OWN).read_arguments(body.arguments)))
                return
            if body.operation in JOB_STORE_OPERATIONS:
                self._call_job_store(request, body)
                return
            if body.operation in self._handlers:
                self._handle(request, body)
                return

            # Every other operation is a method of the driver.
            arguments = operation(body.operation).read_arguments(body.arguments)
            if body.operation == "prepare":
                arguments = (validate_prepared(arguments[0], self._driver.max_body_bytes),)
            method = getattr(self._driver, body.operation)
            value = self._throttled(method, arguments) if body.operation in _BULKY else method(*arguments)
        except msgspec.DecodeError as cause:
            self._refuse(request, bad_argument(f"{body.operation}: {cause}", field="arguments"))
            return
        except Exception as failure:
            self._refuse(request, failure)
            return

        if is_awaitable(value):
            self._start_call(request, value)
        else:
            self._result(request, value)

    def _call_job_store(self, request: int, body: Call) -> None:
        """Run an operation on jobs. A lookup may wait for a long time, so it gets no response during shutdown."""
        name = body.operation
        arguments = operation(name, JOB_STORE_OPERATIONS).read_arguments(body.arguments)
        if name == "enqueue_jobs":
            validate_outgoing(arguments[2], self._driver.max_body_bytes)
        elif name in ("finish_jobs", "withdraw_jobs"):
            for job in arguments[2]:
                validate_outgoing(job.batches, self._driver.max_body_bytes)

        is_lookup = not JOB_STORE_OPERATIONS[name].writes
        if is_lookup and self._draining:
            return

        method = getattr(self._driver, name)
        self._start_call(request, self._throttled(method, arguments) if name in _BULKY else method(*arguments))
        if is_lookup:
            self._handling.add(request)

    def _handle(self, request: int, body: Call) -> None:
        """Run a call in its handler. Like a fetch, it may wait for a long time, so it is ignored during shutdown."""
        arguments = operation(body.operation, self._handlers).read_arguments(body.arguments)
        if not self._draining:
            self._handling.add(request)
            self._start_call(request, self._handlers[body.operation](self._driver, *arguments))

    async def _throttled(self, method: Callable[..., Awaitable[Any]], arguments: Sequence[Any]) -> Any:
        """Run a bulk read under flow control, and cut its result down to what fits into one frame."""
        await self._gate.wait()
        value = await method(*arguments)

        if isinstance(value, Page) and value.deliveries:
            self._gate.throttle.take(value.deliveries)
            value.deliveries = fitting(value.deliveries, self._max_bytes)[0]
            return value
        if isinstance(value, KeyPage):
            self._gate.throttle.take(value.deliveries)
            deliveries, left_out = fitting(value.deliveries, self._max_bytes)
            return KeyPage(deliveries, value.more or bool(left_out))
        if value and isinstance(value, list):
            self._gate.throttle.take(value)
            return fitting(value, self._max_bytes)[0]
        if isinstance(value, Delivery):
            return last_fitting(value, self._max_bytes)
        return value

    def _start_call(self, request: int, value: Awaitable[Any]) -> None:
        """Respond with the result of an awaitable."""
        self._start(request, self._result_of(request, value))
        if isinstance(value, Coroutine):  # it may be cancelled before it begins
            self._tasks[request].add_done_callback(lambda _: value.close())

    async def _result_of(self, request: int, value: Awaitable[Any]) -> None:
        self._result(request, await value)

    def _result(self, request: int, value: Any) -> None:
        """Send the result of a call, or an error if the result is too large for one frame."""
        body = _RESULT_OF_NONE if value is None else _encode([value])
        if len(body) > self._max_bytes:
            text = f"the answer has {len(body):,} bytes, the limit is {self._max_bytes:,}"
            self._refuse(request, error(Code.MESSAGE_BODY_TOO_LARGE, text, next_step="Ask for less at once"))
            return
        self._answer(Kind.RESULT, request, body)

    async def _subscribe(self, spec: SubscriptionSpec) -> int:
        """Join a consumer group, and return the number by which the client refers to the subscription."""
        holder = self._holder_id(spec.holder)
        spec = msgspec.structs.replace(spec, outside=self._written is not None, holder=holder)
        subscription = await self._driver.subscribe(spec)

        self._last_subscription += 1
        self._members[self._last_subscription] = GroupMember(subscription, spec.destination, spec.group, holder)
        return self._last_subscription

    async def _resume_leases(
        self, number: int, lease_ids: list[int], keep_up_to: int, started: list[tuple[int, int, int]] | None
    ) -> list[int]:
        member = self._member(number)
        if not member.holder:
            text = f"subscription {number} has no holder, so its leases cannot be resumed"
            raise bad_argument(text, next_step="Give a holder when you subscribe", field="subscription")

        ended = await self._tracker.resume(member, set(lease_ids), keep_up_to)
        if started is not None:
            member.reports_starts = True
            self._tracker.begun(started)
        return ended

    async def _unsubscribe(self, number: int) -> None:
        if number in self._members:
            self._tracker.keep(self._members[number])
            await self._close_subscription(number)

    async def _close_subscription(self, number: int) -> None:
        member = self._members.pop(number, None)
        if member is not None:
            await member.subscription.close()

    async def _check_uses(self, uses: list[Use]) -> list[Problem]:
        return await self._driver.check_uses(uses)

    async def _flush(self, number: int) -> None:
        """Flush a subscription. Earlier settlements are confirmed before the response."""
        settled = self._confirmations.take()
        try:
            await self._member(number).subscription.flush()
        except BaseException:  # they may not be written, and a new leader would lack them
            for each in settled:
                self._confirmations.settled(*each)
            raise
        self._confirmations.confirm(settled)

    async def _move(
        self, number: int, lease_id: int, offsets: list[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        return await self._member(number).subscription.move(lease_id, offsets, target, max_redrives)

    # ---- internals ---------------------------------------------------------------------------------------------------

    def _member(self, number: int) -> GroupMember:
        """Return the subscription with this number, or raise an error if the connection has none."""
        found = self._members.get(number)
        if found is None:
            step = "Subscribe again: it ends with its connection"
            raise bad_argument(f"there is no subscription {number}", next_step=step, field="subscription")
        return found

    def _start(self, request: int, work: Coroutine[Any, Any, None], *, shielded: bool = False) -> None:
        """Run `work` in a task. CANCEL or a disconnect cancels it, unless it is `shielded`."""
        task = self._loop.create_task(work)
        if shielded:
            self._sending.add(task)
        else:
            self._tasks[request] = task
        task.add_done_callback(partial(self._ended, request))

    def _ended(self, request: int, task: asyncio.Task[None]) -> None:
        """Forget a finished task. If it failed or was cancelled, answer its request with an error."""
        self._sending.discard(task)
        self._handling.discard(request)
        if self._tasks.get(request) is task:
            del self._tasks[request]
        if self._draining:
            self._idle()

        if task.cancelled():
            if not self._draining:
                self._refuse(request, error(Code.REQUEST_TIMEOUT, "cancelled"))
            return

        failure = task.exception()
        if failure is not None:
            self._refuse(request, failure)

    def _refuse(self, request: int, failure: BaseException | None) -> None:
        """Answer a request with an error. Unexpected exceptions are also logged."""
        if isinstance(failure, MemoryError):
            logger.error("out of memory while handling a request: check the limits of this process (ulimit -v)")
        elif not isinstance(failure, OMSRuntimeException):
            logger.error("a request failed", exc_info=failure)

        refusal = Refusal.of(failure or error(Code.SERVER_ERROR, "no answer"))
        self._errors[refusal.code] += 1
        self._answer(Kind.ERROR, request, refusal.encoded())

    @property
    def consumed(self) -> list[tuple[str, str]]:
        """The queue and the group of each subscription, sorted."""
        return sorted(member.group for member in self._members.values())

    @property
    def busy(self) -> bool:
        """Whether requests other than fetches are running or deliveries are unconfirmed."""
        return bool(self._in_transit or self._confirmations.waiting or self._tasks) or self.mailboxes.busy

    def drain(self) -> None:
        """Stop leasing. Waiting fetches get no response; the client repeats them on another connection."""
        self._draining = self.mailboxes.draining = True
        self.fetches.drop_all()
        for request in self._handling:
            self.cancel(request)

    def keep_for_resume(self) -> None:
        """At the end of the connection, keep the leases about which the client will report when it reconnects."""
        subscribed = set(self._members.values())
        for request, (member, leases) in list(self._in_transit.items()):
            if member.holder and member in subscribed:
                del self._in_transit[request]
                self._tracker.add_unconfirmed(member, leases)

        if self._draining:  # the client was sent away, so its absence is no sign of a crash
            self._tracker.forget_resumable()

    async def close(self) -> None:
        """Release the connection's resources.

        Leases that are still in transit are released at once. The others stay, because the client may reconnect.
        """
        self._draining = True  # suppresses responses
        await self.fetches.close()

        # Newest first, because asyncio removes all cancelled timers at the head of its heap in one iteration.
        for number, task in enumerate(list(reversed(self._tasks.values())), 1):
            task.cancel()
            if not number % _PER_ITERATION:
                await asyncio.sleep(0)  # yield to other tasks

        for member, leases in list(self._in_transit.values()):
            for lease_id in leases:
                self._tracker.lost(member, lease_id)
                await asyncio.sleep(0)  # yield to other tasks

        self.mailboxes.close_all()
        for number in list(self._members):
            with contextlib.suppress(OMSRuntimeException):  # the store has closed or lost its leadership
                await self._close_subscription(number)


_PER_ITERATION = 50
"""Requests cancelled per event-loop iteration after a disconnect."""
_BULKY = {"peek", "read", "read_backup", "read_before", "read_key", "read_page"}
"""The operations that may return many messages, and therefore run under flow control."""
_OWN: dict[str, Callable[..., Coroutine[Any, Any, Any]]] = {
    "check_uses": Requests._check_uses,
    "subscribe": Requests._subscribe,
    "resume_leases": Requests._resume_leases,
    "unsubscribe": Requests._unsubscribe,
    "flush": Requests._flush,
    "move": Requests._move,
}
"""The operations that need the connection's own subscriptions or permissions."""
