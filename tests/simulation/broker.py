"""Simulation of the broker and storage under disk faults, checked against a model of the delivery guarantees.

Safety, at every step: a received message was sent, with the same bytes and id; a flushed settlement is never undone;
the messages of a key arrive in order, one at a time; each group's books account for every stored message. Liveness,
at the end and without faults: each group has received or dead-lettered every confirmed send. After bit flips the same
holds, or the damage is reported with its position (`rot.py`).
"""

from __future__ import annotations

import asyncio
import copy
import random
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar

from openmessaging.broker.receiving import direct
from openmessaging.broker.store import Store, StoreOptions, open_store
from openmessaging.model.batch import encode, encode_shared, make_id
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery, GroupConfig, OutgoingBatch
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.simulation.seeds import main
from tests.broker.fetches import CallbackFetch
from tests.simulation.model import CONFIGS, QUEUE, Consumers, DeliveryModel
from tests.simulation.rot import rot

ROOT = "/store"
CAPACITY = 1 << 40
OPTIONS = StoreOptions(segment_bytes=64 * 1024)
SHARED = encode_shared({"bornHost": "simulation"})
_SIZES = (0, 10, 60, 200, 900, 6_000)


class DiskFaults(ABC):
    """Base class of runs that inject disk faults as steps and reopen their store afterwards."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.clock = SimulatedClock()
        self.disk = SimulatedDisk(self.random, capacity_bytes=CAPACITY, delay=self.clock.advance)
        self.faults: list[str] = []

    @abstractmethod
    def _open(self) -> None:
        """Open the store."""

    def _crash(self) -> None:
        self.faults.append("power cut")
        self.disk.capacity_bytes = CAPACITY  # a store cannot be opened on a full disk
        self.disk.crash()
        self._open()

    def _kill(self) -> None:
        self.faults.append("kill")
        self.disk.kill()
        self._open()

    def _fail_write(self) -> None:
        self.faults.append("write fails")
        self.disk.fail_write_in = self.random.randrange(1, 12)

    def _fail_sync(self) -> None:
        self.faults.append("sync fails")
        self.disk.fail_sync_in = self.random.randrange(1, 8)

    def _try(self, call: Callable[[], object]) -> bool:
        """Make a call that may fail only with a storage error. Reopen the store if it became read-only."""
        try:
            call()
        except OMSRuntimeException as failure:
            if failure.code != 1501:
                raise
            if "read-only" in failure.reason:
                self._crash()
            return False
        return True


class BrokerRun(DiskFaults):
    """One run: a store, its consumers and the model."""

    configs: ClassVar[dict[str, GroupConfig]] = CONFIGS
    options: ClassVar[StoreOptions] = OPTIONS

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.model = self._make_model()
        self.sequence = 0
        self.store: Store
        self.consumers: Consumers
        self._open()

    def _make_model(self) -> DeliveryModel:
        return DeliveryModel(self.configs)

    def run(self, steps: int = 150) -> str:
        """Run random steps, then drain without faults; return the trace hash."""
        actions = self._actions()
        for _ in range(steps):
            self.random.choice(actions)()
            self.consumers.check_books()
        self._heal_and_drain()
        return self.disk.trace_hash()

    def _actions(self) -> list[Callable[[], None]]:
        """Return the possible steps, repeated by weight."""
        return (
            [self._send] * 30 + [self._receive] * 30 + [self._settle] * 30 + [self._flush] * 8 + [self._wait] * 8
            + [self._maintain] * 8 + [self._crash] * 3 + [self._kill] * 2 + [self._close] * 2
            + [self._fill, self._fail_write, self._fail_sync, self._rot, self._rot]
        )  # fmt: skip

    def _open(self) -> None:
        self.store = _open(self.disk, self.clock, self.options)
        self.consumers = Consumers(self.store, self.clock, self.model, self.configs)

    def _send(self) -> None:
        if self.random.random() < 0.3:
            self._send_alone()
        else:
            self._send_by(self.store.runner.send)

    def _send_alone(self) -> None:
        """Send while a fetch is waiting, to exercise direct delivery."""
        loop = asyncio.new_event_loop()
        name = self.random.choice(list(self.configs))
        given: list[Delivery] = []
        fetch = CallbackFetch(_nothing, loop, given.extend, self.random.choice((1, 50)), remote=False)
        store = self.store
        self._try(lambda: self.consumers.fetch(name, 5, fetch))
        self._send_by(
            lambda batches: [direct.send(store.runner, each, loop) or store.runner.send([each]) for each in batches]
        )
        store.runner.forget_receiver(self.consumers.groups[name], fetch)
        loop.close()
        if store is self.store:  # otherwise it was reopened and will redeliver
            self.consumers.take(name, given)

    def _send_by(self, send: Callable[[list[OutgoingBatch]], object]) -> None:
        batches: list[OutgoingBatch] = []
        sent: list[tuple[str, str | None, bytes]] = []
        for _ in range(self.random.choice((1, 1, 2))):
            count = self.random.choice((1, 1, 1, 3, 10))
            records = [
                Record(self.random.randbytes(self.random.choice(_SIZES)), self.random.choice((None, "a", "b", "c")))
                for _ in range(count)
            ]
            now_ms = self.clock.now_ms()
            batch = encode(records, shared=SHARED, born_ms=now_ms, producer_id=1, first_sequence=self.sequence)
            batches.append(OutgoingBatch(QUEUE, None, batch))
            sent += [
                (make_id(now_ms, 1, self.sequence + place), record.message_key, record.data)
                for place, record in enumerate(records)
            ]
            self.sequence += count
        self.model.sending(sent)
        if self._try(lambda: send(batches)):
            self.model.sent(sent)

    def _receive(self) -> None:
        name = self.random.choice(list(self.configs))
        self._try(lambda: self.consumers.fetch(name, self.random.choice((1, 5, 50))))

    def _settle(self) -> None:
        name = self.random.choice(list(self.configs))
        held = self.model.pick(name, self.random)
        if held is None:
            return None
        group, runner = self.consumers.groups[name], self.store.runner
        offsets = [held.offset]
        if held.deadline_ms <= self.clock.now_ms():
            return self.model.lapsed(name, held)
        kind = self.random.random()
        if kind < 0.75:
            if self._try(lambda: runner.ack(group.id, held.lease_id, offsets)):
                self.model.settling(name, held)
            return None
        self._try(
            lambda: runner.update_lease(
                lambda engine, now_ms: (
                    engine.decide_nack(now_ms, group.id, held.lease_id, offsets, None, "simulated")
                    if kind < 0.9
                    else engine.decide_release(now_ms, group.id, held.lease_id, offsets)
                )
            )
        )
        return self.model.lapsed(name, held)

    def _flush(self) -> None:
        if self._try(self.store.runner.flush):
            self.model.flushed()

    def _wait(self) -> None:
        self.clock.advance(self.random.choice((0.5, 2.0, 10.0, 40.0)))
        self.model.expired(self.clock.now_ms())

    def _maintain(self) -> None:
        maintenance = self.store.maintenance
        if self.random.random() < 0.5:
            self._try(maintenance.snapshot)
        self._try(lambda: maintenance.work(full_round=True))

    def _close(self) -> None:
        if self._try(self.store.close):
            self.model.flushed()
        self._crash()

    def _fill(self) -> None:
        """Fill the disk for a while. Sends may fail; everything else must continue."""
        self.faults.append("disk full")
        self.disk.capacity_bytes = 0
        for _ in range(self.random.choice((3, 10, 30))):
            self.random.choice((self._send, self._receive, self._settle, self._flush))()
        self.disk.capacity_bytes = CAPACITY
        self._send()

    def _rot(self) -> None:
        """Flip bits on a copy of the disk and check the result."""
        self.faults.append("bits flip")
        twin = self.disk.fork()
        rot(twin, ROOT, copy.copy(self.clock), copy.deepcopy(self.model), _open)
        self.disk.note(f"copied and damaged: {twin.trace_hash()}")

    def _heal_and_drain(self) -> None:
        """Stop injecting faults and check that every confirmed message arrives."""
        self.disk.fail_write_in = self.disk.fail_sync_in = 0
        self._crash()
        for name in self.configs:
            self.consumers.drain(name)


def _nothing() -> None:
    pass


def _open(disk: SimulatedDisk, clock: SimulatedClock, options: StoreOptions = OPTIONS) -> Store:
    return open_store(ROOT, options, disk=disk, clock=clock, chance=disk.random, background=False)


if __name__ == "__main__":
    sys.exit(main(BrokerRun))
