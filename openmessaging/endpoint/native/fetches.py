"""The FETCH requests of one connection, from their arrival to their answer.

A fetch is a plain object without a task or timer of its own, which keeps a waiting consumer cheap. It is always in one
of three states: blocked until the client can take more data, registered with the store until messages arrive, or
holding leases until they are written to the log.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from math import inf

from openmessaging.broker.receiving.direct import WaitingFetch
from openmessaging.endpoint.native.acknowledgements import Confirmations
from openmessaging.endpoint.native.batches import fitting
from openmessaging.endpoint.native.in_flight import GroupMember, InFlightTracker
from openmessaging.endpoint.native.read_gate import ReadGate
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Delivery
from openmessaging.system.loops import runs_here
from openmessaging.system.supervisor import detach
from openmessaging.wire import Fetch, Kind
from openmessaging.wire.bodies import delivered_pieces

_PER_ITERATION = 50
"""The number of fetches to end in one event-loop iteration, when many expire or their connection closes."""
_STALE_DEADLINES = 64
"""The deadlines of answered fetches are swept out when they outnumber the others by this many."""


class _PendingFetch(WaitingFetch):
    """A FETCH request that has no answer yet."""

    __slots__ = ("body", "deadline", "fetches", "leased", "member", "request")

    def __init__(self, fetches: Fetches, request: int, member: GroupMember, body: Fetch) -> None:
        is_remote = fetches.written is not None
        super().__init__(fetches.loop, body.max_messages, is_remote, member.holder)
        self.fetches = fetches
        self.request = request
        self.member = member
        self.body = body
        self.deadline = inf
        """The loop time at which it gets an empty answer. It is set when the store first has nothing."""
        self.leased: list[Delivery] | None = None
        """The messages that are leased for it but not sent."""

    def wake(self) -> None:
        """Have the fetch polled again in its event loop. The store may call this from any thread."""
        loop = self.fetches.loop
        if runs_here(loop):
            loop.call_soon(self.fetches.poll, self)
            return

        with contextlib.suppress(RuntimeError):  # The loop is closed, so nobody waits.
            loop.call_soon_threadsafe(self.fetches.poll, self)

    def take(self, deliveries: list[Delivery]) -> None:
        """Deliver messages that the store has leased directly to this fetch."""
        self.fetches.deliver(self, deliveries)


@dataclass(eq=False, repr=False)
class Fetches:
    """Answers each fetch of a connection once: with messages, with none when its wait is over, or with an error."""

    answer: Callable[..., None]
    """Sends a frame, given its kind, its request and the pieces of its body."""
    refuse: Callable[[int, BaseException], None]
    """Answers a request with an error."""
    written: Callable[[], Awaitable[object] | None] | None
    """Waits until leases and acknowledgements would survive a crash. None if the client ends with this process."""
    confirmations: Confirmations
    gate: ReadGate
    tracker: InFlightTracker
    max_bytes: int
    """The largest response body that the client accepts."""

    def __post_init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.in_transit: dict[int, tuple[GroupMember, list[int]]] = {}
        """The lease ids of each answered request, until the client confirms receipt."""
        self._pending: dict[int, _PendingFetch] = {}
        self._blocked: OrderedDict[int, _PendingFetch] = OrderedDict()
        """The pending fetches that have not passed the gate."""
        self._unblocking: asyncio.Task[None] | None = None
        self._deadlines: list[tuple[float, int]] = []
        """A heap of (deadline, request id). It may still hold requests that have been answered."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf

    def __len__(self) -> int:
        return len(self._pending)

    # ---- leasing and delivering --------------------------------------------------------------------------------------

    def add(self, request: int, member: GroupMember, body: Fetch) -> None:
        """Accept a fetch. It cancels a pending one that has the same number."""
        if request in self._pending:
            self.cancel(request)

        fetch = _PendingFetch(self, request, member, body)
        self._pending[request] = fetch

        if self._blocked or not self.gate.is_open():
            self._block(fetch)
        elif member.subscription.has_woken_consumer():
            self.loop.call_soon(self.poll, fetch)  # The woken consumer has waited longer, so it goes first.
        else:
            self.poll(fetch)

    def _block(self, fetch: _PendingFetch) -> None:
        """Queue a fetch until the client can take more data."""
        self._blocked[fetch.request] = fetch
        if self._unblocking is None or self._unblocking.done():
            self._unblocking = detach("blocked fetches", self._unblock())

    async def _unblock(self) -> None:
        """Let the blocked fetches through the gate in order, one in each event-loop iteration."""
        while self._blocked:
            await self.gate.wait()
            if self._blocked:
                _, fetch = self._blocked.popitem(last=False)
                self.poll(fetch)
            await asyncio.sleep(0)

    def poll(self, fetch: _PendingFetch) -> None:
        """Lease messages for a fetch, or have the store wake it when there may be some."""
        if self._pending.get(fetch.request) is not fetch or fetch.leased:
            return

        body = fetch.body
        may_wait = body.wait_ms > 0
        max_bytes = min(body.max_bytes, self.max_bytes)
        fetch.is_waiting = may_wait  # Set first, since another thread may wake it as soon as it is registered.
        try:
            deliveries = fetch.member.subscription.poll(body.max_messages, max_bytes, fetch if may_wait else None)
            if deliveries:
                self._write_leases(fetch, deliveries)
                return
        except Exception as failure:
            self._fail(fetch, failure)
            return

        if may_wait and fetch.deadline == inf:
            self._set_deadline(fetch)

        if deliveries is None:  # The store has more to scan, and other requests run first.
            self.loop.call_soon(self.poll, fetch)
        elif not may_wait:
            self._answer_empty(fetch)

    def _write_leases(self, fetch: _PendingFetch, deliveries: list[Delivery]) -> None:
        """Deliver messages as soon as their leases would outlive this process."""
        fetch.is_waiting = False
        if self.written is None:
            self.deliver(fetch, deliveries)
            return

        fetch.leased = deliveries
        size = self.gate.throttle.take(deliveries)
        writing = self.written()
        if writing is None:
            self.confirmations.confirm(self.confirmations.take())  # Earlier settlements were in the same write.
            self.deliver(fetch, deliveries)
            return

        self.gate.reserve(size)
        asyncio.ensure_future(writing).add_done_callback(partial(self._on_written, fetch, size))

    def _on_written(self, fetch: _PendingFetch, size: int, writing: asyncio.Future[object]) -> None:
        """Deliver the messages of a fetch whose leases have been written, or report why the write failed."""
        self.gate.release(size)
        failure = writing.exception()
        if fetch.leased is None:  # It was withdrawn meanwhile.
            return

        if failure is None:
            self.deliver(fetch, fetch.leased)
        else:
            self._fail(fetch, failure)

    def deliver(self, fetch: _PendingFetch, deliveries: list[Delivery]) -> None:
        """Answer a fetch with messages whose leases are written. Those that do not fit into a frame are released."""
        member = fetch.member
        try:
            member.subscription.check_permission()
            sent, left = fitting(deliveries, self.max_bytes)
            for each in left:
                offsets = range(each.base_offset + each.first, each.base_offset + each.last)
                member.subscription.release(each.lease_id, offsets)

            self.answer(Kind.DELIVERED, fetch.request, *delivered_pieces(sent, self.tracker.report_mode(member)))
        except Exception as failure:
            fetch.leased = deliveries
            self._fail(fetch, failure)
            return

        # The bookkeeping comes last, so that the consumer does not wait for it.
        del self._pending[fetch.request]
        lease_ids = _lease_ids(sent)
        self.in_transit[fetch.request] = member, lease_ids
        if self.written is None:
            for lease_id in lease_ids:
                member.record(lease_id)

    # ---- deadlines ---------------------------------------------------------------------------------------------------

    def _set_deadline(self, fetch: _PendingFetch) -> None:
        """Start the wait of a fetch. All fetches of the connection share one timer."""
        if len(self._deadlines) > 2 * len(self._pending) + _STALE_DEADLINES:
            waiting = [each for each in self._pending.values() if each.deadline < inf]
            self._deadlines = sorted((each.deadline, each.request) for each in waiting)

        fetch.deadline = self.loop.time() + fetch.body.wait_ms / 1000
        heapq.heappush(self._deadlines, (fetch.deadline, fetch.request))
        if fetch.deadline < self._timer_at:
            self._set_timer(fetch.deadline)

    def _set_timer(self, when: float) -> None:
        """Move the connection's timer to a loop time; infinity stops it."""
        if self._timer is not None:
            self._timer.cancel()

        self._timer_at = when
        self._timer = None if when == inf else self.loop.call_at(when, self._expire)

    def _expire(self) -> None:
        """Answer the fetches whose wait is over, and set the timer for the next one."""
        now = max(self.loop.time(), self._timer_at)  # A timer may fire early, by the resolution of the loop's clock.
        for _ in range(min(len(self._deadlines), _PER_ITERATION)):
            deadline, request = self._deadlines[0]
            fetch = self._pending.get(request)
            if fetch is not None and fetch.deadline == deadline and not fetch.leased:
                if deadline > now:
                    break
                self._answer_empty(fetch)
            heapq.heappop(self._deadlines)

        self._set_timer(self._deadlines[0][0] if self._deadlines else inf)

    # ---- ending without messages -------------------------------------------------------------------------------------

    def cancel(self, request: int) -> None:
        """Answer a pending fetch with the error `Code.REQUEST_TIMEOUT`. Other requests are ignored."""
        fetch = self._pending.get(request)
        if fetch is not None:
            self._fail(fetch, error(Code.REQUEST_TIMEOUT, "cancelled"))

    def end_all(self) -> None:
        """Answer all pending fetches with no messages."""
        for fetch in list(self._pending.values()):
            self._answer_empty(fetch)

    def drop_all(self) -> None:
        """Withdraw all pending fetches without an answer."""
        for fetch in list(self._pending.values()):
            self._withdraw(fetch)

    async def close(self) -> None:
        """Withdraw the fetches of a connection that has ended, a few in each event-loop iteration."""
        if self._unblocking is not None:
            self._unblocking.cancel()

        while self._pending:
            self._withdraw(next(iter(self._pending.values())))
            if self._pending and len(self._pending) % _PER_ITERATION == 0:
                await asyncio.sleep(0)

        self._set_timer(inf)

    def _answer_empty(self, fetch: _PendingFetch) -> None:
        """Withdraw a fetch, and answer it with no messages."""
        self._withdraw(fetch)
        self.answer(Kind.DELIVERED, fetch.request, *delivered_pieces([]))

    def _fail(self, fetch: _PendingFetch, failure: BaseException) -> None:
        """Withdraw a fetch, and answer it with an error."""
        self._withdraw(fetch)
        self.refuse(fetch.request, failure)

    def _withdraw(self, fetch: _PendingFetch) -> None:
        """Forget a fetch. Its messages, or the wake-up that it has not used, go to another consumer."""
        del self._pending[fetch.request]
        self._blocked.pop(fetch.request, None)
        fetch.is_waiting = False

        subscription = fetch.member.subscription
        if fetch.leased:
            for lease_id in _lease_ids(fetch.leased):
                with contextlib.suppress(OMSRuntimeException):  # The lease or the store's leadership has ended.
                    subscription.release(lease_id, None)
            fetch.leased = None
        elif fetch.deadline < inf:
            subscription.forget(fetch)


def _lease_ids(deliveries: list[Delivery]) -> list[int]:
    """Return the distinct lease ids; deliveries may share a lease."""
    return list({each.lease_id: None for each in deliveries})
