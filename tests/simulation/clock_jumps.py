"""Simulation of leases and back-offs while the wall clock jumps forward and back.

Invariant: regardless of the jumps, an unsettled message is redelivered when its lease ends, and a nacked one when its
delay ends.
"""

from __future__ import annotations

import random
import sys

from openmessaging.broker.admin import Admin
from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.model.batch import encode
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, Delivery, GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.simulation.seeds import main
from tests.simulation.broker import SHARED

QUEUE = "default://orders"
_STEPS = 60
_INVISIBLE, _BACKOFF = 20.0, 1.0
_TOLERANCE = 0.01
"""Tolerance for rounding to ms, in seconds."""
_JUMPS = (-86_400, -3_600, -30, -2, 2, 30, 3_600)


class ClockJumpsRun:
    """One run: a consumer that acks, nacks or abandons messages."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.clock = SimulatedClock()
        self.disk = SimulatedDisk(self.random)
        options = StoreOptions(segment_bytes=64 * 1024)
        self.store = open_store(
            "/store", options, disk=self.disk, clock=self.clock, chance=self.random, background=False
        )
        backoff = Backoff(initial=_BACKOFF, maximum=_BACKOFF, max_delivery=1_000, jitter=0.0)
        config = GroupConfig(
            invisible_time=_INVISIBLE, backoff=backoff, order="key" if self.random.random() < 0.3 else "none"
        )
        self.group = Admin(self.store.runner).join(SubscriptionSpec(QUEUE, "g", config))
        self.due_at: dict[int, float] = {}
        """Monotonic time by which each offset must be available again."""
        self.sequence = 0

    def run(self) -> str:
        """Run random steps; return the trace hash."""
        for _ in range(_STEPS):
            self.random.choice((self._send, self._receive, self._receive, self._wait, self._wait, self._jump))()
        self.clock.advance(_INVISIBLE)
        self._receive()
        self.store.close()
        return self.disk.trace_hash()

    def _send(self) -> None:
        records = [Record(b"x", self.random.choice((None, "a", "b"))) for _ in range(self.random.randint(1, 5))]
        now_ms = self.clock.now_ms()
        batch = encode(records, shared=SHARED, born_ms=now_ms, producer_id=1, first_sequence=self.sequence)
        self.sequence += len(records)
        self.store.runner.send([OutgoingBatch(QUEUE, 0, batch)])

    def _wait(self) -> None:
        self.clock.advance(self.random.choice((0.1, 1.0, 5.0, 19.0)))

    def _jump(self) -> None:
        self.clock.jump(self.random.choice(_JUMPS))

    def _fetch(self) -> list[Delivery]:
        while (found := self.store.runner.receive(self.group, 1_000, 1 << 20, None)) is None:
            pass
        return found

    def _receive(self) -> None:
        """Receive everything available, allowing for the back-off after an expired lease."""
        wanted = {offset for offset, time in self.due_at.items() if time + _TOLERANCE <= self.clock.monotonic()}
        found = self._fetch()
        self.clock.advance(_BACKOFF + _TOLERANCE)
        found += self._fetch()
        came = {each.base_offset + place for each in found for place in range(each.first, each.last)}
        if self.group.config.order == "none":
            assert wanted <= came, f"{sorted(wanted - came)} should have come again"
        for delivery in found:
            self._decide(delivery)

    def _decide(self, delivery: Delivery) -> None:
        runner, now = self.store.runner, self.clock.monotonic()
        offsets = range(delivery.base_offset + delivery.first, delivery.base_offset + delivery.last)
        what, delay = self.random.choice(("ack", "nack", "forget", "forget")), self.random.choice((0.0, 3.0, 60.0))
        if what == "ack":
            runner.ack(self.group.id, delivery.lease_id, offsets)
        elif what == "nack":
            runner.update_lease(
                lambda engine, now_ms: engine.decide_nack(
                    now_ms, self.group.id, delivery.lease_id, offsets, delay, "no"
                )
            )
        for offset in offsets:
            self.due_at.pop(offset, None)
            if what != "ack":
                self.due_at[offset] = now + (delay if what == "nack" else _INVISIBLE)


if __name__ == "__main__":
    sys.exit(main(ClockJumpsRun))
