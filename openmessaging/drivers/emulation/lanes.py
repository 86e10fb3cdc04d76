"""A consumer that receives from a queue and from its priority side queues, highest priority first."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from openmessaging.drivers.emulation.holding import HoldingSubscription
from openmessaging.drivers.emulation.layer import Layer, LayerSubscription
from openmessaging.model.driver.replay import Delivery, Refused
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.spi import Subscription
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.emulation")

OTHER_PRIORITIES = tuple(each for each in range(1, 11) if each != DEFAULT_PRIORITY)
LOOK_EVERY = 1.0
"""Seconds between checks for new side queues."""
MAX_PASSES = 20
"""The number of fetches for which a priority may be skipped before it is polled first."""
PATIENCE = 5.0
"""Seconds that the first fetch waits for a known backlog, because partitions may not be assigned yet."""
_LANE_LEASES, _LANE_BITS = 1 << 61, 48
"""The lease ids of side queues begin here. Those of the queue itself stay as they are."""


def partition_of(priority: int, partition: int, partitions: int) -> int:
    """Return the number of a priority partition. It does not depend on which other priorities are in use."""
    return (OTHER_PRIORITIES.index(priority) + 1) * partitions + partition


class Rota:
    """The order in which priorities are polled: highest first, but without starving the lower ones. Does no I/O."""

    def __init__(self) -> None:
        self._passes: dict[int, int] = {}

    def order(self, priorities: Iterable[int]) -> list[int]:
        """Return the priorities in the order for the next fetch."""
        return sorted(priorities, key=lambda each: (-max(self._passes.get(each, 0), MAX_PASSES - 1), -each))

    def served(self, order: Sequence[int], priority: int) -> None:
        """Record that `priority` was served: those before it in `order` were empty, and those after it were skipped."""
        at = order.index(priority)
        self._passes = {each: self._passes.get(each, 0) + 1 for each in order[at + 1 :]}


class Lane:
    """The subscription of one priority, with at most one fetch running or waiting to be taken."""

    def __init__(self, priority: int, subscription: Subscription, partitions: int = 1, patience: float = 0.0) -> None:
        self.priority = priority
        self.subscription = subscription
        self.patience = patience
        self.fetching: asyncio.Task[None] | None = None
        self.probing = False
        """Whether the running fetch only polls for available messages, instead of waiting for new ones."""
        self.found: list[Delivery] = []
        self._partitions = partitions
        self._untaken: asyncio.TimerHandle | None = None

    def start(self, max_messages: int, max_bytes: int, wait: float | None) -> None:
        """Start a fetch that waits `wait` seconds, or only polls if that is None. Does nothing while a fetch is running
        or its result is not taken."""
        if self.fetching is None and not self.found:
            self.probing = wait is None
            fetch = self._fetch(max_messages, max_bytes, self.patience if wait is None else wait)
            self.fetching, self.patience = asyncio.get_running_loop().create_task(fetch), 0.0

    async def _fetch(self, max_messages: int, max_bytes: int, wait: float) -> None:
        self.found = await self.subscription.fetch(max_messages, max_bytes, wait)
        if self._untaken is not None:
            self._untaken.cancel()
        if self.found:  # release them if not taken soon: their leases run, and other consumers may be idle
            self._untaken = asyncio.get_running_loop().call_later(LOOK_EVERY, self._release)

    def take(self, max_messages: int) -> list[Delivery]:
        """Return fetched messages. Raises the error of a fetch that has ended."""
        if self.fetching is not None and self.fetching.done():
            fetching, self.fetching = self.fetching, None
            fetching.result()
        taken: list[Delivery] = []
        while self.found and max_messages > 0:
            delivery = self.found.pop(0)
            if delivery.last - delivery.first > max_messages:
                self.found.insert(0, replace(delivery, first=delivery.first + max_messages))
                delivery = replace(delivery, last=delivery.first + max_messages)
            max_messages -= delivery.last - delivery.first
            taken.append(delivery if self.priority == DEFAULT_PRIORITY else self._renumbered(delivery))
        return taken

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Pass revocations on, with the numbers that the partitions have in their queue."""

        def revoked(partitions: frozenset[int]) -> None:
            self._release()
            if self.priority != DEFAULT_PRIORITY:
                partitions = frozenset(partition_of(self.priority, each, self._partitions) for each in partitions)
            callback(partitions)

        self.subscription.on_revoke(revoked)

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Pass lost leases on, with the ids that they have in their queue."""

        def lost(lease_ids: frozenset[int]) -> None:
            self.found = [each for each in self.found if each.lease_id not in lease_ids]
            callback(frozenset(map(self._lease_id_of, lease_ids)))

        self.subscription.on_lost(lost)

    def _lease_id_of(self, own_id: int) -> int:
        if self.priority == DEFAULT_PRIORITY:
            return own_id
        return _LANE_LEASES + (self.priority << _LANE_BITS) + own_id

    def _renumbered(self, delivery: Delivery) -> Delivery:
        partition = partition_of(self.priority, delivery.partition, self._partitions)
        return replace(delivery, partition=partition, lease_id=self._lease_id_of(delivery.lease_id))

    def _release(self) -> None:
        found, self.found = self.found, []
        for each in found:
            with suppress(OMSRuntimeException):
                offsets = range(each.base_offset + each.first, each.base_offset + each.last)
                self.subscription.release(each.lease_id, list(offsets))

    async def close(self) -> None:
        """Release what was not taken, and leave the group."""
        if self.fetching is not None:
            self.fetching.cancel()
            await asyncio.gather(self.fetching, return_exceptions=True)
        if self._untaken is not None:
            self._untaken.cancel()
        self._release()
        await self.subscription.close()


class PrioritySubscription(LayerSubscription):
    """A subscription to a queue, with one `Lane` per priority in use. `join` subscribes to a priority's side queue."""

    def __init__(
        self,
        layer: Layer,
        inner: Subscription,
        join: Callable[[int], Awaitable[Lane]],
        on_close: Callable[[], None],
        look_every: float = LOOK_EVERY,
    ) -> None:
        super().__init__(layer, inner)
        self._main = Lane(DEFAULT_PRIORITY, inner)
        self.lanes = {DEFAULT_PRIORITY: self._main}
        self._join = join
        self._on_close = on_close
        self._look_every = look_every
        self._joining: asyncio.Task[None] | None = None
        self._wanted: set[int] = set()
        self._unjoined: str | None = None
        self._on_revoke: Callable[[frozenset[int]], None] | None = None
        self._on_lost: Callable[[frozenset[int]], None] | None = None
        self._rota = Rota()
        self._loop = asyncio.get_running_loop()
        self._closed = False

    def add(self, lane: Lane) -> None:
        """Receive from a lane."""
        self.lanes[lane.priority] = lane
        if self._on_revoke is not None:
            lane.on_revoke(self._on_revoke)
        if self._on_lost is not None:
            lane.on_lost(self._on_lost)

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that releases the messages of revoked partitions."""
        self._on_revoke = callback
        for lane in self.lanes.values():
            lane.on_revoke(callback)

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register the callback that is told of lost leases."""
        self._on_lost = callback
        for lane in self.lanes.values():
            lane.on_lost(callback)

    def ready_below(self) -> float:
        """Return the time since which every lane can receive."""
        return max(lane.subscription.ready_since for lane in self.lanes.values())

    def include(self, priorities: Iterable[int]) -> None:
        """Begin to receive these priorities too."""
        self._wanted.update(each for each in priorities if each not in self.lanes)
        if self._wanted and self._joining is None:
            self._joining = supervise("priority-join", self._join_all)

    async def _join_all(self) -> None:
        while self._wanted:
            priority = max(self._wanted)
            try:
                self.add(await self._join(priority))
                self._unjoined = None
            except OMSRuntimeException as failure:  # the next look tries again
                reason = f"messages of priority {priority} are not received: {failure}"
                if self._unjoined is None:
                    logger.warning("%s", reason)
                self._unjoined = reason
            self._wanted.discard(priority)

        self._joining = None

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages of the highest priority that has any."""
        deadline = self._loop.time() + wait
        while True:
            if self._joining is not None:
                await asyncio.wait([self._joining], timeout=min(wait, LOOK_EVERY))
            left = min(max(deadline - self._loop.time(), 0.0), self._look_every)
            if len(self.lanes) == 1 and self._main.fetching is None and not self._main.found:
                found = await self.inner.fetch(max_messages, max_bytes, left)
            else:
                found = await self._fetch_by_priority(max_messages, max_bytes, left)
            if found or self._closed or self._loop.time() >= deadline:
                return found

    async def _fetch_by_priority(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Poll the lanes in order of priority. If all are empty, wait for the first one that receives messages."""
        order = self._rota.order(self.lanes)
        lanes = [self.lanes[priority] for priority in order]

        for lane in lanes:
            found = await self._take(lane, max_messages)
            if not found and lane.priority in self.lanes and not self._closed:
                lane.start(max_messages, max_bytes, None)
                if lane.probing and lane.fetching is not None:
                    finished, _ = await asyncio.wait([lane.fetching], timeout=LOOK_EVERY)
                    if not finished:
                        return []  # This lane may have messages, so the next ones must not overtake it.
                    found = await self._take(lane, max_messages)

            if found:
                self._rota.served(order, lane.priority)
                return found

        if not wait or self._closed:
            return []

        remaining = [lane for lane in lanes if lane.priority in self.lanes]
        return await self._wait_for_any(remaining, max_messages, max_bytes, wait)

    async def _wait_for_any(self, lanes: list[Lane], max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Fetch from all lanes at once, and return the messages of the first lane in the list that has any."""
        for lane in lanes:
            lane.start(max_messages, max_bytes, wait)

        if not any(lane.found for lane in lanes):
            fetches = [lane.fetching for lane in lanes if lane.fetching is not None]
            await asyncio.wait(fetches, timeout=wait, return_when=asyncio.FIRST_COMPLETED)

        for lane in lanes:
            if found := await self._take(lane, max_messages):
                return found
        return []

    async def _take(self, lane: Lane, max_messages: int) -> list[Delivery]:
        if self._closed:
            return []
        try:
            return lane.take(max_messages)
        except OMSRuntimeException as failure:
            if lane is self._main or failure.code != Code.DESTINATION_NOT_FOUND:
                raise
            del self.lanes[lane.priority]  # its side queue was deleted
            with suppress(OMSRuntimeException):
                await lane.close()
            return []

    def _owner(self, lease_id: int) -> tuple[Subscription, int]:
        priority = (lease_id - _LANE_LEASES) >> _LANE_BITS
        if not 0 < priority <= OTHER_PRIORITIES[-1]:
            return self.inner, lease_id
        if priority not in self.lanes:
            raise bad_argument(f"the side queue of priority {priority} was deleted", field="receipt")
        return self.lanes[priority].subscription, lease_id & ((1 << _LANE_BITS) - 1)

    @contextmanager
    def committing(self, asked: Settlement) -> Iterator[list[Settlement]]:
        """Map a settlement to those of the underlying subscription, for the duration of a commit."""
        owner, lease_id = self._owner(asked.lease_id)
        own = Settlement(owner, lease_id, asked.offsets, asked.passage)
        if isinstance(owner, HoldingSubscription) and owner.layer is self.layer:
            with owner.committing(own) as below:
                yield below
        else:
            yield [own]

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease."""
        owner, lease_id = self._owner(lease_id)
        owner.ack(lease_id, offsets)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed."""
        owner, lease_id = self._owner(lease_id)
        owner.nack(lease_id, offsets, delay, reason)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now."""
        owner, lease_id = self._owner(lease_id)
        owner.reject(lease_id, offsets, reason)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Release unprocessed messages."""
        owner, lease_id = self._owner(lease_id)
        owner.release(lease_id, offsets)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Extend a lease, and return its new deadline in ms."""
        owner, lease_id = self._owner(lease_id)
        return owner.extend(lease_id, invisible_time)

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters."""
        owner, lease_id = self._owner(lease_id)
        return await owner.move(lease_id, offsets, target, max_redrives)

    def obstacle(self) -> str | None:
        """Return the reason why some messages are blocked, if any."""
        found = (lane.subscription.obstacle() for lane in self.lanes.values())
        return self._unjoined or next(filter(None, found), None)

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already."""
        for lane in self.lanes.values():
            lane.subscription.forget_failures()

    async def flush(self) -> None:
        """Wait until all settlements so far are durable."""
        if len(self.lanes) == 1:
            await self.inner.flush()
        else:
            await _all([lane.subscription.flush() for lane in self.lanes.values()])

    async def close(self) -> None:
        """Leave the group on every lane."""
        self._closed = True
        self._on_close()
        self._wanted.clear()
        if self._joining is not None:
            await asyncio.wait([self._joining])
        await _all([lane.close() for lane in self.lanes.values()])


async def _all(calls: list[Awaitable[None]]) -> None:
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if outcome is not None:
            raise outcome
