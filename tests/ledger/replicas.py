"""Replicas on simulated disks and virtual time, for scripted scenarios."""

from collections import deque
from collections.abc import Callable
from contextlib import closing
from random import Random
from typing import Any

from openmessaging.ledger import messages
from openmessaging.ledger.config import ClusterConfig
from openmessaging.ledger.replica import Replica
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.log import Log

ROOT = "/store"
SEGMENT_BYTES = 16 << 10


class Replicas:
    def __init__(self, nodes: str = "abc", *, seed: int = 0, preferred: str = "", **options: Any) -> None:
        self.config = ClusterConfig("test", {node: f"{node}:1" for node in nodes}, tuple(preferred))
        self.random, self.clock, self.options = Random(seed), SimulatedClock(), options
        self.disks = {node: SimulatedDisk(self.random) for node in "abcde"}
        self.running: dict[str, Replica] = {}
        self.cut_off: set[str] = set()
        self.stalled: set[str] = set()
        self.copies: Callable[[messages.Message], int] = lambda message: 1
        """How often a message arrives."""
        self._queue: deque[tuple[str, str, bytes]] = deque()

    def __getitem__(self, node: str) -> Replica:
        return self.running[node]

    def bring_store(self, node: str, bodies: list[bytes]) -> None:
        with closing(Log.open(self.disks[node], ROOT, zero_fill=False, segment_bytes=SEGMENT_BYTES)) as log:
            for body in bodies:
                log.append([body])

    def start(self, nodes: str) -> Replicas:
        for node in nodes:
            self.running[node] = Replica(
                self.config,
                node,
                ROOT,
                disk=self.disks[node],
                clock=self.clock,
                random=self.random,
                send=lambda to, _, parts, node=node: self._queue.append((node, to, b"".join(parts))),
                wait=self.wait,
                segment_bytes=SEGMENT_BYTES,
                zero_fill=False,
                **self.options,
            )
        return self

    def crash(self, nodes: str) -> None:
        for node in nodes:
            self.running.pop(node, None)
            self.disks[node].crash()

    def wipe(self, nodes: str) -> None:
        self.crash(nodes)
        self.disks.update({node: SimulatedDisk(self.random) for node in nodes})

    def wait(self, done: Callable[[], object], seconds: float) -> bool:
        deadline = self.clock.monotonic() + min(seconds, 600)
        while not done() and self.clock.monotonic() < deadline:
            self._step()
        return bool(done())

    def _step(self) -> None:
        if self._queue:
            sender, to, data = self._queue.popleft()
            if to in self.running and not {sender, to} & self.cut_off:
                for _ in range(self.copies(messages.decode(data).message)):
                    self[to].receive(sender, data)
        else:
            self.clock.advance(0.05)
            for replica in self.running.values():
                replica.tick()
        for node, replica in self.running.items():
            if node not in self.stalled:
                replica.sync()
                replica.work()
                if replica.snapshot_ready:
                    replica.install()

    def run(self, seconds: float = 3) -> None:
        self.wait(lambda: False, seconds)

    def leaders(self) -> list[Replica]:
        return [each for node, each in self.running.items() if each.storage and node not in self.cut_off]

    def leader(self) -> Replica:
        assert self.wait(self.leaders, 20)
        return self.leaders()[0]

    def append(self, *bodies: bytes) -> int:
        storage = self.leader().storage
        for body in bodies:
            storage.append([body])
        return storage.flush()

    def bodies(self, node: str) -> list[bytes]:
        log = self[node].log
        return [entry.body for entry in log.entries(log.min_index(), self[node].commit_index)]


def led_by_a(**options: Any) -> Replicas:
    cluster = Replicas(**options).start("abc")
    cluster.run()
    cluster.leader().transfer("a")
    cluster.run(0.5)
    return cluster
