"""The Kafka subscription: leases over a `KafkaSource`, released on rebalances, and delivery counts that survive a
crash."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import groupby
from operator import attrgetter

from openmessaging.drivers.consuming import DeadLetter, ForeignSubscription, Received
from openmessaging.drivers.kafka.source import KafkaSource, Member, by_partition, offsets_of, reassigned
from openmessaging.drivers.kafka.topics import Topics
from openmessaging.drivers.settling import Lease
from openmessaging.model.spi import Delivery, SubscriptionSpec

_REMEMBERED = 1_000
"""For how many lost leases the error names the rebalance. For older ones, it says that they are over."""


class KafkaSubscription(ForeignSubscription):
    """A subscription on a member of a group. It is its own `InFlightTracker`, so that prefetched messages do not count
    as delivered after a crash."""

    reports_each = False
    _leases_by_partition = True

    def __init__(self, member: Member, topics: Topics, spec: SubscriptionSpec, dead_letter: DeadLetter) -> None:
        self.member = member
        self._kafka = KafkaSource(member, topics, self._give_up)
        super().__init__(self._kafka, spec, dead_letter, redelivers=False)
        self.in_flight_tracker = self
        self._on_revoke: Callable[[frozenset[int]], object] = lambda _: None
        self._last_leases: dict[int, tuple[int, list[Received]]] = {}
        """The first number and the messages of each lease of the last fetch, until `fetched` is asked for them."""
        self._reassigned: deque[tuple[int, int]] = deque(maxlen=_REMEMBERED)
        """The id and the partition of the latest leases that have ended in a rebalance."""
        self._is_told = False
        """Whether the consumer reports which messages it starts processing."""

    @property
    def ready_since(self) -> float:  # type: ignore[override] # nothing sets it
        """The time at which the member had joined and begun reading all its partitions; until then, the current
        time."""
        return self.member.ready_since()

    def on_revoke(self, callback: Callable[[frozenset[int]], object]) -> None:
        """Have `callback` release the waiting messages of partitions that go to another consumer."""
        self._on_revoke = callback

    def _give_up(self, partitions: frozenset[int]) -> None:
        self._on_revoke(partitions)
        if leaving := [each for each in self._ready if each.receipt.leaving]:
            self._ready = deque(each for each in self._ready if not each.receipt.leaving)
            self.member.nack(leaving, 0.0, counted=False)

        for lease in self._leases.values():
            message = next(iter(lease.left.values()), None)
            if message is not None and message.receipt.lost:
                self._reassigned.append((lease.id, message.partition))
        self.lose(lambda message: message.receipt.lost)

    def _active_lease(self, lease_id: int) -> Lease:
        if lease_id not in self._leases and (partition := dict(self._reassigned).get(lease_id)) is not None:
            raise reassigned([partition])
        return super()._active_lease(lease_id)

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or none after `wait` seconds."""
        deliveries = await super().fetch(max_messages, max_bytes, wait)
        if not deliveries:
            return deliveries

        self._last_leases = {}
        for lease_id in {each.lease_id for each in deliveries}:
            left = self._leases[lease_id].left
            self._last_leases[lease_id] = next(iter(left)), list(left.values())
            if not self._is_told:
                _begin(left.values())
        return deliveries

    def fetched(self, lease_id: int) -> Callable[[int, int], None] | None:
        """Return the callback by which the consumer reports the messages of a lease that it starts processing.
        Thread-safe."""
        leases = self._last_leases
        if lease_id not in leases:
            return None

        if not self._is_told:
            self._is_told = True
            for _, begun in leases.values():
                for tracker, offsets in by_partition(begun).items():
                    tracker.undo_begin(offsets)

        number, messages = leases.pop(lease_id)
        return partial(_begin_up_to, messages, [number])

    async def _release_all(self) -> None:
        """Hand all unacknowledged messages back to the consumer group, which will get them again.

        A message that the application is still processing uses up one of its delivery attempts.
        """
        await self._settled()  # A message that the application has just released must not count.
        self._kafka.is_closing = True
        await super()._release_all()


def _begin_up_to(waiting: list[Received], number: list[int], first: int, behind: int) -> None:
    """Mark the messages numbered below `behind` as delivered to the application. `waiting` has those that are not
    marked yet, from `number[0]` on."""
    if first < behind and (count := behind - number[0]) > 0:
        number[0] = behind
        _begin(waiting[:count])
        del waiting[:count]


def _begin(messages: Iterable[Received]) -> None:
    for tracker, run in groupby(messages, attrgetter("receipt")):
        tracker.begin(offsets_of(run))
