"""Long delays as side queues, so that no consumer has to hold a message for more than half a minute.

The consumers of a queue move its waiting messages, and send each to the queue when it is nearly due. A system with
delayed redelivery needs one side queue, `QUEUE.oms-wait`. A log needs one per entry of `PERIODS`: all messages of
`QUEUE.oms-wait-300s` stay for 300 s, so the first is always the next to move.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from openmessaging.drivers.emulation.holding import MAX_BYTES, create_missing, never_dead, records_of
from openmessaging.drivers.emulation.layer import LayerSubscription
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.parked import Parked
from openmessaging.drivers.emulation.side_queues import INDEX, SideQueueLayer, described
from openmessaging.drivers.mapping import unpacked
from openmessaging.model import dead_letter
from openmessaging.model.batch import encode_own
from openmessaging.model.destination import split_name
from openmessaging.model.driver.checking import Use
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException, error, unless_missing, unsupported
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.message import Record
from openmessaging.model.spi import (
    Capability,
    Driver,
    GroupConfig,
    OutgoingBatch,
    Placement,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
)
from openmessaging.model.timing import DelayedInfo, Timing, due_ms, expires_ms, unpack_times
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.emulation")

PERIODS = (20.0, 300.0, 3_600.0, 43_200.0, 604_800.0)
"""The delay levels in seconds. Delays below one and a half times the first go to the queue at once."""
WAIT = ".oms-wait"
_NOTE = "oms-wait"
"""The property of a waiting message: when it moves next (ms since the epoch), and its partition or -1."""
_SLACK = 7 * 86_400.0
"""Seconds past its due time for which a side queue keeps a message that nobody moves."""
_LONGEST_RETRY = 65_536.0
_AT_ONCE = 64
_GROUP = never_dead(GroupConfig(invisible_time=60.0))
_LONGEST_HOLD = 20.0
_AFTER_FAILURE = 5.0


def period_for(left: float, periods: Sequence[float]) -> float | None:
    """Return the longest delay level that fits a message due in `left` seconds; None if it is nearly due."""
    return max((each for each in periods if each + periods[0] / 2 <= left), default=None)


def retry_delay(left: float) -> float:
    """Return a delay well below `left` seconds. There are few different ones, as RabbitMQ has a queue for each."""
    return min(2.0 ** math.floor(math.log2(left * 0.8)), _LONGEST_RETRY)


class WaitingLayer(SideQueueLayer):
    """The layer that parks messages with long delays in side queues. It adds no capability: the layer above holds the
    messages that are nearly due."""

    needs = frozenset((Capability.KEEP, Capability.ADMIN))
    """The capabilities that the driver below must have."""

    def __init__(self, inner: Driver, periods: Sequence[float] = PERIODS) -> None:
        self.shortest_delay = 1.5 * periods[0]
        """The seconds from which a delayed message waits in a side queue."""
        self._periods = periods
        self._retries = {Capability.SHARE, Capability.NACK_DELAY} <= inner.capabilities
        """Whether the system keeps a failed message for its retry delay, outside any consumer."""
        self._suffix_of = {each: WAIT if self._retries else f"{WAIT}-{each:g}s" for each in periods}
        super().__init__(inner, frozenset(), self._suffix_of.values(), periods[0] / 2)
        self._forbidden: set[str] = set()
        """The queues whose side queues this account may not create."""
        self._consumers: Counter[str] = Counter()
        self._watchers: dict[str, partial[None]] = {}
        self._movers: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._parked: dict[str, Parked] = {}

    # Sending

    def diverts(self, batch: OutgoingBatch) -> bool:
        """Return whether a batch has delays."""
        return batch.timing is not None and batch.timing.dues is not None

    async def diverted(self, batch: OutgoingBatch) -> list[OutgoingBatch]:
        """Split a batch among the side queues and the queue itself, by each message's delay."""
        assert batch.timing is not None
        assert batch.timing.dues is not None
        left = (max(unpack_times(batch.timing.dues, batch.batch.count)) - time.time_ns() // 1_000_000) / 1000
        held = [replace(batch, timing=Timing(None, True) if batch.timing.expires else None)]
        # A deduplicated batch must go to the queue itself, because deduplication is per queue.
        if period_for(left, self._periods) is None or batch.unique is not None or batch.destination in self._forbidden:
            return held
        if await self.is_exchange(batch.destination):  # the consumers of its queues would not move them
            what = f"a delay of {self.shortest_delay:g} s or more to the exchange {batch.destination}"
            raise unsupported(what, next_step="Send the message to a queue that is bound to it")
        await partitions_of(self.inner, batch.destination)  # creates it on first use, or raises
        partition = -1 if batch.partition is None else batch.partition
        try:
            return await self._routed(batch.destination, [(partition, record) for record in unpacked(batch)])
        except OMSSecurityException as refusal:
            self._forbidden.add(batch.destination)
            logger.warning(
                "delayed messages of %s wait in its consumers, not in a queue: %s", batch.destination, refusal
            )
            return held

    async def provide(self, queue: str, delay: float) -> None:
        """Create the side queue in which a message with this delay will wait, if it needs one.

        Raises OMSSecurityException, whereas a send without that right leaves the message to the queue's consumers.
        """
        period = period_for(delay, self._periods)
        if period is None:
            return

        await partitions_of(self.inner, queue)
        try:
            await self._provide(queue, period)
        except OMSSecurityException as refusal:
            raise error(refusal.code, refusal.reason, next_step=self.what_to_grant(queue)) from refusal
        self._forbidden.discard(queue)

    def what_to_grant(self, queue: str) -> str:
        """Return the next step for an account that may not use the side queues of a queue."""
        return (
            f"Delays of {self.shortest_delay:g} s or more wait in queues whose names begin with "
            f"{split_name(queue)[1]}.oms-. Grant senders and workers the rights to create, write and read them, "
            "and workers the right to join groups of the same names"
        )

    def uses_of(self, queue: str) -> list[Use]:
        """Return what senders and workers do with the first side queues of a queue."""
        side = queue + self._suffix_of[self._periods[0]]
        return [
            Use(queue + INDEX, sends=True, settings={}),
            Use(side, sends=True, group=_group_of(side), settings={}),
        ]

    def placed(self, batch: OutgoingBatch, parts: Sequence[OutgoingBatch], first: Placement) -> Placement:
        """Return a placement without an offset for messages that wait."""
        if len(parts) == 1 and parts[0].destination == batch.destination:
            return first
        return replace(first, partition=batch.partition or 0, base_offset=-1)

    async def _routed(self, queue: str, messages: list[tuple[int, Record]]) -> list[OutgoingBatch]:
        """Build the batches that send (partition, message) pairs to a side queue, or to the queue if they are nearly
        due."""
        now_ms = time.time_ns() // 1_000_000
        near: dict[tuple[int, int | None], list[Record]] = {}
        far: dict[float, list[Record]] = {}
        for partition, record in messages:
            headers = record.headers or {}
            period = period_for((due_ms(headers["bornTimestamp"], headers) - now_ms) / 1000, self._periods)
            if period is None:
                near.setdefault((partition, headers.get("priority")), []).append(record)
            else:
                note = f"{now_ms + round(period * 1000)} {partition}"
                properties = {**(record.properties or {}), _NOTE: note}
                dead_letter.hide_group(properties, queue)
                far.setdefault(period, []).append(replace(record, properties=properties))
        batches = []
        for (partition, priority), records in near.items():
            expires = any(expires_ms(each.headers["bornTimestamp"], each.headers) for each in records if each.headers)
            timing = Timing(None, True) if expires and Capability.EXPIRY in self.capabilities else None
            if priority == DEFAULT_PRIORITY or Capability.PRIORITY not in self.capabilities:
                priority = None
            own = encode_own(records, now_ms)
            batches.append(OutgoingBatch(queue, None if partition < 0 else partition, own, priority, timing))
        for period, records in far.items():
            await self._provide(queue, period)
            batches.append(OutgoingBatch(queue + self._suffix_of[period], 0, encode_own(records, now_ms)))
        return batches

    async def _provide(self, queue: str, period: float) -> None:
        await self.sides.provide(queue, self._suffix_of[period], partial(self._make, queue, period))

    async def _make(self, queue: str, period: float) -> bool:
        side = queue + self._suffix_of[period]
        if await described(self.inner, side) is not None:
            return False
        if self._retries:
            return await create_missing(self.inner, side, 1, {})
        longer = [each for each in self._periods if each > period]
        settings: dict[str, object] = {"retention_age": longer[0] + _SLACK} if longer else {"retention": "keep"}
        return await create_missing(self.inner, side, 1, settings)

    # Moving

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a group, and move the queue's waiting messages for as long as it has a consumer here."""
        queue = spec.destination
        found = await self.sides.of(queue)
        inner = await self.subscribe_below(spec)
        self._consumers[queue] += 1
        if queue not in self._watchers:
            self._watchers[queue] = partial(self._start_movers, queue)
            self.sides.watch(queue, self._watchers[queue])
        self._start_movers(queue, found)
        return _Counted(self, inner, queue)

    def _start_movers(self, queue: str, suffixes: frozenset[str]) -> None:
        for suffix in suffixes.intersection(self._suffix_of.values()):
            if (queue, suffix) not in self._movers or self._movers[queue, suffix].done():
                self._movers[queue, suffix] = supervise("delay-mover", partial(self._move_all, queue, suffix))

    async def left(self, queue: str) -> None:
        """Note that a consumer of a queue has closed."""
        self._consumers[queue] -= 1
        if not self._consumers[queue]:
            self.sides.unwatch(queue, self._watchers.pop(queue))
            await self._stop([place for place in self._movers if place[0] == queue])

    async def _stop(self, places: list[tuple[str, str]]) -> None:
        movers = [self._movers.pop(place) for place in places]
        for mover in movers:
            mover.cancel()
        await asyncio.gather(*movers, return_exceptions=True)

    async def _move_all(self, queue: str, suffix: str) -> None:
        """Move the messages of a side queue. After a failure, leave them to other clients until the next check."""
        side = queue + suffix
        try:
            subscription = await self.subscribe_below(SubscriptionSpec(side, _group_of(side), _GROUP, update=True))
            try:
                while True:
                    await self._move_some(queue, subscription)
            finally:
                with suppress(OMSRuntimeException):
                    await subscription.close()
        except OMSRuntimeException as failure:
            logger.warning("the delayed messages in %s are not moved to %s: %s", side, queue, failure)
            await asyncio.sleep(_AFTER_FAILURE)

    async def _move_some(self, queue: str, subscription: Subscription) -> None:
        deliveries = await subscription.fetch(_AT_ONCE, MAX_BYTES, _LONGEST_HOLD)
        now_ms = time.time_ns() // 1_000_000
        ready: list[tuple[int, Record]] = []
        moved: dict[int, list[int]] = {}
        staying: dict[tuple[int, float], list[int]] = {}
        """Offsets by lease and by seconds to stay."""
        for delivery in deliveries:
            for offset, record in records_of(delivery):
                until_ms, partition = _without_note(record)
                dead_letter.restore_group(record.properties or {}, queue)
                headers = record.headers or {}
                left = (due_ms(headers["bornTimestamp"], headers) - now_ms) / 1000
                if not self._retries:
                    stay = (until_ms - now_ms) / 1000
                else:
                    stay = 0.0 if period_for(left, self._periods) is None else retry_delay(left)
                if stay > 0:
                    staying.setdefault((delivery.lease_id, stay), []).append(offset)
                else:
                    ready.append((partition, record))
                    moved.setdefault(delivery.lease_id, []).append(offset)
        try:
            if ready:
                await _uninterrupted(self._move(queue, ready, subscription, moved))
            if staying and not self._retries:
                soonest = min(stay for _, stay in staying)
                await asyncio.sleep(min(max(soonest, self._periods[0] / 50), _LONGEST_HOLD))
        finally:
            for (lease_id, stay), offsets in staying.items():
                with suppress(OMSRuntimeException):  # they come again by themselves
                    if self._retries:
                        subscription.nack(lease_id, offsets, stay, "not due")
                    else:
                        subscription.release(lease_id, offsets)
        await subscription.flush()

    async def _move(
        self, queue: str, messages: list[tuple[int, Record]], subscription: Subscription, offsets: dict[int, list[int]]
    ) -> None:
        batches = await self._routed(queue, messages)
        if Capability.TRANSACTIONS in self.capabilities:
            await self.inner.commit(batches, [Settlement(subscription, *each) for each in offsets.items()])
            return
        await self.inner.send(batches)
        for each in offsets.items():
            subscription.ack(*each)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue, counting its waiting messages as delayed."""
        info = await self.inner.describe_queue(name)
        for side in await self.own_sides(name):
            waiting = None
            with unless_missing():
                waiting = (await self.native.describe_group(side, _group_of(side))).lag
            if waiting is None:
                waiting = (await self.native.describe_queue(side)).messages
            info = replace(info, delayed=info.delayed + waiting)
        return info

    async def find_delayed(self, destination: str, message_id: str) -> DelayedInfo | None:
        """Return a message that waits in a side queue, also past its time. It needs BROWSE."""
        for side in await self.own_sides(destination):
            if side not in self._parked:
                self._parked[side] = Parked(self.native, side, _group_of(side), partial(_described, destination))
            with unless_missing():
                if (found := await self._parked[side].find(message_id)) is not None:
                    return found
        return None

    async def close(self) -> None:
        """Stop moving, and close the driver."""
        await self._stop(list(self._movers))
        await super().close()


def waiting_layer_of(driver: Driver) -> WaitingLayer | None:
    """Return the layer of a driver that parks its long delays in side queues, or None if it has none."""
    layer: object = driver
    while layer is not None and type(layer) is not WaitingLayer:  # A subclass only moves what others have parked.
        layer = getattr(layer, "inner", None)
    return layer


class _Counted(LayerSubscription):
    def __init__(self, layer: WaitingLayer, inner: Subscription, queue: str) -> None:
        super().__init__(layer, inner)
        self._left: partial[Coroutine[None, None, None]] | None = partial(layer.left, queue)

    async def close(self) -> None:
        left, self._left = self._left, None
        try:
            await self.inner.close()
        finally:
            if left is not None:
                await left()


async def _uninterrupted(move: Coroutine[None, None, None]) -> None:
    """Finish a move even if the consumer closes, because a send without its ack makes a duplicate."""
    task = asyncio.ensure_future(move)
    try:
        await shielded(task)
    except asyncio.CancelledError:
        await asyncio.gather(task, return_exceptions=True)
        raise


def _group_of(side: str) -> str:
    """Return the group that moves a side queue's messages. It has the side queue's name, so that prefix ACLs cover
    it."""
    return split_name(side)[1]


def _described(queue: str, record: Record) -> DelayedInfo:
    headers, partition = record.headers or {}, max(_without_note(record)[1], 0)
    due = due_ms(headers["bornTimestamp"], headers)
    return DelayedInfo(headers["messageId"], queue, partition, due, record.message_key, len(record.data))


def _without_note(record: Record) -> tuple[int, int]:
    """Remove a waiting message's note, and return its time and partition."""
    properties = dict(record.properties or {})
    until_ms, _, partition = str(properties.pop(_NOTE, "")).partition(" ")
    record.properties = properties or None
    try:
        return int(until_ms), int(partition)
    except ValueError:
        return 0, -1
