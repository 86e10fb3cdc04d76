"""A subscription to a consumer group on a server, over a `Channel`.

A settlement (an ack, nack, reject or release) or a lease extension is queued as a `Step`. The steps of one event-loop
iteration are sent in one frame, and the caller does not wait for the response. Steps that the server has not confirmed
are sent again after a reconnect.

A settlement is late if its lease has expired. Its messages are then delivered again, so it is logged and the next
`flush` raises. If a resent settlement is refused while its lease is still valid, the first attempt succeeded.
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
from openmessaging.drivers.oms.connection import Connection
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
        """The steps that are waiting to be sent."""
        self._unconfirmed: dict[int, list[Step]] = {}
        """The steps that were sent and not yet confirmed, by the number of their frame."""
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
        self._last_frame = 0
        """The number of the last SETTLE frame."""

        self._fetches: dict[asyncio.Future[Delivered | None], float] = {}
        """Running fetches, with the loop time at which each gives up."""
        self._unanswered: set[asyncio.Future[Delivered | None]] = set()
        """The fetches that the current connection has not answered. Those that are done were abandoned."""
        self._changed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf

        self._denied: OMSSecurityException | None = None
        self._extender: LeaseExtender | None = None
        self._renewal: asyncio.TimerHandle | None = None
        """The timer that calls `_revoke` unless the server answers an extension first."""
        self._partitions: set[int] = set()
        """The partitions of the deliveries since the last `_revoke`."""
        self._release_waiting: Callable[[frozenset[int]], None] = lambda _: None

        self.in_flight_tracker = self._tracker = InFlightTracker(channel, self._send_steps)
        self.reported = self._tracker.reported
        """Records which messages the consumer has started to process."""
        self.probe = partial(channel.ready, RECONNECT_WAIT)  # Heartbeats end the connection to a silent server.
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
        """Run `callback` after each reconnect, which may have created the group again. Fetches wait for its success."""
        self._after_rejoin = callback

    def _notify_lost(self, lease_ids: frozenset[int]) -> None:
        """Report lost leases, from any thread. The callback runs by itself, so that it cannot break a reconnect."""
        self._loop.call_soon_threadsafe(self._report_lost, lease_ids)

    def _revoke(self) -> None:
        """Have the consumer release its prefetched messages, because their leases cannot be relied on."""
        for future in self._fetches:  # Their messages would overtake the released ones.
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
        # Leases that the old connection still delivers are not resumed below, so they are released.
        for future in self._fetches:
            settle(future, None, ConnectionResetError("the connection was replaced"))

        number = await self._channel.call_on_opening("subscribe", self._spec)
        ended = await self._resume_leases(number)

        self.number = number
        self._has_rejoined = True
        self._unanswered.clear()  # A server that is shutting down answers no fetch.

        unconfirmed, self._unconfirmed = self._unconfirmed, {}
        resent = [step for steps in unconfirmed.values() for step in steps]
        self._resent.update(map(id, resent))
        self._steps = resent + self._steps

        self._drop_ended(ended)
        self._tracker.repeat_gaps()

    async def _resume_leases(self, number: int) -> frozenset[int]:
        """Tell the server which leases have arrived, and return those of them that have ended."""
        try:
            ended = await self._channel.call_on_opening(
                "resume_leases", number, list(self._deadlines), self._forgotten_up_to, self._tracker.started()
            )
        except OMSRuntimeException as failure:
            if failure.field != "operation":
                raise
            return frozenset()  # Servers up to 0.4 lack the operation.
        return frozenset(ended)

    def _drop_ended(self, ended: frozenset[int]) -> None:
        """Forget leases that ended during a reconnect, and report those that were not being settled as a whole."""
        settlements = [step for step in self._steps if step.verb != Verb.EXTEND]

        # A lease with a pending settlement keeps its deadline, which `_on_step_refused` needs.
        for lease_id in ended - {step.lease_id for step in settlements}:
            self._deadlines.pop(lease_id, None)

        lost = ended - {step.lease_id for step in settlements if step.offsets is None}
        if lost:
            self._revoke()
            self._notify_lost(lost)

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds."""
        deadline = self._loop.time() + wait
        while True:
            try:
                link = await self._channel.ready(max(0.0, deadline - self._loop.time()))
            except OMSSecurityException:
                raise
            except OMSRuntimeException:
                if self._channel.within_outage_limit:  # A short outage looks like an empty queue to the consumer.
                    return []
                raise

            self._check_denied()
            if self._has_rejoined:
                await self._finish_rejoining()
                continue

            # An abandoned fetch may still bring messages. Until they are released, this one would get later ones.
            has_abandoned_fetch = self._unanswered and any(each.done() for each in self._unanswered)
            if has_abandoned_fetch:
                if not await self._wait_for_change(deadline + GRACE):
                    return []
                continue

            left = max(0.0, deadline - self._loop.time())
            body = Fetch(self.number, max_messages, max_bytes, int(left * 1000)).encoded()
            future: asyncio.Future[Delivered | None] = self._loop.create_future()
            self._send_steps()  # They go first, since they may free a key or return earlier messages.
            request_id = link.ask(Kind.FETCH, partial(self._on_fetch_response, future), body)

            self._unanswered.add(future)
            self._fetches[future] = gives_up_at = self._loop.time() + left + GRACE
            if gives_up_at < self._timer_at:
                self._expire_fetches()

            try:
                found = await future
                if found is None:  # The fetch timed out. If a response still comes, its messages are released.
                    link.send_frame(Kind.CANCEL, request_id)
                    return []
                self._tracker.urgency = found.begun
                return self._record_leases(found.deliveries)
            except asyncio.CancelledError:
                self._abandon_fetch(link, request_id, future)
                raise
            except ConnectionError:
                continue
            except OMSRuntimeException as failure:
                if failure.code != Code.MESSAGE_BODY_TOO_LARGE or max_messages == 1:
                    raise
                max_messages = max(max_messages // 8, 1)  # Servers of the first release may exceed the size limit.
            finally:
                del self._fetches[future]

    def _abandon_fetch(self, link: Connection, request_id: int, future: asyncio.Future[Delivered | None]) -> None:
        """Clean up after a cancelled fetch: cancel its request, or release the messages that have just arrived."""
        if future.cancelled():
            link.send_frame(Kind.CANCEL, request_id)
        elif future.exception() is None:
            found = future.result()
            if found is not None:
                self._release_all(found)

    async def _finish_rejoining(self) -> None:
        """Run the callback of `on_rejoin`. If the connection is replaced meanwhile, it has to run again."""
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

    def _record_leases(self, deliveries: list[Delivery]) -> list[Delivery]:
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
        """Return the estimated time on the server's clock, or 0 without a connection."""
        link = self._channel.link or self._channel.draining
        return link.server_ms() if link is not None else 0

    def _on_fetch_response(
        self, future: asyncio.Future[Delivered | None], body: Delivered | None, failure: BaseException | None
    ) -> None:
        """Hand a response to its fetch. If that fetch has already ended, release the messages."""
        self._unanswered.discard(future)
        self._changed.set()
        if future.done() and body is not None:
            self._release_all(body)
        settle(future, body, failure)

    def _release_all(self, body: Delivered) -> None:
        """Release messages that arrived after their fetch ended."""
        for delivery in body.deliveries:
            self.release(delivery.lease_id, None)
        self._send_steps()  # The release must reach the server before the next fetch.

    # ---- settling ----------------------------------------------------------------------------------------------------

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        self._step(Step(Verb.ACK, lease_id, listed(offsets)))

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed. Raises `ErrorKind.BAD_ARGUMENT` for a delay that the server would refuse."""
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
                self._extender.report_lost = self._notify_lost
            self._extender.extend(lease_id, invisible_time)
        else:
            self._step(Step(Verb.EXTEND, lease_id, None, invisible_time))
            # A lease is renewed with two thirds left, so this fires before another consumer can get its messages.
            self._renewal = self._renewal or self._loop.call_later(self._spec.config.invisible_time / 3, self._revoke)
        return self._server_ms() + int(invisible_time * 1000)

    def _step(self, step: Step) -> None:
        """Queue a step, to be sent at the end of this event-loop iteration."""
        if not self._steps:
            self._channel.soon(self._send_steps)
        elif self._merge(step):
            return
        self._steps.append(step)

    def _merge(self, step: Step) -> bool:
        """Merge consecutive acknowledgements of one lease; return whether `step` was merged."""
        last = self._steps[-1]
        if id(last) in self._resent:  # A resent step may already have been applied, while this one has not.
            return False

        both_ack_one_lease = step.verb == Verb.ACK and last.verb == Verb.ACK and last.lease_id == step.lease_id
        if not both_ack_one_lease or last.offsets is None:
            return False

        if step.offsets is None:  # It acknowledges the rest of the lease, so no offset needs to be sent.
            last.offsets = None
        else:
            last.offsets += step.offsets
        return True

    def _send_steps(self) -> None:
        """Send the queued steps in one SETTLE frame. Without a connection, they wait for the next one."""
        link = self._channel.link or self._channel.draining
        if link is None or not self._steps:
            return

        steps, self._steps = self._steps, []
        self._last_frame += 1
        self._unconfirmed[self._last_frame] = steps

        on_response = partial(self._on_settle_response, self._last_frame, link.server_ms())
        link.ask(Kind.SETTLE, on_response, Settle(self.number, steps).encoded())

    def _on_settle_response(
        self, number: int, sent_ms: int, body: Settled | None, failure: BaseException | None
    ) -> None:
        """Handle the response to a SETTLE frame: report the refused steps, and update the leases' deadlines."""
        if isinstance(failure, ConnectionError):
            return  # The steps stay unconfirmed, and are sent again on the next connection.

        steps = self._unconfirmed.pop(number, None)
        if steps is None:
            return
        if isinstance(failure, OMSRuntimeException):
            self._on_step_refused(steps[0], failure)

        refused = dict(body.failures) if body is not None else {}
        for index, step in enumerate(steps):
            is_extension = step.verb == Verb.EXTEND
            if is_extension and self._renewal is not None:
                self._renewal.cancel()
                self._renewal = None

            if index in refused:
                self._on_step_refused(step, refused[index].error())
            elif is_extension and step.seconds is not None:
                self._deadlines[step.lease_id] = sent_ms + int(step.seconds * 1000)

            if step.offsets is None and not is_extension:  # The step settled the whole lease.
                self._deadlines.pop(step.lease_id, None)

        self._resent.difference_update(map(id, steps))

    def _on_step_refused(self, step: Step, failure: OMSRuntimeException) -> None:
        """Tell the consumer about a lost lease, and record a late settlement for `flush`."""
        if step.verb == Verb.RELEASE:
            return  # The messages are visible again anyway.

        is_extension = step.verb == Verb.EXTEND
        was_returned = failure.field == RETURNED
        extends_ended_lease = is_extension and failure.field == "receipt"
        if was_returned or extends_ended_lease:
            self._notify_lost(frozenset({step.lease_id}))

        has_expired = is_extension and self._server_ms() > self._deadlines.get(step.lease_id, inf)
        if (has_expired or was_returned) and self._partitions:
            self._revoke()

        if extends_ended_lease:
            return  # A commit may have just settled the messages. If the lease was lost, their settlement fails too.

        is_still_valid = self._server_ms() + MARGIN_MS < self._deadlines.get(step.lease_id, 0)
        if id(step) in self._resent and is_still_valid and not was_returned:
            return  # The lease has not expired, so the step was applied before the connection broke.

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

        Raises `ErrorKind.LEASE_EXPIRED` if acknowledgements arrived too late. Each of them is reported only once.
        """
        late, self._late = self._late, []
        self._flushing.append(late)

        try:
            while True:
                last_frame = await self._send_when_connected()
                with contextlib.suppress(ConnectionError):  # The steps are sent again, and so is the flush.
                    await self._channel.call_session("flush", self.number)

                    # The server confirms steps before it answers the flush, so none of these should be left.
                    oldest_unconfirmed = next(iter(self._unconfirmed), last_frame + 1)
                    if oldest_unconfirmed > last_frame:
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
        return self._last_frame

    async def close(self) -> None:
        """Leave the group. Open leases last until they expire."""
        self._send_steps()
        self._expire_fetches()
        self._channel.forget(self)
        if self._channel.link is not None:
            with contextlib.suppress(ConnectionError):  # The subscription has ended with its connection.
                await self._channel.call_session("unsubscribe", self.number)


def listed(offsets: Sequence[int] | None) -> list[int] | None:
    """Convert offsets to their wire form."""
    return None if offsets is None else list(offsets)


def too_late(spec: SubscriptionSpec, steps: Sequence[Step]) -> OMSRuntimeException:
    """Build the error for settlements whose lease had expired."""
    named = []
    for late in steps[:MAX_LISTED]:
        offsets = f", offsets {', '.join(map(str, late.offsets))}" if late.offsets else ""
        named.append(f"lease {late.lease_id}{offsets}")

    more = f"; {len(steps) - MAX_LISTED} more" if len(steps) > MAX_LISTED else ""
    text = f"{spec.destination}, group {spec.group}: too late for {'; '.join(named)}{more}"
    step = "Settle within the invisible time, or extend it. Unless they were purged or skipped, they come again"
    return error(Code.BAD_PARAMETER, text, next_step=step, field="receipt")


class LeaseExtender:
    """Extends leases from a separate thread and connection while the consumer's event loop is blocked."""

    def __init__(self, channel: Channel, spec: SubscriptionSpec, idle_timeout: float = EXTENDER_IDLE_TIMEOUT) -> None:
        self._channel = channel
        self._idle_timeout = idle_timeout
        self.report_lost: Callable[[frozenset[int]], None] = lambda _: None
        """Called in the extender's thread with the leases whose extension was refused."""
        self._spec = msgspec.structs.replace(spec, broadcast=False, update=False)  # Closing must keep the group.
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
        """Send the queued extensions, and exit when none has come for the idle timeout."""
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
                logger.warning(
                    "messages in flight may be redelivered, because their leases cannot be extended: %s", cause
                )

    async def _extend(self, asked: list[tuple[int, float]]) -> None:
        """Extend leases through a new connection, and wait until the server has confirmed that."""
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
