"""A subscription over the network.

Settlements are sent in one frame per event-loop iteration, without waiting. Unconfirmed ones are resent after a
reconnect. A late settlement means a redelivery, so it is logged and the next `flush` raises. If a resent settlement is
refused while its lease is still valid, the first attempt succeeded; otherwise it is treated as late.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import threading
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from queue import Empty, SimpleQueue

import msgspec

from openmessaging.drivers.oms.channel import Channel, in_doubt
from openmessaging.drivers.oms.in_flight import InFlightTracker
from openmessaging.model.driver.replay import Delivery, Refused
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.spi import SubscriptionDefaults, SubscriptionSpec
from openmessaging.model.timing import check_nack_delay
from openmessaging.system.loops import runs_here, settle
from openmessaging.system.supervisor import SupervisedThread
from openmessaging.wire import Delivered, Fetch, Kind, Settle, Settled, Verb
from openmessaging.wire.bodies import RETURNED, Step

logger = logging.getLogger("openmessaging.driver")
GRACE = 0.5
"""Extra seconds that a fetch waits for messages in transit."""
MAX_LISTED = 5
"""Maximum number of settlements listed in an error."""
MARGIN_MS = 1_000
"""How far the estimate of the server's clock may lag."""
PRUNE_LEASES_ABOVE = 20_000
"""Number of remembered leases above which half are forgotten. Many end unseen, for example in a transaction."""
RECONNECT_WAIT = 1.0
"""Seconds that a probe waits for a connection."""
EXTENDER_IDLE_TIMEOUT = 10.0
"""Seconds after which an idle `LeaseExtender` thread exits."""


class OmsSubscription(SubscriptionDefaults):
    """A subscription to a consumer group on a server. It survives reconnects."""

    keeps_time = True
    extends_anywhere = True

    def __init__(self, channel: Channel, spec: SubscriptionSpec) -> None:
        self._channel = channel
        self._spec = msgspec.structs.replace(spec, holder=secrets.randbits(63))
        self._loop = asyncio.get_running_loop()
        self.number = 0
        """The subscription id on the current connection."""
        self._steps: list[Step] = []
        self._unconfirmed: dict[int, list[Step]] = {}
        self._deadlines: dict[int, int] = {}
        """The leases that may still be held, with their confirmed deadlines in ms on the server's clock."""
        self._forgotten_up_to = 0
        """The highest lease id that was pruned. Up to it, a lease that is not remembered may still be held."""
        self._report_lost: Callable[[frozenset[int]], None] = lambda _: None
        self._late: list[Step] = []
        """Late settlements for the next `flush` to report."""
        self._flushing: list[list[Step]] = []
        """Late settlements for each `flush` in progress."""
        self._resent: set[int] = set()
        """The `id()` of each resent step, which may already have been applied."""
        self._last = 0
        self._fetches: dict[asyncio.Future[Delivered | None], float] = {}
        """Running fetches, with the loop time at which each gives up."""
        self._unanswered: set[asyncio.Future[Delivered | None]] = set()
        """The fetches that the current connection has not answered. Those that are done were abandoned."""
        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._denied: OMSSecurityException | None = None
        self._extender: LeaseExtender | None = None
        self._renewal: asyncio.TimerHandle | None = None  # runs while an extension is unconfirmed
        self._partitions: set[int] = set()  # of the deliveries since `_revoke`
        self._release_waiting: Callable[[frozenset[int]], None] = lambda _: None
        self.in_flight_tracker = self._tracker = InFlightTracker(channel, self._send_steps)
        self.reported = self._tracker.reported
        """Records which messages the consumer has started to process."""
        self.probe = partial(channel.ready, RECONNECT_WAIT)  # heartbeats end the connection to a silent server
        self._after_rejoin: Callable[[], Awaitable[object]] | None = None
        self._has_rejoined = False

    def deny(self, failure: OMSSecurityException) -> None:
        """Record that access to the group was revoked; later fetches raise the error."""
        self._denied = failure
        self.wake()

    def wake(self) -> None:
        """Send pending settlements, and have fetches that wait for an abandoned one check the connection."""
        self._changed.set()
        if self._denied is None:
            self._send_steps()

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Have `callback` release the prefetched messages when their leases are lost, or cannot be renewed."""
        self._release_waiting = callback

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Have `callback` called in the event loop when the server says that leases have ended."""
        self._report_lost = callback

    def on_rejoin(self, callback: Callable[[], Awaitable[object]] | None) -> None:
        """Have `callback` succeed between a reconnect, which may have created the group again, and the next fetch."""
        self._after_rejoin = callback

    def _lost(self, lease_ids: frozenset[int]) -> None:
        """Report lost leases, from any thread. The callback runs by itself, so that it cannot break a reconnect."""
        self._loop.call_soon_threadsafe(self._report_lost, lease_ids)

    def _revoke(self) -> None:
        for future in self._fetches:  # what they bring would overtake the released messages
            settle(future, None, None)
        self._release_waiting(frozenset(self._partitions))
        self._partitions.clear()

    async def open(self) -> None:
        """Join the group."""
        self.number = await self._channel.call_session_retrying("subscribe", self._spec)
        self._spec = msgspec.structs.replace(self._spec, update=False)
        self._channel.resume(self)

    async def resume(self) -> None:
        """Rejoin the group on a new connection, resume the leases, and queue unconfirmed settlements again."""
        for future in self._fetches:  # what the old connection still brings is not named below, and so is released
            settle(future, None, ConnectionResetError("the connection was replaced"))

        number = await self._channel.call_on_opening("subscribe", self._spec)
        ended = await self._resume_leases(number)

        self.number = number
        self._has_rejoined = True
        self._unanswered.clear()  # a server that is shutting down answers none
        again, self._unconfirmed = self._unconfirmed, {}
        sent = [step for steps in again.values() for step in steps]
        self._resent.update(map(id, sent))
        self._steps = sent + self._steps
        self._drop_ended(ended)

    async def _resume_leases(self, number: int) -> frozenset[int]:
        """Tell the server which leases have arrived, and return those of them that have ended."""
        try:
            ended = await self._channel.call_on_opening(
                "resume_leases", number, list(self._deadlines), self._forgotten_up_to, self._tracker.started()
            )
        except OMSRuntimeException as failure:
            if failure.field != "operation":
                raise
            return frozenset()  # servers up to 0.4 lack the operation
        return frozenset(ended)

    def _drop_ended(self, ended: frozenset[int]) -> None:
        """Forget leases that ended during a reconnect, and report those that were not being settled as a whole."""
        settlements = [step for step in self._steps if step.verb != Verb.EXTEND]
        for lease_id in ended - {step.lease_id for step in settlements}:  # `_failed` needs the others' deadlines
            self._deadlines.pop(lease_id, None)

        lost = ended - {step.lease_id for step in settlements if step.offsets is None}
        if lost:
            self._revoke()
            self._lost(lost)

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any; empty after `wait` seconds."""
        deadline = self._loop.time() + wait
        while True:
            try:
                link = await self._channel.ready(max(0.0, deadline - self._loop.time()))
            except OMSSecurityException:
                raise
            except OMSRuntimeException:
                if self._channel.within_outage_limit:
                    return []
                raise
            self._check_denied()
            if self._has_rejoined:
                await self._finish_rejoining()
                continue
            if self._unanswered and any(each.done() for each in self._unanswered):
                # An abandoned fetch may still bring messages. Until they are released, this one would get later ones.
                if not await self._wait_for_change(deadline + GRACE):
                    return []
                continue
            left = max(0.0, deadline - self._loop.time())
            body = Fetch(self.number, max_messages, max_bytes, int(left * 1000)).encoded()
            future: asyncio.Future[Delivered | None] = self._loop.create_future()
            self._send_steps()  # first, since they may free a key or return earlier messages
            number = link.ask(Kind.FETCH, partial(self._fetched, future), body)
            self._unanswered.add(future)
            self._fetches[future] = limit = self._loop.time() + left + GRACE
            if limit < self._timer_at:
                self._expire_fetches()
            try:
                found = await future
                if found is None:  # timed out; a late response is released
                    link.send_frame(Kind.CANCEL, number)
                    return []
                self._tracker.urgency = found.begun
                return self._leased(found.deliveries)
            except asyncio.CancelledError:
                if future.cancelled():
                    link.send_frame(Kind.CANCEL, number)
                elif future.exception() is None and (found := future.result()) is not None:  # it just arrived
                    self._release_all(found)
                raise
            except ConnectionError:
                continue
            except OMSRuntimeException as failure:
                if failure.code != Code.MESSAGE_BODY_TOO_LARGE or max_messages == 1:
                    raise
                max_messages = max(max_messages // 8, 1)  # first-release servers may exceed the limit
            finally:
                del self._fetches[future]

    async def _finish_rejoining(self) -> None:
        link = self._channel.link
        if self._after_rejoin is not None:
            await self._after_rejoin()
        self._has_rejoined = self._channel.link is not link

    async def _wait_for_change(self, deadline: float) -> bool:
        """Wait for the answer to a fetch, or for `wake`. Returns False at the loop time `deadline`."""
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                return await self._changed.wait()
        return False

    def _expire_fetches(self) -> None:
        """End overdue fetches, and set the timer for the next one. A timer per fetch would slow every delivery."""
        if self._timer is not None:
            self._timer.cancel()
        now = self._loop.time()
        for future, limit in self._fetches.items():
            if limit <= now:
                settle(future, None, None)
        self._timer_at = min([limit for limit in self._fetches.values() if limit > now], default=inf)
        self._timer = None if self._timer_at == inf else self._loop.call_at(self._timer_at, self._expire_fetches)

    def _leased(self, deliveries: list[Delivery]) -> list[Delivery]:
        """Record lease deadlines. A lease without one counts as expired."""
        deadlines = self._deadlines
        for each in deliveries:
            deadlines[each.lease_id] = each.deadline_ms
            self._partitions.add(each.partition)
        if len(deadlines) > PRUNE_LEASES_ABOVE:
            self._prune_leases()
        return deliveries

    def _prune_leases(self) -> None:
        """Forget the half of the leases with the earliest deadlines."""
        by_deadline = sorted(self._deadlines, key=self._deadlines.__getitem__)
        for lease_id in by_deadline[: len(by_deadline) // 2]:
            del self._deadlines[lease_id]
            self._forgotten_up_to = max(self._forgotten_up_to, lease_id)

    def _server_ms(self) -> int:
        link = self._channel.link or self._channel.draining
        return link.server_ms() if link is not None else 0

    def _fetched(
        self, future: asyncio.Future[Delivered | None], body: Delivered | None, failure: BaseException | None
    ) -> None:
        self._unanswered.discard(future)
        self._changed.set()
        if future.done() and body is not None:
            self._release_all(body)
        settle(future, body, failure)

    def _release_all(self, body: Delivered) -> None:
        """Release messages that arrived after their fetch ended."""
        for delivery in body.deliveries:
            self.release(delivery.lease_id, None)
        self._send_steps()  # before the next fetch

    # ---- settling ----------------------------------------------------------------------------------------------------

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        self._step(Step(Verb.ACK, lease_id, listed(offsets)))

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed. Raises OMSRuntimeException 1418 for a delay that the server would refuse."""
        check_nack_delay(delay)
        self._step(Step(Verb.NACK, lease_id, listed(offsets), delay, reason))

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        self._step(Step(Verb.REJECT, lease_id, listed(offsets), None, reason))

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        self._step(Step(Verb.RELEASE, lease_id, listed(offsets)))

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease and return its new deadline in ms (estimated server clock).

        Calls from other threads bypass the event loop, which may be blocked.
        """
        if self._loop.is_running() and not runs_here(self._loop):
            if self._extender is None:
                self._extender = LeaseExtender(self._channel, self._spec)
                self._extender.report_lost = self._lost
            self._extender.extend(lease_id, invisible_time)
        else:
            self._step(Step(Verb.EXTEND, lease_id, None, invisible_time))
            # A lease is renewed with two thirds left, so this rings before another consumer can get its messages.
            self._renewal = self._renewal or self._loop.call_later(self._spec.config.invisible_time / 3, self._revoke)
        return self._server_ms() + int(invisible_time * 1000)

    def _step(self, step: Step) -> None:
        if not self._steps:
            self._channel.soon(self._send_steps)
        elif self._merge(step):
            return
        self._steps.append(step)

    def _merge(self, step: Step) -> bool:
        """Merge consecutive acknowledgements of one lease; return whether `step` was merged."""
        last = self._steps[-1]
        if id(last) in self._resent:  # a resent step may already have been applied; this one has not
            return False
        if step.verb != Verb.ACK or last.verb != Verb.ACK or last.lease_id != step.lease_id or last.offsets is None:
            return False
        if step.offsets is None:  # the rest of the lease, so no offset needs to be sent
            last.offsets = None
        else:
            last.offsets += step.offsets
        return True

    def _send_steps(self) -> None:
        link = self._channel.link or self._channel.draining
        if link is None or not self._steps:
            return  # sent on the next connection
        steps, self._steps = self._steps, []
        self._last += 1
        self._unconfirmed[self._last] = steps
        settled = partial(self._settled, self._last, link.server_ms())
        link.ask(Kind.SETTLE, settled, Settle(self.number, steps).encoded())

    def _settled(self, number: int, sent_ms: int, body: Settled | None, failure: BaseException | None) -> None:
        if isinstance(failure, ConnectionError):
            return
        steps = self._unconfirmed.pop(number, None)
        if steps is None:
            return
        if isinstance(failure, OMSRuntimeException):
            self._failed(steps[0], failure)
        refused = dict(body.failures) if body is not None else {}
        for place, step in enumerate(steps):
            if step.verb == Verb.EXTEND and self._renewal is not None:
                self._renewal.cancel()
                self._renewal = None
            if place in refused:
                self._failed(step, refused[place].error())
            elif step.verb == Verb.EXTEND and step.seconds is not None:
                self._deadlines[step.lease_id] = sent_ms + int(step.seconds * 1000)
            if step.offsets is None and step.verb != Verb.EXTEND:
                self._deadlines.pop(step.lease_id, None)
        self._resent.difference_update(map(id, steps))

    def _failed(self, step: Step, failure: OMSRuntimeException) -> None:
        if step.verb == Verb.RELEASE:
            return  # the messages are visible again anyway
        if failure.field == RETURNED or (step.verb == Verb.EXTEND and failure.field == "receipt"):
            self._lost(frozenset({step.lease_id}))
        expired = step.verb == Verb.EXTEND and self._server_ms() > self._deadlines.get(step.lease_id, inf)
        if (expired or failure.field == RETURNED) and self._partitions:
            self._revoke()
        if step.verb == Verb.EXTEND and failure.field == "receipt":
            return  # a commit may have just settled them; if the lease was lost, their settlement is refused too
        alive = self._server_ms() + MARGIN_MS < self._deadlines.get(step.lease_id, 0)
        if id(step) in self._resent and alive and failure.field != RETURNED:
            return  # the lease has not expired, so the step was applied before the connection broke
        logger.warning("lease %d of group %s: %s", step.lease_id, self._spec.group, failure)
        if step.verb in (Verb.ACK, Verb.REJECT):
            for late in self._flushing or (self._late,):
                late.append(step)

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters atomically."""
        await self._send_when_connected()
        try:
            found = await self._channel.call_session(
                "move", self.number, lease_id, listed(offsets), target, max_redrives
            )
        except ConnectionError as cause:
            raise in_doubt("move") from cause
        return msgspec.convert(found, list[Refused])

    async def flush(self) -> None:
        """Wait until all settlements so far are durable. Revoked access is ignored if only releases are pending.

        Raises OMSRuntimeException 1418, once, listing acknowledgements that arrived too late.
        """
        late, self._late = self._late, []
        self._flushing.append(late)
        try:
            while True:
                last = await self._send_when_connected()
                with contextlib.suppress(ConnectionError):  # resend and flush again
                    await self._channel.call_session("flush", self.number)
                    if next(iter(self._unconfirmed), last + 1) > last:  # confirmations precede the response
                        break
        except OMSSecurityException:
            steps = [*self._steps, *(step for sent in self._unconfirmed.values() for step in sent)]
            if any(step.verb != Verb.RELEASE for step in steps):
                raise
        finally:
            self._flushing = [each for each in self._flushing if each is not late]
        if late:
            raise too_late(self._spec, late)

    def _check_denied(self) -> None:
        if self._denied is not None:
            raise self._denied.located(self._spec.destination)

    async def _send_when_connected(self) -> int:
        """Wait for a connection, send pending settlements, and return the number of the last SETTLE."""
        self._check_denied()
        await self._channel.ready()
        self._check_denied()
        self._send_steps()
        return self._last

    async def close(self) -> None:
        """Leave the group. Open leases last until they expire."""
        self._send_steps()
        self._expire_fetches()
        self._channel.forget(self)
        if self._channel.link is not None:
            with contextlib.suppress(ConnectionError):  # it ended with its connection
                await self._channel.call_session("unsubscribe", self.number)


def listed(offsets: Sequence[int] | None) -> list[int] | None:
    """Convert offsets to their wire form."""
    return None if offsets is None else list(offsets)


def too_late(spec: SubscriptionSpec, steps: Sequence[Step]) -> OMSRuntimeException:
    """Build the error for settlements whose lease had expired."""
    named = [
        f"lease {step.lease_id}" + (f", offsets {', '.join(map(str, step.offsets))}" if step.offsets else "")
        for step in steps[:MAX_LISTED]
    ]
    more = f"; {len(steps) - MAX_LISTED} more" if len(steps) > MAX_LISTED else ""
    text = f"{spec.destination}, group {spec.group}: too late for {'; '.join(named)}{more}"
    step = "Expect these messages again; settle within the invisible time, or extend it"
    return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt")


class LeaseExtender:
    """Extends leases from a separate thread and connection while the consumer's event loop is blocked."""

    def __init__(self, channel: Channel, spec: SubscriptionSpec, idle_timeout: float = EXTENDER_IDLE_TIMEOUT) -> None:
        self._channel = channel
        self._idle_timeout = idle_timeout
        self.report_lost: Callable[[frozenset[int]], None] = lambda _: None
        """Called in the extender's thread with the leases whose extension was refused."""
        self._spec = msgspec.structs.replace(spec, broadcast=False, update=False)  # closing must keep the group
        self._pending: SimpleQueue[tuple[int, float]] = SimpleQueue()
        self._mutex = threading.Lock()
        self._thread: threading.Thread | None = None

    def extend(self, lease_id: int, seconds: float) -> None:
        """Queue an extension of a lease to `seconds` from now."""
        with self._mutex:
            self._pending.put((lease_id, seconds))
            if self._thread is None:
                self._thread = SupervisedThread("oms-lease-extender", self._run)
                self._thread.start()

    def _run(self) -> None:
        while True:
            try:
                asked = [self._pending.get(timeout=self._idle_timeout)]
            except Empty:
                with self._mutex:
                    if self._pending.empty():
                        self._thread = None
                        return
                continue
            while not self._pending.empty():
                asked.append(self._pending.get())
            try:
                asyncio.run(self._extend(asked))
            except (OSError, OMSRuntimeException) as cause:
                logger.warning("messages in flight may be redelivered, their leases cannot be extended: %s", cause)

    async def _extend(self, asked: list[tuple[int, float]]) -> None:
        channel = self._channel.another()
        await channel.open()
        try:
            subscription = OmsSubscription(channel, self._spec)
            subscription.on_lost(self.report_lost)
            await subscription.open()
            for lease_id, seconds in asked:
                subscription.extend(lease_id, seconds)
            await subscription.flush()
            await subscription.close()
        finally:
            await channel.close()
