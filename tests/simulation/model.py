"""An independent model of the delivery guarantees, and consumers that check a store against it."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

import msgspec

from openmessaging.broker.admin import Admin
from openmessaging.broker.books import group_counts
from openmessaging.broker.queue import Queue
from openmessaging.broker.state import State
from openmessaging.broker.store import Store
from openmessaging.broker.wakeups import Wake
from openmessaging.model.batch import BatchHeader, decode
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, Delivery, GroupConfig, MessageCounts, SubscriptionSpec
from openmessaging.simulation.clock import SimulatedClock

Item = tuple[str, str | None, bytes]
"""Message id, key, body."""

QUEUE = "default://queue"
CONFIGS = {
    "plain": GroupConfig(invisible_time=20, backoff=Backoff(initial=1, maximum=5, max_delivery=4)),
    "keyed": GroupConfig(invisible_time=20, order="key", backoff=Backoff(initial=1, maximum=5, max_delivery=4)),
}


class InFlight(msgspec.Struct, frozen=True):
    """An in-flight message."""

    message_id: str
    lease_id: int
    offset: int
    deadline_ms: int
    partition: int = 0


class DeliveryModel:
    """Tracks confirmed sends and flushed settlements, and checks each delivery against them."""

    def __init__(self, configs: dict[str, GroupConfig]) -> None:
        self._configs = configs
        self._bodies: dict[str, tuple[str | None, bytes]] = {}
        self._order: dict[str, int] = {}
        self._sent: set[str] = set()
        self._held: dict[str, dict[tuple[int, int], InFlight]] = {name: {} for name in configs}
        self._settled: dict[str, set[str]] = {name: set() for name in configs}
        self._durable: dict[str, set[str]] = {name: set() for name in configs}
        self._got: dict[str, set[str]] = {name: set() for name in configs}
        self._ever_settled: dict[str, set[str]] = {name: set() for name in configs}
        self._last: dict[tuple[str, str], int] = {}

    def sending(self, items: Iterable[Item]) -> None:
        """Record the start of a send: these messages may arrive."""
        for message_id, key, body in items:
            self._bodies[message_id] = key, body
            self._order[message_id] = len(self._order)

    def sent(self, items: Iterable[Item]) -> None:
        """Record a confirmed send: these messages must arrive."""
        self._sent.update(message_id for message_id, _, _ in items)

    def received(self, name: str, held: InFlight, body: bytes, attempt: int) -> None:
        """Check that a delivery was sent, is intact, is not settled, and keeps its key's order."""
        message_id = held.message_id
        assert message_id in self._bodies, f"{message_id} was never sent"
        key, expected = self._bodies[message_id]
        assert body == expected, f"{message_id} came with another body"
        assert message_id not in self._durable[name], f"{message_id} came again after its settlement was flushed"
        assert message_id not in self._settled[name], f"{message_id} came again although it is settled"
        assert attempt <= self._configs[name].backoff.max_delivery, f"{message_id} came for the {attempt}th time"
        holding = self._held[name]
        place = held.partition, held.offset
        assert place not in holding, f"partition and offset {place} are already in flight"
        if self._configs[name].order == "key" and key is not None:
            same = [other for other in holding.values() if self._bodies[other.message_id][0] == key]
            assert not same, f"{message_id} came while {same} of the same key is in flight"
            self._check_order(name, key, message_id, attempt)
        self._got[name].add(message_id)
        holding[place] = held

    def _check_order(self, name: str, key: str, message_id: str, _: int) -> None:
        """Check that the first deliveries of a key are in send order."""
        if message_id not in self._got[name]:
            last = self._last.get((name, key), -1)
            assert self._order[message_id] > last, f"{message_id} came after a later one of its key"
            self._last[name, key] = self._order[message_id]

    def pick(self, name: str, chance: random.Random) -> InFlight | None:
        """Pick a random in-flight message of a group."""
        holding = self._held[name]
        return holding[chance.choice(list(holding))] if holding else None

    def holds(self, name: str, held: InFlight, now_ms: int) -> bool:
        """Whether a message is still leased."""
        return self._held[name].get((held.partition, held.offset)) == held and held.deadline_ms > now_ms

    def lapsed(self, name: str, held: InFlight) -> None:
        """Record the end of a lease: the message may be redelivered."""
        self._held[name].pop((held.partition, held.offset), None)

    def settling(self, name: str, held: InFlight) -> None:
        """Record an ack: the message must not be redelivered before a restart."""
        self.lapsed(name, held)
        self._settled[name].add(held.message_id)
        self._ever_settled[name].add(held.message_id)

    def flushed(self) -> None:
        """Record that all settlements are durable."""
        for name, settled in self._settled.items():
            self._durable[name] |= settled

    def expired(self, now_ms: int) -> None:
        """Drop expired leases."""
        for holding in self._held.values():
            for place in [place for place, held in holding.items() if held.deadline_ms <= now_ms]:
                del holding[place]

    def reopened(self) -> None:
        """Record a restart: leases end, and unflushed settlements may be lost."""
        for name in self._configs:
            self._held[name] = {}
            self._settled[name] = set(self._durable[name])

    def dead(self, name: str, message_id: str, body: bytes) -> None:
        """Check that a dead letter has its original id and body."""
        assert message_id in self._bodies, f"{message_id} in the dead-letter queue was never sent"
        assert body == self._bodies[message_id][1], f"{message_id} was dead-lettered with another body"
        self._got[name].add(message_id)

    def check_counts(self, name: str, counts: MessageCounts) -> None:
        """Check a group's counts against what is certain and what is possible."""
        assert len(self._sent) <= counts.accepted <= len(self._bodies), f"books: {name} has {counts}"
        assert len(self._durable[name]) <= counts.settled <= len(self._ever_settled[name]), (
            f"books: {name} has {counts}"
        )

    def check_complete(self, name: str, lost: int = 0) -> None:
        """Check that every confirmed message was received or dead-lettered, except `lost` reported as damaged."""
        missing = self._sent - self._got[name]
        assert len(missing) <= lost, (
            f"group {name} never got {len(missing)} messages, for example {sorted(missing)[:3]}"
        )


class Consumers:
    """The consumers of all groups on a newly opened store.

    Args:
        store: the store.
        clock: the store's clock, advanced when nothing is available.
        model: checks the deliveries.
        configs: the groups.
        whole: False if the store may be damaged. Reported damage is then counted and skipped.
    """

    def __init__(
        self,
        store: Store,
        clock: SimulatedClock,
        model: DeliveryModel,
        configs: dict[str, GroupConfig] = CONFIGS,
        *,
        whole: bool = True,
    ) -> None:
        self._clock = clock
        self._model = model
        self._whole = whole
        self._admin = Admin(store.runner)
        self.runner = store.runner
        self.groups = {name: self._admin.join(SubscriptionSpec(QUEUE, name, configs[name])) for name in configs}
        model.reopened()

    @property
    def reported(self) -> list[str]:
        """The positions of reported damage."""
        found = self.runner.contents.damaged.values()
        return [f"partition {partition_id}, offset {entry.base_offset}" for partition_id, entry in found]

    def check_books(self) -> None:
        """Check the books of all groups, without changing the store."""
        check_balance(self.runner.engine)
        for name in self.groups:
            self._model.check_counts(name, group_counts(self.runner.engine.group(QUEUE, name)))

    def _lost(self, queue: str) -> int:
        """Count a queue's messages that were reported as damaged."""
        found = self.runner.engine.queues.get(queue)
        numbers = [] if found is None else [partition.id for partition in found.partitions]
        damaged = self.runner.contents.damaged.values()
        return len(
            {
                (number, entry.base_offset + at)
                for number, entry in damaged
                if number in numbers
                for at in range(entry.count)
            }
        )

    def fetch(self, name: str, count: int, wake: Wake | None = None) -> list[InFlight]:
        """Receive for a group. If nothing is available, `wake` is registered."""
        return self.take(name, self.runner.receive(self.groups[name], count, 1 << 20, wake) or ())

    def take(self, name: str, deliveries: Sequence[Delivery]) -> list[InFlight]:
        """Check and record a group's deliveries."""
        found: list[InFlight] = []
        for delivery in deliveries:
            header, _, records = decode(delivery.data)
            for place in range(delivery.first, delivery.last):
                message_id, record = _message(header, records, place)
                offset = delivery.base_offset + place
                held = InFlight(message_id, delivery.lease_id, offset, delivery.deadline_ms, delivery.partition)
                # A lease with damaged messages cannot be dead-lettered, so its intact ones get an extra attempt.
                self._model.received(name, held, record.data, delivery.attempt if self._whole else 1)
                found.append(held)
        return found

    def drain(self, name: str) -> None:
        """Receive and ack all of a group's messages, read its dead letters, and check that none is missing."""
        for _ in range(10_000):
            found = self.fetch(name, 100)
            for held in found:
                self.runner.ack(self.groups[name].id, held.lease_id, [held.offset])
                self._model.settling(name, held)
            lag = self._admin.describe_group(QUEUE, name).lag
            if not found and lag <= self._lost(QUEUE):
                break
            if not found:
                self._clock.advance(5)
                self._model.expired(self._clock.now_ms())
        else:
            raise AssertionError(f"group {name} does not come to an end")
        self._read_dead_letters(name)
        lost = self._lost(QUEUE) + self._lost(self.groups[name].dead_letter_queue)
        self._model.check_complete(name, lost)

    def _read_dead_letters(self, name: str) -> None:
        queue = self.groups[name].dead_letter_queue
        if queue not in self.runner.engine.queues:
            return
        offset = 0
        while found := self._admin.browse(queue, 0, offset, 1000, None):
            for delivery in found:
                offset = delivery.base_offset + delivery.last
                header, _, records = decode(delivery.data)
                for place in range(delivery.first, delivery.last):
                    message_id, record = _message(header, records, place)
                    self._model.dead(name, message_id, record.data)


def check_balance(state: State) -> None:
    """Check that each group accounts for every offset of its queue, and for every message of its dead-letter queue.

    This holds for groups that start at the first message and are never moved back.
    """
    for group in state.groups.values():
        counts = group_counts(group)
        stored = sum(partition.end for partition in group.queue.partitions) - _before_first_group(group.queue)
        assert counts.accepted == stored, f"books: {group.name} has {counts} for {stored} messages"

        letters = state.queues.get(group.dead_letter_queue)
        dead = 0 if letters is None else letters.partitions[0].end
        assert counts.dead == dead, f"books: {group.name} has {counts} for {dead} dead letters"


def _before_first_group(queue: Queue) -> int:
    return sum(queue.books.dropped.get(reason, 0) for reason in ("purged", "retention", "trimmed"))


def _message(header: BatchHeader, records: list[Record], place: int) -> tuple[str, Record]:
    """Id and record of a message of a batch."""
    record = records[place]
    return (record.headers or {}).get("messageId") or header.message_id(place), record
