"""A subscription wrapper that emulates filters, expiry, delays and dead-lettering.

Non-matching and expired messages are acknowledged. Messages that are not due yet are held here, and their lease is
extended until they are. Leases get new ids, because messages of one underlying lease may be delivered at different
times. A fetch in which no message needs any of this is passed on as it is.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any

import msgspec

from openmessaging.drivers.emulation.expiry import HIDDEN, revealed
from openmessaging.drivers.emulation.holding import records_of
from openmessaging.drivers.emulation.layer import Layer, LayerSubscription
from openmessaging.drivers.repeating import repeat
from openmessaging.filters import Condition
from openmessaging.model import dead_letter
from openmessaging.model.batch import HOLE, with_own
from openmessaging.model.driver.replay import Delivery, Refused, contents
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.message import Record
from openmessaging.model.spi import Subscription, SubscriptionSpec
from openmessaging.model.timing import NEVER, due_ms, expires_ms
from openmessaging.system.supervisor import detach, supervise

logger = logging.getLogger("openmessaging.emulation")
_NUMBER = re.compile(r"-?\d+(\.\d+)?", re.ASCII)

PRUNE_LEASES_ABOVE = 10_000
"""Number of tracked leases above which expired ones are pruned."""
MAX_HELD = 10_000
"""Maximum number of delayed messages to hold. At the limit, fetching pauses until one is due."""
_LONGEST_SLEEP = 1.0

_OWN_LEASES = range(1 << 62, (1 << 62) + (1 << 48))

StoreCopies = Callable[[str, list[Record]], Awaitable[None]]
"""Stores dead letters or expired messages in a queue (full name)."""
Facts = Callable[[Delivery, int | None], dict[str, Any]]
"""Returns the properties that a copy gains, given the message's delivery and offset."""


class FilterResult(msgspec.Struct):
    """Positions in a batch, grouped by what happens to their messages."""

    passing: list[tuple[int, int]] = []
    """Ranges of positions to deliver, end exclusive."""
    dropped: list[int] = []
    """Messages that do not match the condition or have expired."""
    expired: list[int] = []
    """Those of them that have expired."""
    early: list[tuple[int, int]] = []
    """(due time in ms since the epoch, position) of messages that are not due yet."""


class DeliveryFilter:
    """Decides whether to deliver, drop or hold each message. Does no I/O."""

    def __init__(self, condition: Condition | None, expiry: bool, delay: bool) -> None:
        self.condition = condition
        self._expiry = expiry
        self._delay = delay
        self._checks_left = 1_000
        """The number of skipped messages still to check for numbers stored as text, which get a warning."""
        self.expired_queue: str | None = None
        """The full name of the queue for expired messages, if any."""

    def passes_all(self, delivery: Delivery) -> bool:
        """Return whether all messages of a delivery pass unchanged: no filter, delay or expiry applies."""
        if self.condition is not None:
            return False
        _, shared, records = contents(delivery)
        for record in records[delivery.first : delivery.last]:
            headers, properties = record.headers, record.properties
            if (headers and ("delayTime" in headers or "expireTime" in headers)) or (
                properties and HIDDEN in properties
            ):
                return False
        return "delayTime" not in shared and "expireTime" not in shared

    def classify(self, delivery: Delivery, now_ms: int) -> FilterResult:
        """Classify the messages of a delivery. Raises `Code.STORAGE_SERVICE_ERROR` for corrupt data."""
        header, shared, records = contents(delivery)
        found = FilterResult()
        for place in range(delivery.first, delivery.last):
            record = records[place]
            if record is HOLE:
                continue
            own = with_own(header, shared, record, place)
            times = own.headers or {}
            if self.condition is not None and not self._matches(own, delivery, place):
                found.dropped.append(place)
            elif self._delay and (due := due_ms(times["bornTimestamp"], times)) > now_ms:
                found.early.append((due, place))
            elif self._expiry and NEVER < expires_ms(times["bornTimestamp"], times) <= now_ms:
                found.expired.append(place)
                found.dropped.append(place)
            elif found.passing and found.passing[-1][1] == place:
                found.passing[-1] = (found.passing[-1][0], place + 1)
            else:
                found.passing.append((place, place + 1))
        return found

    def _matches(self, own: Record, delivery: Delivery, place: int) -> bool:
        known: dict[str, Any] = {
            **(own.headers or {}),
            "destination": delivery.destination,
            "messageKey": own.message_key,
            "partition": delivery.partition,
        }
        if delivery.base_offset >= 0:
            known["offset"] = delivery.base_offset + place
        if delivery.store_ms:
            known["storeTimestamp"] = delivery.store_ms
        assert self.condition is not None
        if self.condition.matches(own.properties, known.get):
            return True
        if self._checks_left and own.properties:
            self._checks_left -= 1
            numbers = {name: float(value) for name, value in own.properties.items() if _is_number_as_text(value)}
            if numbers and self.condition.matches(own.properties | numbers, known.get):
                self._checks_left = 0
                text = "a filter on %s skips a message because %s is a string, as in all other clients' messages. "
                text += "Compare with a string, or decide in the listener"
                logger.warning(text, delivery.destination, " or ".join(numbers))
        return False


def _is_number_as_text(value: object) -> bool:
    return isinstance(value, str) and _NUMBER.fullmatch(value) is not None


def single(delivery: Delivery, place: int) -> Delivery:
    """One message of a delivery."""
    return msgspec.structs.replace(delivery, first=place, last=place + 1)


class _Lease(msgspec.Struct, eq=False):
    inner: int
    """The id of the underlying lease."""
    left: set[int]
    deliveries: list[Delivery]
    until: float
    """Its expiry time, in seconds on the event loop's clock."""


class _Held(msgspec.Struct, order=True):
    due_ms: int
    number: int
    delivery: Delivery
    """Contains exactly one message."""

    @property
    def offset(self) -> int:
        return self.delivery.base_offset + self.delivery.first


class EmulatingSubscription(LayerSubscription):
    """Wraps a subscription. With `dead_letters`, messages are dead-lettered here after their last delivery."""

    def __init__(
        self,
        layer: Layer,
        inner: Subscription,
        spec: SubscriptionSpec,
        current_filter: Callable[[], Awaitable[DeliveryFilter]],
        expired: Callable[[int], object],
        store: StoreCopies,
        dead_letters: bool,
    ) -> None:
        super().__init__(layer, inner)
        self._spec = spec
        self._current_filter = current_filter
        self._filter = DeliveryFilter(None, expiry=False, delay=False)
        self._expired = expired
        self._store = store
        self._dead_letters = dead_letters
        self._max_delivery = spec.config.backoff.max_delivery
        self._arrived: list[Delivery] = []
        """Kept here while their filter is looked up, in case the fetch is cancelled."""
        self._loop = asyncio.get_running_loop()
        self._leases: dict[int, _Lease] = {}
        # A random start, so that the receipt of another subscription matches no lease.
        self._numbers = count(_OWN_LEASES.start + secrets.randbelow(len(_OWN_LEASES) // 2))
        self._held: list[_Held] = []
        self._renewal: asyncio.Task[None] | None = None
        self._copying: set[asyncio.Task[None]] = set()
        self._failure: OMSRuntimeException | None = None

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages that pass the filter as soon as there are any, or an empty list after `wait` seconds."""
        deadline = self._loop.time() + wait
        while True:
            found = self._due(max_messages)
            left = max(deadline - self._loop.time(), 0.0)
            if found:
                return found
            if self._held:
                left = min(left, max(self._held[0].due_ms / 1000 - time.time(), 0.0))
            arrived = False
            if len(self._held) < MAX_HELD:
                self._arrived = self._arrived or await self.inner.fetch(max_messages, max_bytes, left)
                if arrived := bool(self._arrived):
                    found = await self._passing()
            else:
                await asyncio.sleep(min(left, _LONGEST_SLEEP))
            if found:
                return found
            if not arrived and self._loop.time() >= deadline:
                return self._due(max_messages)

    async def _passing(self) -> list[Delivery]:
        self._filter = await self._current_filter()
        arrived, self._arrived = self._arrived, []
        if not self._dead_letters and all(map(self._filter.passes_all, arrived)):
            return arrived
        return self._apply_filter(list(map(revealed, arrived)))

    def _due(self, max_messages: int) -> list[Delivery]:
        """Return held messages that are now due, with their leases renewed for the full invisible time."""
        now_ms = time.time_ns() // 1_000_000
        due: list[Delivery] = []
        while self._held and self._held[0].due_ms <= now_ms and len(due) < max_messages:
            due.append(heapq.heappop(self._held).delivery)
        alive: dict[int, bool] = {}
        for each in due:
            if each.lease_id not in alive:
                alive[each.lease_id] = self._extend(each.lease_id)
        return self._apply_filter([each for each in due if alive[each.lease_id]])

    def _apply_filter(self, arrived: Sequence[Delivery]) -> list[Delivery]:
        """Filter deliveries and return the passing messages under new lease ids."""
        now_ms = time.time_ns() // 1_000_000
        passing: list[Delivery] = []
        leases: dict[int, int] = {}
        until = self._loop.time() + self._spec.config.invisible_time
        if len(self._leases) > PRUNE_LEASES_ABOVE:
            self._leases = {key: lease for key, lease in self._leases.items() if lease.until > self._loop.time()}
        for delivery in arrived:
            if self._dead_letters and delivery.attempt > self._max_delivery:
                self._dead_letter(delivery.lease_id, [delivery], None, "the lease expired")
                continue
            found = self._filter.classify(delivery, now_ms)
            base = delivery.base_offset
            dropped = {base + place for place in found.dropped}
            if found.expired:
                self._expired(len(found.expired))
                if self._filter.expired_queue is not None:
                    expired = {base + place for place in found.expired}
                    self._copy(self._filter.expired_queue, self._expiry_facts, delivery.lease_id, [delivery], expired)
                    dropped -= expired
            if dropped:
                with suppress(OMSRuntimeException):  # their lease is over: they come again, and are dropped again
                    self.inner.ack(delivery.lease_id, sorted(dropped))
            for at_ms, place in found.early:
                heapq.heappush(self._held, _Held(at_ms, next(self._numbers), single(delivery, place)))
            for first, last in found.passing:
                number = leases.setdefault(delivery.lease_id, next(self._numbers))
                lease = self._leases.setdefault(number, _Lease(delivery.lease_id, set(), [], until))
                lease.left.update(range(base + first, base + last))
                if self._dead_letters:
                    lease.deliveries.append(delivery)
                passing.append(msgspec.structs.replace(delivery, first=first, last=last, lease_id=number))
        if self._held and (self._renewal is None or self._renewal.done()):
            interval = self._spec.config.invisible_time / 3
            self._renewal = supervise("delayed-lease-renewal", partial(repeat, interval, self._renew_held))
        return passing

    def _renew_held(self) -> bool:
        """Extend the leases of held messages, and return whether any are left. Those with a lost lease come again."""
        lost = {number for number in {each.delivery.lease_id for each in self._held} if not self._extend(number)}
        if lost:
            self._held = [each for each in self._held if each.delivery.lease_id not in lost]
            heapq.heapify(self._held)
        return bool(self._held)

    def _extend(self, inner: int) -> bool:
        try:
            self.inner.extend(inner, self._spec.config.invisible_time)
        except OMSRuntimeException:
            return False
        return True

    # Settling

    def _select(self, lease_id: int, offsets: Sequence[int] | None) -> tuple[_Lease, list[int]]:
        """Look up a lease and return it with those of `offsets` that are still unsettled."""
        lease = self._leases.get(lease_id)
        if lease is None:
            step = "Settle within the invisible time, or extend it"
            raise bad_argument(f"lease {lease_id} of group {self._spec.group} is over", next_step=step, field="receipt")
        chosen = sorted(lease.left if offsets is None else lease.left.intersection(offsets))
        return lease, chosen

    def _settled(self, lease_id: int, offsets: Sequence[int]) -> None:
        if (lease := self._leases.get(lease_id)) is not None:
            lease.left.difference_update(offsets)
            if not lease.left:
                del self._leases[lease_id]

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        if lease_id not in _OWN_LEASES:
            self.inner.ack(lease_id, offsets)
            return
        lease, chosen = self._select(lease_id, offsets)
        self.inner.ack(lease.inner, chosen)
        self._settled(lease_id, chosen)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed, dead-lettering those on their last attempt."""
        if lease_id not in _OWN_LEASES:
            self.inner.nack(lease_id, offsets, delay, reason)
            return
        lease, chosen = self._select(lease_id, offsets)
        last = []
        if self._dead_letters:
            spans = [(range(d.base_offset + d.first, d.base_offset + d.last), d.attempt) for d in lease.deliveries]
            last = [each for each in chosen if any(each in span and at >= self._max_delivery for span, at in spans)]
            if last:
                self.reject(lease_id, last, reason)
        back = [each for each in chosen if each not in last]
        if back:
            self.inner.nack(lease.inner, back, delay, reason)
            self._settled(lease_id, back)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        if lease_id not in _OWN_LEASES:
            self.inner.reject(lease_id, offsets, reason)
            return
        lease, chosen = self._select(lease_id, offsets)
        if not self._dead_letters:
            self.inner.reject(lease.inner, chosen, reason)
        else:
            self._dead_letter(lease.inner, lease.deliveries, set(chosen), reason)
        self._settled(lease_id, chosen)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        if lease_id not in _OWN_LEASES:
            self.inner.release(lease_id, offsets)
            return
        lease, chosen = self._select(lease_id, offsets)
        self.inner.release(lease.inner, chosen)
        self._settled(lease_id, chosen)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend the underlying lease, which also affects other messages fetched with it."""
        if lease_id not in _OWN_LEASES:
            return self.inner.extend(lease_id, invisible_time)
        lease, _ = self._select(lease_id, ())
        deadline = self.inner.extend(lease.inner, invisible_time)
        lease.until = self._loop.time() + invisible_time
        return deadline

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters."""
        if lease_id not in _OWN_LEASES:
            return await self.inner.move(lease_id, offsets, target, max_redrives)
        lease, chosen = self._select(lease_id, offsets)
        refused = await self.inner.move(lease.inner, chosen, target, max_redrives)
        stay = {each.offset for each in refused}
        self._settled(lease_id, [each for each in chosen if each not in stay])
        return refused

    @contextmanager
    def committing(self, asked: Settlement) -> Iterator[list[Settlement]]:
        """Map a settlement to that of the underlying subscription, for the duration of a commit."""
        if asked.lease_id not in _OWN_LEASES:
            yield [Settlement(self.inner, asked.lease_id, asked.offsets, asked.passage)]
            return
        lease, chosen = self._select(asked.lease_id, asked.offsets)
        yield [Settlement(self.inner, lease.inner, chosen if asked.offsets is None else asked.offsets, asked.passage)]
        self._settled(asked.lease_id, chosen)

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that releases the messages of revoked partitions."""

        def revoked(partitions: frozenset[int]) -> None:
            self._release_held(lambda held: held.delivery.partition in partitions)
            callback(partitions)

        self.inner.on_revoke(revoked)

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that is told of lost leases, by the ids under which their messages were delivered."""

        def lost(inner_ids: frozenset[int]) -> None:
            self._release_held(lambda held: held.delivery.lease_id in inner_ids)
            own_ids = {number for number, lease in self._leases.items() if lease.inner in inner_ids}
            callback(inner_ids | own_ids)

        self.inner.on_lost(lost)

    def _release_held(self, chosen: Callable[[_Held], bool]) -> None:
        offsets: dict[int, list[int]] = {}
        for each in filter(chosen, self._held):
            offsets.setdefault(each.delivery.lease_id, []).append(each.offset)
        self._held = sorted(each for each in self._held if not chosen(each))
        for lease_id, own in offsets.items():
            with suppress(OMSRuntimeException):  # their lease is over, which releases them too
                self.inner.release(lease_id, sorted(own))

    # Copies

    def _dead_letter(self, inner: int, deliveries: Sequence[Delivery], offsets: set[int] | None, reason: str) -> None:
        queue = dead_letter.queue_of(self._spec.destination, self._spec.group)
        self._copy(queue, partial(self._failure_facts, reason), inner, deliveries, offsets)

    def _failure_facts(self, reason: str, delivery: Delivery, offset: int | None) -> dict[str, Any]:
        place = delivery.destination, self._spec.group, delivery.partition
        return dead_letter.gained(reason, *place, delivery.attempt, time.time_ns() // 1_000_000, offset)

    def _expiry_facts(self, delivery: Delivery, _: int | None) -> dict[str, Any]:
        now_ms = time.time_ns() // 1_000_000
        return {"expired.queue": delivery.destination, "expired.group": self._spec.group, "expired.time": now_ms}

    def _copy(
        self, queue: str, facts: Facts, inner: int, deliveries: Sequence[Delivery], offsets: set[int] | None
    ) -> None:
        """Begin to store copies of messages in a queue, and then to acknowledge them."""
        copies: dict[int, Record] = {}
        for delivery in deliveries:
            for offset, record in records_of(delivery):
                if offsets is None or offset in offsets:
                    known = offset if offset >= 0 else (record.headers or {}).get("offset")
                    copies[offset] = record
                    record.properties = {**(record.properties or {}), **facts(delivery, known)}
        if copies:
            task = detach("dead-letter-copy", self._store_and_ack(queue, inner, copies))
            self._copying.add(task)
            task.add_done_callback(self._copying.discard)

    async def _store_and_ack(self, queue: str, inner: int, copies: dict[int, Record]) -> None:
        try:
            await self._store(queue, list(copies.values()))
            self.inner.ack(inner, list(copies))
        except OMSRuntimeException as failure:
            logger.warning(
                "messages of %s will be redelivered, because %s did not accept them: %s",
                self._spec.destination,
                queue,
                failure,
            )
            self._failure = self._failure or failure

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already."""
        self._failure = None
        super().forget_failures()

    async def flush(self) -> None:
        """Return when every settlement made so far is durable; raises the first failure since the last call."""
        if self._copying:
            await asyncio.wait(self._copying)
        failure, self._failure = self._failure, None
        await self.inner.flush()
        if failure is not None:
            raise failure

    async def close(self) -> None:
        """Release held messages and close the underlying subscription."""
        if self._renewal is not None:
            self._renewal.cancel()
        self._release_held(lambda _: True)
        for lease_id in {each.lease_id for each in self._arrived}:
            with suppress(OMSRuntimeException):
                self.inner.release(lease_id, None)
        if self._copying:
            await asyncio.wait(self._copying)
        await self.inner.close()
