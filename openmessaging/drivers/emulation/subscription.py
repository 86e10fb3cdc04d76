"""A subscription wrapper that emulates filters, expiry, delays and dead-lettering.

Non-matching and expired messages are acknowledged. Messages that are not due yet are held here, and their lease is
extended until they are. Leases get new ids, because messages of one underlying lease may be delivered at different
times.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Any

import msgspec

from openmessaging.drivers.emulation.layer import Layer, LayerSubscription
from openmessaging.filters import Condition
from openmessaging.model import dead_letter
from openmessaging.model.batch import HOLE, with_own
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.replay import Delivery, Refused, contents
from openmessaging.model.spi import Subscription, SubscriptionSpec
from openmessaging.model.timing import NEVER, due_ms, expires_ms
from openmessaging.model.transaction import Settlement

PRUNE_LEASES_ABOVE = 10_000
"""Number of tracked leases above which expired ones are pruned."""
MAX_HELD = 10_000
"""Maximum number of delayed messages to hold. At the limit, fetching pauses until one is due."""
_LONGEST_SLEEP = 1.0

StoreDeadLetters = Callable[[str, list[Record], int], Awaitable[None]]
"""Stores dead letters, given the full queue name, the records and the time in ms since the epoch."""


class FilterResult(msgspec.Struct):
    """Positions in a batch, grouped by what happens to their messages."""

    passing: list[tuple[int, int]] = []
    """Ranges of positions to deliver, end exclusive."""
    dropped: list[int] = []
    """Messages that do not match the condition or have expired."""
    expired: int = 0
    """How many of these are expired."""
    early: list[tuple[int, int]] = []
    """(due time in ms since the epoch, position) of messages that are not due yet."""


class DeliveryFilter:
    """Decides whether to deliver, drop or hold each message. Does no I/O."""

    def __init__(self, condition: Condition | None, expiry: bool, delay: bool) -> None:
        self._condition = condition
        self._expiry = expiry
        self._delay = delay

    @property
    def passes_all(self) -> bool:
        """Whether everything passes."""
        return self._condition is None and not self._expiry and not self._delay

    def classify(self, delivery: Delivery, now_ms: int) -> FilterResult:
        """Classify the messages of a delivery. Raises OMSRuntimeException 1501 for corrupt data."""
        if self.passes_all:
            return FilterResult([(delivery.first, delivery.last)])
        header, shared, records = contents(delivery)
        found = FilterResult()
        for place in range(delivery.first, delivery.last):
            record = records[place]
            if record is HOLE:
                continue
            own = with_own(header, shared, record, place)
            times = own.headers or {}
            if self._condition is not None and not self._matches(own, delivery, place):
                found.dropped.append(place)
            elif self._delay and (due := due_ms(times["bornTimestamp"], times)) > now_ms:
                found.early.append((due, place))
            elif self._expiry and NEVER < expires_ms(times["bornTimestamp"], times) <= now_ms:
                found.expired += 1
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
        assert self._condition is not None
        return self._condition.matches(own.properties, known.get)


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
    """Wraps a subscription. With `store_dead`, messages are dead-lettered here after `max_delivery` attempts."""

    def __init__(
        self,
        layer: Layer,
        inner: Subscription,
        spec: SubscriptionSpec,
        delivery_filter: DeliveryFilter,
        expired: Callable[[int], object],
        store_dead: StoreDeadLetters | None,
        max_delivery: int,
    ) -> None:
        super().__init__(layer, inner)
        self._spec = spec
        self._filter = delivery_filter
        self._expired = expired
        self._store_dead = store_dead
        self._max_delivery = max_delivery
        self._loop = asyncio.get_running_loop()
        self._leases: dict[int, _Lease] = {}
        self._numbers = count(1)
        self._held: list[_Held] = []
        self._renewal: asyncio.TimerHandle | None = None
        self._dead_letter_tasks: set[asyncio.Task[None]] = set()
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
            arrived: list[Delivery] = []
            if len(self._held) < MAX_HELD:
                arrived = await self.inner.fetch(max_messages, max_bytes, left)
                found = self._apply_filter(arrived)
            else:
                await asyncio.sleep(min(left, _LONGEST_SLEEP))
            if found:
                return found
            if not arrived and self._loop.time() >= deadline:
                return self._due(max_messages)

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
            if self._store_dead is not None and delivery.attempt > self._max_delivery:
                self._start_dead_letter(self._store_dead, delivery.lease_id, [delivery], None, "the lease expired")
                continue
            found = self._filter.classify(delivery, now_ms)
            base = delivery.base_offset
            if found.dropped:
                self.inner.ack(delivery.lease_id, [base + place for place in found.dropped])
            if found.expired:
                self._expired(found.expired)
            for at_ms, place in found.early:
                heapq.heappush(self._held, _Held(at_ms, next(self._numbers), single(delivery, place)))
            for first, last in found.passing:
                number = leases.setdefault(delivery.lease_id, next(self._numbers))
                lease = self._leases.setdefault(number, _Lease(delivery.lease_id, set(), [], until))
                lease.left.update(range(base + first, base + last))
                if self._store_dead is not None:
                    lease.deliveries.append(delivery)
                passing.append(msgspec.structs.replace(delivery, first=first, last=last, lease_id=number))
        if self._held and self._renewal is None:
            self._renewal = self._loop.call_later(self._spec.config.invisible_time / 3, self._renew_held)
        return passing

    def _renew_held(self) -> None:
        """Extend the leases of held messages. Drop those whose lease is lost; they will be redelivered."""
        lost = {number for number in {each.delivery.lease_id for each in self._held} if not self._extend(number)}
        if lost:
            self._held = [each for each in self._held if each.delivery.lease_id not in lost]
            heapq.heapify(self._held)
        again = self._spec.config.invisible_time / 3
        self._renewal = self._loop.call_later(again, self._renew_held) if self._held else None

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
            raise error(1418, f"lease {lease_id} of group {self._spec.group} is over", next_step=step, field="receipt")
        chosen = sorted(lease.left if offsets is None else lease.left.intersection(offsets))
        return lease, chosen

    def _settled(self, lease_id: int, offsets: Sequence[int]) -> None:
        lease = self._leases[lease_id]
        lease.left.difference_update(offsets)
        if not lease.left:
            del self._leases[lease_id]

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        lease, chosen = self._select(lease_id, offsets)
        self.inner.ack(lease.inner, chosen)
        self._settled(lease_id, chosen)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed, dead-lettering those on their last attempt."""
        lease, chosen = self._select(lease_id, offsets)
        last = []
        if self._store_dead is not None:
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
        lease, chosen = self._select(lease_id, offsets)
        if self._store_dead is None:
            self.inner.reject(lease.inner, chosen, reason)
        else:
            self._start_dead_letter(self._store_dead, lease.inner, lease.deliveries, chosen, reason)
        self._settled(lease_id, chosen)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        lease, chosen = self._select(lease_id, offsets)
        self.inner.release(lease.inner, chosen)
        self._settled(lease_id, chosen)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend the underlying lease, which also affects other messages fetched with it."""
        lease, _ = self._select(lease_id, ())
        deadline = self.inner.extend(lease.inner, invisible_time)
        lease.until = self._loop.time() + invisible_time
        return deadline

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters."""
        lease, chosen = self._select(lease_id, offsets)
        refused = await self.inner.move(lease.inner, chosen, target, max_redrives)
        stay = {each.offset for each in refused}
        self._settled(lease_id, [each for each in chosen if each not in stay])
        return refused

    def translated(self, asked: Settlement) -> list[Settlement]:
        """Translate a settlement to the underlying subscription and lease."""
        lease, chosen = self._select(asked.lease_id, asked.offsets)
        return [Settlement(self.inner, lease.inner, chosen, asked.passage)]

    def committed(self, asked: Settlement) -> None:
        """Record that a settlement was committed."""
        _, chosen = self._select(asked.lease_id, asked.offsets)
        self._settled(asked.lease_id, chosen)

    def _start_dead_letter(
        self,
        store_dead: StoreDeadLetters,
        inner: int,
        deliveries: Sequence[Delivery],
        offsets: Sequence[int] | None,
        reason: str,
    ) -> None:
        task = self._loop.create_task(self._dead_letter(store_dead, inner, list(deliveries), offsets, reason))
        self._dead_letter_tasks.add(task)
        task.add_done_callback(self._dead_letter_tasks.discard)

    async def _dead_letter(
        self,
        store_dead: StoreDeadLetters,
        inner: int,
        deliveries: Sequence[Delivery],
        offsets: Sequence[int] | None,
        reason: str,
    ) -> None:
        """Store dead letters, then acknowledge the originals."""
        now_ms = time.time_ns() // 1_000_000
        records: list[Record] = []
        gone: list[int] = []
        for delivery in deliveries:
            header, shared, found = contents(delivery)
            for place in range(delivery.first, delivery.last):
                offset = delivery.base_offset + place
                if found[place] is HOLE or (offsets is not None and offset not in offsets):
                    continue
                own = with_own(header, shared, found[place], place)
                known = offset if offset >= 0 else (own.headers or {}).get("offset")
                facts = dead_letter.gained(
                    reason, delivery.destination, self._spec.group, delivery.partition, delivery.attempt, now_ms, known
                )
                own.properties = {**(own.properties or {}), **facts}
                records.append(own)
                gone.append(offset)
        try:
            if records:
                await store_dead(dead_letter.queue_of(self._spec.destination, self._spec.group), records, now_ms)
                self.inner.ack(inner, gone)
        except OMSRuntimeException as failure:
            self._failure = self._failure or failure

    async def flush(self) -> None:
        """Return when every settlement made so far is durable; raises the first failure since the last call."""
        if self._dead_letter_tasks:
            await asyncio.wait(self._dead_letter_tasks)
        failure, self._failure = self._failure, None
        await self.inner.flush()
        if failure is not None:
            raise failure

    async def close(self) -> None:
        """Release held messages and close the underlying subscription."""
        if self._renewal is not None:
            self._renewal.cancel()
        held, self._held = self._held, []
        for each in held:
            self.inner.release(each.delivery.lease_id, [each.offset])
        if self._dead_letter_tasks:
            await asyncio.wait(self._dead_letter_tasks)
        await self.inner.close()
