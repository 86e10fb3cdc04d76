"""Simulation of the books and the limits on backlogs, across restarts and power cuts.

The model keeps every message of every group in a set, and moves it when a client's action says so. After every step,
the store's counts and backlogs must equal the model's. A send must be refused exactly when the model is at a limit.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from openmessaging.broker.admin import Admin
from openmessaging.broker.store import open_store
from openmessaging.model.batch import EXPIRES, decode, encode, make_id
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, GroupConfig, MessageCounts, OutgoingBatch, SubscriptionSpec
from openmessaging.model.timing import Timing, pack_times
from openmessaging.simulation.seeds import main
from tests.simulation.broker import OPTIONS, ROOT, SHARED, DiskFaults

NAMESPACE = "team"
FILTERS = {"first": None, "second": None, "red": "color = 'red'"}
"""The groups that may exist, with their filters."""
_LIFETIME_MS = 30_000


@dataclass
class Message:
    id: str
    is_red: bool
    due_ms: int = 0
    expires_ms: int = 0


@dataclass
class GroupModel:
    waiting: set[int]
    """Offsets."""
    held: dict[int, int] = field(default_factory=dict)
    """Lease ids by offset."""
    left: Counter[str] = field(default_factory=Counter)
    """By "settled", "dead" or the reason of a drop."""

    def unsettled(self) -> set[int]:
        return self.waiting | self.held.keys()

    def remove(self, offsets: Iterable[int], how: str) -> None:
        for offset in self.unsettled() & set(offsets):
            self.waiting.discard(offset)
            self.held.pop(offset, None)
            self.left[how] += 1


@dataclass
class QueueModel:
    name: str
    limit: int | None = None
    start: int = 0
    stored: list[Message] = field(default_factory=list)
    delayed: dict[str, Message] = field(default_factory=dict)
    groups: dict[str, GroupModel] = field(default_factory=dict)
    nobody: GroupModel = field(default_factory=lambda: GroupModel(set()))
    """What waits while there is no group, and what has left outside the present groups."""

    def readers(self) -> list[GroupModel]:
        return list(self.groups.values()) or [self.nobody]

    def append(self, message: Message) -> None:
        for reader in self.readers():
            reader.waiting.add(len(self.stored))
        self.stored.append(message)

    def trim(self, start: int, reason: str) -> None:
        for reader in self.readers():
            reader.remove(range(start), reason)
        self.start = start

    def backlog(self) -> int:
        return max(len(reader.unsettled()) for reader in self.readers()) + len(self.delayed)


def counts_of(groups: list[GroupModel], delayed: int = 0) -> MessageCounts:
    waiting = delayed + sum(len(group.waiting) for group in groups)
    in_flight = sum(len(group.held) for group in groups)
    left = sum((group.left for group in groups), Counter())
    accepted = waiting + in_flight + left.total()
    return MessageCounts(accepted, waiting, in_flight, left.pop("settled", 0), left.pop("dead", 0), dict(left))


class BooksRun(DiskFaults):
    """One run: a namespace with two queues, whose groups come and go."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.queues = [QueueModel(f"{NAMESPACE}://{name}") for name in ("orders", "mails")]
        self.limit: int | None = None
        self.sequence = 0
        self._open()

        self.admin.create_namespace(NAMESPACE)
        self.admin.create_queue(self.queues[0].name, 1, {})
        self.admin.create_queue(self.queues[1].name, 1, {"retention_age": 100})

    def run(self, steps: int = 150) -> str:
        """Run random steps, checking after each; return the trace hash."""
        actions: list[Callable[[QueueModel], None]] = (
            [self._send] * 25 + [self._receive] * 15 + [self._settle] * 20 + [self._join] * 6 + [self._wait] * 6
            + [self._seek] * 3 + [self._leave, self._cancel, self._set_limit, self._restart] * 3 + [self._purge]
        )  # fmt: skip
        for _ in range(steps):
            self.random.choice(actions)(self.random.choice(self.queues))
            self.runner.flush()
            self._check()
        return self.disk.trace_hash()

    def _open(self) -> None:
        self.store = open_store(ROOT, OPTIONS, disk=self.disk, clock=self.clock, chance=self.random, background=False)
        self.runner = self.store.runner
        self.admin = Admin(self.runner)

    def _check(self) -> None:
        for queue in self.queues:
            info = self.admin.describe_queue(queue.name)
            expected = counts_of([*queue.groups.values(), queue.nobody], len(queue.delayed))
            assert info.counts == expected, f"{queue.name} has {info.counts}, not {expected}"
            assert info.backlog.messages == queue.backlog(), f"{queue.name} has a wrong backlog"
            assert bool(info.backlog.bytes) == bool(queue.backlog()), f"{queue.name} has {info.backlog}"

            for name, group in queue.groups.items():
                counts = self.admin.describe_group(queue.name, name).counts
                assert counts == counts_of([group]), f"{name} of {queue.name} has {counts}, not {counts_of([group])}"

        assert self.admin.describe_namespace(NAMESPACE).backlog.messages == self._backlog()

    def _backlog(self) -> int:
        return sum(queue.backlog() for queue in self.queues)

    def _is_full(self, queue: QueueModel) -> bool:
        if queue.limit is not None and queue.backlog() >= queue.limit:
            return True
        return self.limit is not None and self._backlog() >= self.limit

    def _send(self, queue: QueueModel) -> None:
        now_ms = self.clock.now_ms()
        kind = self.random.choice(("plain", "plain", "plain", "delayed", "expiring"))
        messages, records = [], []
        for place in range(self.random.choice((1, 1, 2, 5))):
            message = Message(make_id(now_ms, 1, self.sequence + place), kind != "plain" or self.random.random() < 0.5)
            headers = None
            if kind == "delayed":
                message.due_ms, headers = now_ms + _LIFETIME_MS, {"delayTime": _LIFETIME_MS}
            elif kind == "expiring":
                message.expires_ms, headers = now_ms + _LIFETIME_MS, {"expireTime": now_ms + _LIFETIME_MS}
            messages.append(message)
            records.append(Record(message.id.encode(), None, {"color": "red" if message.is_red else "blue"}, headers))

        attributes = EXPIRES if kind == "expiring" else 0
        batch = encode(
            records, shared=SHARED, born_ms=now_ms, producer_id=1, first_sequence=self.sequence, attributes=attributes
        )
        self.sequence += len(records)
        dues = pack_times([each.due_ms for each in messages]) if kind == "delayed" else None
        timing = None if kind == "plain" else Timing(dues)

        try:
            self.runner.send([OutgoingBatch(queue.name, None, batch, None, timing)])
        except OMSRuntimeException as refusal:
            if refusal.kind != ErrorKind.QUEUE_FULL:
                raise
            assert self._is_full(queue), f"{queue.name} has room, but: {refusal}"
            return

        assert not self._is_full(queue), f"{queue.name} is full, but took a message"
        for message in messages:
            if message.due_ms:
                queue.delayed[message.id] = message
            else:
                queue.append(message)

    def _pick_group(self, queue: QueueModel) -> str | None:
        return self.random.choice(list(queue.groups)) if queue.groups else None

    def _receive(self, queue: QueueModel) -> None:
        name = self._pick_group(queue)
        if name is None:
            return

        group = queue.groups[name]
        now_ms = self.clock.now_ms()
        expired = [offset for offset in group.waiting if 0 < queue.stored[offset].expires_ms <= now_ms]
        filtered = [offset for offset in group.waiting if FILTERS[name] and not queue.stored[offset].is_red]

        # Only a receive of everything is certain to reach all the messages that it drops.
        takes_all = bool(expired or filtered)
        stored_group = self.runner.engine.group(queue.name, name)
        while True:
            count = 10_000 if takes_all else self.random.choice((1, 3, 20))
            deliveries = self.runner.receive(stored_group, count, 1 << 20, None, remote=True)
            for delivery in deliveries or ():
                for offset in range(delivery.base_offset + delivery.first, delivery.base_offset + delivery.last):
                    group.waiting.remove(offset)
                    group.held[offset] = delivery.lease_id
            if deliveries == [] or not takes_all:
                break

        group.remove(expired, "expired")
        group.remove(filtered, "filtered")

    def _settle(self, queue: QueueModel) -> None:
        name = self._pick_group(queue)
        if name is None:
            return

        group = queue.groups[name]
        group_id = self.runner.engine.group(queue.name, name).id
        for offset in self.random.sample(sorted(group.held), min(len(group.held), self.random.choice((1, 4, 20)))):
            self._settle_one(group, group_id, offset)

    def _settle_one(self, group: GroupModel, group_id: int, offset: int) -> None:
        receipt = group_id, group.held[offset], [offset]
        kind = self.random.random()
        if kind < 0.6:
            self.runner.ack(*receipt)
            group.remove([offset], "settled")
        elif kind < 0.8:
            self.runner.update_lease(lambda engine, now_ms: engine.decide_reject(now_ms, *receipt, "simulated"))
            group.remove([offset], "dead")
        else:
            self.runner.update_lease(lambda engine, now_ms: engine.decide_nack(now_ms, *receipt, 0, "simulated"))
            del group.held[offset]
            group.waiting.add(offset)

    def _join(self, queue: QueueModel) -> None:
        name = self.random.choice(list(FILTERS))
        if name in queue.groups:
            return

        start = self.random.choice(("earliest", "earliest", "latest"))
        config = GroupConfig(start, invisible_time=1e6, backoff=Backoff(max_delivery=1_000), filter=FILTERS[name])
        self.admin.join(SubscriptionSpec(queue.name, name, config))

        first = queue.start if start == "earliest" else len(queue.stored)
        queue.nobody.remove(range(first), "skipped")
        queue.nobody.waiting.clear()
        queue.groups[name] = GroupModel(set(range(first, len(queue.stored))))

    def _leave(self, queue: QueueModel) -> None:
        name = self._pick_group(queue)
        if name is None:
            return

        self.admin.delete_group(queue.name, name)
        group = queue.groups.pop(name)
        if queue.groups:
            group.remove(group.unsettled(), "group_deleted")
        elif group.unsettled():
            queue.nobody.waiting = set(range(min(group.unsettled()), len(queue.stored)))
        queue.nobody.left += group.left

    def _seek(self, queue: QueueModel) -> None:
        name = self._pick_group(queue)
        if name is None:
            return

        offset = self.random.randint(queue.start, len(queue.stored))
        self.admin.seek_group(queue.name, name, f"offset:{offset}")

        group = queue.groups[name]
        group.remove(range(offset), "skipped")
        group.held.clear()
        group.waiting = set(range(offset, len(queue.stored)))

    def _cancel(self, queue: QueueModel) -> None:
        if queue.delayed:
            message_id = self.random.choice(list(queue.delayed))
            assert self.admin.cancel_delayed(queue.name, message_id)
            del queue.delayed[message_id]
            queue.nobody.left["cancelled"] += 1

    def _purge(self, queue: QueueModel) -> None:
        self.admin.purge_queue(queue.name)
        queue.trim(len(queue.stored), "purged")
        queue.nobody.left += Counter(purged=len(queue.delayed))
        queue.delayed.clear()

    def _set_limit(self, queue: QueueModel) -> None:
        limit = self.random.choice((None, 5, 15, 40))
        if self.random.random() < 0.5:
            self.admin.update_queue(queue.name, {"max_backlog": limit})
            queue.limit = limit
        else:
            self.admin.update_namespace(NAMESPACE, {"max_backlog": limit})
            self.limit = limit

    def _wait(self, _: QueueModel) -> None:
        """Let every delayed message fall due, and retention run. The few seconds that a disk takes decide nothing."""
        self.clock.advance(2 * _LIFETIME_MS / 1000 + 1)
        for _ in self.store.maintenance.reclaimer.retention.expire(0):
            pass
        self.runner.read(lambda _: None)
        self.runner.flush()

        for queue in self.queues:
            ((start, _),) = self.admin.describe_queue(queue.name).offsets
            queue.trim(start, "retention")
            for delivery in self.admin.browse(queue.name, 0, len(queue.stored), 10_000, None):
                for record in decode(delivery.data)[2][delivery.first : delivery.last]:
                    queue.append(queue.delayed.pop(record.data.decode()))

    def _restart(self, _: QueueModel) -> None:
        if self.random.random() < 0.5:
            self.store.maintenance.snapshot()
        if self.random.random() < 0.3:
            self.store.close()
        self._crash()


if __name__ == "__main__":
    sys.exit(main(BooksRun))
