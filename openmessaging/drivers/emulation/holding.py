"""A subscription whose leases, retries and dead letters are the emulation's own, over messages held from below.

The group below only stores and redelivers. Its leases are renewed for as long as a message is held, and it never makes
a dead letter.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import groupby

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.consuming import ForeignSubscription, Gone, Received
from openmessaging.drivers.emulation.layer import Layer, LayerSubscription
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.repeating import repeat
from openmessaging.model.batch import HOLE, encode_own, with_own
from openmessaging.model.driver.losses import DeliveryLost
from openmessaging.model.driver.replay import Delivery, contents
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, unless_exists
from openmessaging.model.message import Record
from openmessaging.model.spi import Driver, GroupConfig, OutgoingBatch, Subscription, SubscriptionSpec
from openmessaging.system.supervisor import supervise

NEVER_DEAD = 1 << 30
"""The delivery limit of a group whose dead letters an emulation makes: effectively none."""
MAX_BYTES = 8 << 20
LONGER = 4 / 3
"""The length of a lease below, in invisible times. Renewed each third of one, it always outlasts a lease above."""


def never_dead(config: GroupConfig) -> GroupConfig:
    """Return a group's settings without its delivery limit."""
    return replace(config, backoff=replace(config.backoff, max_delivery=NEVER_DEAD))


def records_of(delivery: Delivery) -> Iterator[tuple[int, Record]]:
    """Yield the offset within its lease, and a self-contained copy, of each message of a delivery."""
    header, shared, records = contents(delivery)
    for place in range(delivery.first, delivery.last):
        if records[place] is not HOLE:
            yield delivery.base_offset + place, with_own(header, shared, records[place], place)


async def create_missing(driver: Driver, queue: str, partitions: int, settings: dict[str, object]) -> bool:
    """Create a queue, and return False if it exists."""
    with unless_exists():
        await driver.create_queue(queue, partitions, settings)
        return True
    return False


async def store_copies(driver: Driver, queue: str, records: list[Record]) -> None:
    """Store dead letters or expired messages, without their delay and expiry. Creates the queue if it is missing."""
    try:
        await partitions_of(driver, queue)
    except OMSRuntimeException as failure:
        if failure.code != Code.DESTINATION_NOT_FOUND:
            raise
        await create_missing(driver, queue, 1, {})
    timeless = [
        replace(each, headers={k: v for k, v in (each.headers or {}).items() if k not in ("expireTime", "delayTime")})
        for each in records
    ]
    await driver.send([OutgoingBatch(queue, 0, encode_own(timeless, time.time_ns() // 1_000_000))])


class _Lease(msgspec.Struct, eq=False):
    id: int
    until: float
    """Its end, on the event loop's clock."""
    left: int = 0


class Receipt(msgspec.Struct, eq=False):
    """The place of a held message in a lease below."""

    lease: _Lease
    offset: int
    held: bool = True


class HoldingSource:
    """A `Source` whose messages come from a subscription."""

    def __init__(self, inner: Subscription, invisible_time: float) -> None:
        self.inner = inner
        self._report_lost: Callable[[Gone], None] = lambda _: None
        self._invisible_time = invisible_time
        self._loop = asyncio.get_running_loop()
        self._leases: dict[int, _Lease] = {}
        self._renewal: asyncio.Task[None] | None = None
        self._closed = False
        inner.on_lost(self._lose_leases)

    def report_losses_to(self, callback: Callable[[Gone], None]) -> None:
        """Have `callback` told which messages have lost their lease below."""
        self._report_lost = callback

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Fetch messages, and hold them until they are settled."""
        deliveries = await self.inner.fetch(maximum, MAX_BYTES, wait)
        to_loop_time = self._loop.time() - time.time()
        found: list[Received] = []
        for delivery in deliveries:
            until = delivery.deadline_ms / 1000 + to_loop_time
            lease = self._leases.setdefault(delivery.lease_id, _Lease(delivery.lease_id, until))
            for offset, record in records_of(delivery):
                if offset >= 0:
                    record.headers = {**(record.headers or {}), "offset": offset, "storeTimestamp": delivery.store_ms}
                lease.left += 1
                found.append(Received(record, Receipt(lease, offset), delivery.attempt, delivery.partition))
        self._renew(self._invisible_time)
        return [each for each in found if each.receipt.lease.id in self._leases]

    def _renew(self, least: float) -> None:
        """Extend the leases that end in less than `least` seconds."""
        soon = self._loop.time() + least
        for lease in [each for each in self._leases.values() if each.until < soon]:
            self._extend(lease, self._invisible_time * LONGER)

        is_renewing = self._renewal is not None and not self._renewal.done()
        if self._leases and not is_renewing and not self._closed:
            self._renewal = supervise("held-lease-renewal", partial(repeat, self._invisible_time / 3, self._renew_all))

    def _renew_all(self) -> bool:
        """Extend all leases, and return whether any are left."""
        self._renew(self._invisible_time * LONGER)
        return bool(self._leases)

    def _extend(self, lease: _Lease, seconds: float) -> None:
        try:
            self.inner.extend(lease.id, seconds)
        except OMSRuntimeException:
            self._lose_leases(frozenset({lease.id}))
        else:
            lease.until = self._loop.time() + seconds

    def _lose_leases(self, lease_ids: frozenset[int]) -> None:
        lost = {self._leases.pop(lease_id) for lease_id in lease_ids if lease_id in self._leases}
        if lost:
            self.lose(lambda message: message.receipt.lease in lost)

    def lose(self, gone: Callable[[Received], bool]) -> None:
        """Forget messages whose lease below is over."""
        self._report_lost(gone)

    def settlements(self, messages: Sequence[Received]) -> list[Settlement]:
        """Return the settlements below that stand for messages."""
        receipts: list[Receipt] = sorted((each.receipt for each in messages), key=lambda each: each.lease.id)
        runs = groupby(receipts, lambda each: each.lease.id)
        return [Settlement(self.inner, lease_id, [each.offset for each in run]) for lease_id, run in runs]

    def let_go(self, messages: Sequence[Received]) -> None:
        """Stop renewing messages."""
        for message in messages:
            receipt: Receipt = message.receipt
            if receipt.held:
                receipt.held = False
                receipt.lease.left -= 1
                if not receipt.lease.left:
                    self._leases.pop(receipt.lease.id, None)

    def settle(self, messages: Sequence[Received], how: Callable[[int, Sequence[int] | None], None]) -> None:
        """Settle messages below. Raises the first failure, after trying every lease."""
        self.let_go(messages)
        failures = []
        for each in self.settlements(messages):
            try:
                with suppress(DeliveryLost):  # The flush below says whether an acknowledgement came too late.
                    how(each.lease_id, each.offsets)
            except OMSRuntimeException as failure:
                failures.append(failure)
        if failures:
            raise failures[0]

    def committed(self, messages: Sequence[Received]) -> None:
        """Note that a transaction has acknowledged messages."""
        self.let_go(messages)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Acknowledge messages durably."""
        self.settle(messages, self.inner.ack)
        await self.inner.flush()

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Give messages back to the group below."""
        if counted or delay > 0:
            self.settle(messages, lambda lease_id, offsets: self.inner.nack(lease_id, offsets, delay, ""))
        else:
            with suppress(OMSRuntimeException):  # their lease is over, which releases them too
                self.settle(messages, self.inner.release)
        await self.inner.flush()

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Make the leases below last that long without a renewal, for a handler that blocks the event loop."""
        for lease in {each.receipt.lease for each in messages}:
            if lease.until < self._loop.time() + seconds:
                self._extend(lease, seconds * LONGER)

    async def close(self) -> None:
        """Release what is still held, and leave the group."""
        self._closed = True
        if self._renewal is not None:
            self._renewal.cancel()
        for lease_id in self._leases:
            with suppress(OMSRuntimeException):
                self.inner.release(lease_id, None)
        self._leases.clear()
        await self.inner.close()


class _Leases(ForeignSubscription):
    """The leases over a `HoldingSource`. The system below may take back a single partition."""

    _leases_by_partition = True


class HoldingSubscription(LayerSubscription):
    """The subscription over a `HoldingSource`. Its messages and dead letters are those of `spec`."""

    def __init__(self, layer: Layer, source: HoldingSource, spec: SubscriptionSpec) -> None:
        self._source = source
        self._leases = _Leases(source, spec, partial(store_copies, layer.inner), redelivers=False)
        super().__init__(layer, self._leases)
        self.probe = source.inner.probe

    def ready_below(self) -> float:
        """Return the time since which the subscription below can receive."""
        return self._source.inner.ready_since

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Name the function that releases the messages of partitions which go to another consumer."""
        self._source.inner.on_revoke(callback)

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already, here or below."""
        super().forget_failures()
        self._source.inner.forget_failures()

    @contextmanager
    def committing(self, asked: Settlement) -> Iterator[list[Settlement]]:
        """Lend the settlements below to a commit."""
        with self._leases.committing(asked.lease_id, asked.offsets) as messages:
            yield self._source.settlements(messages)
        self._source.committed(messages)
