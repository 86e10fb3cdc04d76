"""Simulation of compacted queues under disk faults.

Invariants, after each restart and at the end: every message read was sent, and keeps its offset and bytes. For each
confirmed message, it or a later one of its key exists, unless a tombstone has removed the key with all older messages.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from openmessaging.broker.admin import Admin
from openmessaging.broker.store import Store, StoreOptions, open_store
from openmessaging.model.batch import HOLE, decode, encode, encode_shared
from openmessaging.model.message import Record
from openmessaging.model.spi import GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.simulation.seeds import main
from tests.simulation.broker import DiskFaults

TABLE = "default://table"
_SHARED = encode_shared({"bornHost": "simulation"})
_KEYS = "abcdefgh"
_TOMBSTONE_AGE = 20.0


class TableRun(DiskFaults):
    """One run: a compacted queue and its confirmed sends."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.bodies: dict[bytes, str] = {}
        """Key of each body that a send may have stored; every body is sent once."""
        self.confirmed: dict[int, tuple[str, bytes]] = {}
        """Confirmed sends by offset."""
        self.tombstones: set[bytes] = set()
        self.sequence = 0
        self.passes = 0
        self.store: Store
        self._open()

    def run(self, steps: int = 120) -> str:
        """Run random steps and check; return the trace hash."""
        actions: list[Callable[[], None]] = (
            [self._send] * 30 + [self._maintain] * 12 + [self._compact] * 12 + [self._receive] * 6 + [self._wait] * 4
            + [self._crash] * 4 + [self._kill] * 2 + [self._close] * 2 + [self._fail_write, self._fail_sync]
        )  # fmt: skip
        for _ in range(steps):
            self.random.choice(actions)()
        self.disk.fail_write_in = self.disk.fail_sync_in = 0
        self._crash()
        for _ in range(60):
            self.store.maintenance.work(full_round=True)
        self._check()
        self._crash()
        return self.disk.trace_hash()

    def _open(self) -> None:
        options = StoreOptions(segment_bytes=32 * 1024)
        self.store = open_store(
            "/store", options, disk=self.disk, clock=self.clock, chance=self.random, background=False
        )
        self.store.maintenance.compactor.min_dirty = 6
        self.store.maintenance.compactor.max_keys = 5
        admin = Admin(self.store.runner)
        if TABLE not in self.store.runner.engine.queues:
            admin.create_queue(TABLE, 1, {"compact": True, "tombstone_age": _TOMBSTONE_AGE})
        self.group = admin.join(SubscriptionSpec(TABLE, "g", GroupConfig()))
        self._check()

    def _send(self) -> None:
        records = []
        for _ in range(self.random.choice((1, 1, 3, 8))):
            self.sequence += 1
            empty = self.random.random() < 0.15
            body = b"" if empty else b"%d " % self.sequence + bytes(self.random.choice((0, 50, 900)))
            if empty:
                self.tombstones.add(b"%d" % self.sequence)
            record = Record(body, self.random.choice(_KEYS), {"n": self.sequence})
            self.bodies[b"%d" % self.sequence] = str(record.message_key)
            records.append(record)
        batch = encode(
            records, shared=_SHARED, born_ms=self.clock.now_ms(), producer_id=1, first_sequence=self.sequence
        )
        base: list[int] = []
        if self._try(lambda: base.append(self.store.runner.send([OutgoingBatch(TABLE, None, batch)])[0].base_offset)):
            for offset, record in enumerate(records, base[0]):
                self.confirmed[offset] = str(record.message_key), _name(record)

    def _maintain(self) -> None:
        if self.random.random() < 0.3:
            self._try(lambda: self.store.maintenance.snapshot(again=True))
        self._try(lambda: self.store.maintenance.work(full_round=True))

    def _compact(self) -> None:
        """Run part of a compaction pass."""
        compactor = self.store.maintenance.compactor
        self._try(compactor.begin)
        for _ in range(self.random.choice((1, 2, 20))):
            self._try(compactor.step)
        self.passes = max(self.passes, self.store.runner.engine.queue(TABLE).partitions[0].generation)

    def _receive(self) -> None:
        def take() -> None:
            for delivery in self.store.runner.receive(self.group, 5, 1 << 20, None) or ():
                offsets = range(delivery.base_offset + delivery.first, delivery.base_offset + delivery.last)
                self.store.runner.ack(self.group.id, delivery.lease_id, offsets)

        self._try(take)

    def _wait(self) -> None:
        self.clock.advance(self.random.choice((1.0, 10.0, 40.0)))

    def _close(self) -> None:
        self._try(self.store.close)
        self._crash()

    def _check(self) -> None:
        """Read all of the table and compare."""
        found: dict[int, tuple[str, bytes, bytes]] = {}
        admin = Admin(self.store.runner)
        offset = 0
        while deliveries := admin.browse(TABLE, 0, offset, 100, None):
            for delivery in deliveries:
                records = decode(delivery.data)[2]
                for place in range(delivery.first, delivery.last):
                    record = records[place]
                    assert record is not HOLE
                    found[delivery.base_offset + place] = str(record.message_key), _name(record), record.data
                offset = delivery.base_offset + delivery.last
        for key, name, _ in found.values():
            assert self.bodies[name] == key, f"{name!r} came with the key {key}"
        newest = {key: offset for offset, (key, _, _) in found.items()}
        for offset, (key, name) in self.confirmed.items():
            if offset in found:
                assert found[offset][1] == name, f"offset {offset} changed"
            elif newest.get(key, -1) < offset:
                assert key not in newest, f"offset {offset} was removed before older messages of {key}"
                later = [each for each in self.tombstones if self.bodies[each] == key and int(each) >= int(name)]
                assert later, f"offset {offset}, the newest of {key}, is gone"
        info = admin.describe_queue(TABLE)
        assert info.messages == len(found), f"{info.messages} messages are reported, {len(found)} exist"


def _name(record: Record) -> bytes:
    return b"%d" % (record.properties or {})["n"]


if __name__ == "__main__":
    sys.exit(main(TableRun))
