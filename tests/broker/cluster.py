"""Three replicated stores on real replicas, in virtual time. A store only steps when the test lets it."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable

from openmessaging.broker.replicated import ReplicatedStore
from openmessaging.broker.store import StoreOptions
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.ledger.config import ClusterConfig
from openmessaging.ledger.replica import Replica
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import SMALL, Client, simulated

CONFIG = ClusterConfig("test", {name: f"127.0.0.1:{port}" for port, name in enumerate("abc", 1)})
DIRECTORY = "/store"


class Node:
    def __init__(self, cluster: Cluster, name: str, segment_bytes: int) -> None:
        self.cluster, self.name, self.segment_bytes = cluster, name, segment_bytes
        self.disk, self.clock, self.random = simulated(), SimulatedClock(), random.Random(name)

    def start(self) -> None:
        self.replica = Replica(
            CONFIG,
            self.name,
            DIRECTORY,
            disk=self.disk,
            clock=self.clock,
            random=self.random,
            send=lambda to, _, parts: self.cluster.messages.append((self.name, to, b"".join(parts))),
            wait=self.cluster.wait,
            segment_bytes=self.segment_bytes,
        )
        self.state = ReplicatedStore(
            DIRECTORY, StoreOptions(), disk=self.disk, clock=self.clock, chance=self.random, background=False
        )

    def lose_power(self, *lost_directories: str) -> None:
        self.disk.crash()
        for directory in lost_directories:
            for name in self.disk.list(f"{DIRECTORY}/{directory}"):
                self.disk.remove(f"{DIRECTORY}/{directory}/{name}")
        self.start()

    def step(self) -> None:
        while self.state.step(self.replica):
            pass


class Cluster:
    def __init__(self) -> None:
        self.messages: deque[tuple[str, str, bytes]] = deque()
        self.cut: set[tuple[str, str]] = set()
        # Segments end at different entries on each node.
        self.nodes = {name: Node(self, name, SMALL + at * 8192) for at, name in enumerate("abc")}

    def start(self) -> Client:
        for node in self.nodes.values():
            node.start()
        assert self.wait(lambda: any(node.replica.storage for node in self.nodes.values()), 30)
        self.settle()
        return self.lead("a")

    def wait(self, done: Callable[[], object], seconds: float) -> bool:
        """Run the replicas. Time passes only while no message is on its way."""
        left = min(seconds, 60)
        while not done() and left > 0:
            if self.messages:
                sender, to, message = self.messages.popleft()
                if (sender, to) not in self.cut:
                    self.nodes[to].replica.receive(sender, message)
                    self.nodes[to].replica.sync()
                continue
            left -= 0.1
            for node in self.nodes.values():
                node.clock.advance(0.1)
                node.replica.tick()
                node.replica.sync()
                while node.replica.work():
                    pass
        return bool(done())

    def settle(self, seconds: int = 2) -> None:
        """Let time pass, with a round of each follower per second."""
        for _ in range(seconds):
            self.wait(lambda: False, 1)
            for node in self.nodes.values():
                node.step()

    def jump(self, seconds: float) -> None:
        for node in self.nodes.values():
            node.clock.jump(seconds)

    @property
    def leader(self) -> Node:
        return max((node for node in self.nodes.values() if node.replica.storage), key=lambda node: node.replica.term)

    def lead(self, name: str) -> Client:
        """Transfer leadership."""
        if self.leader.name != name:
            self.leader.replica.transfer(name)
        assert self.wait(lambda: self.nodes[name].replica.storage, 30)
        return self._client()

    def isolate(self, name: str) -> None:
        self.cut = {link for other in self.nodes for link in ((name, other), (other, name))}

    def fail_over(self, *, heal: bool = True) -> Client:
        """Cut the leader off until another node leads."""
        old = self.leader if not self.cut else self.nodes[next(one for one, other in self.cut if one == other)]
        self.isolate(old.name)
        assert self.wait(lambda: any(node.replica.storage for node in self.nodes.values() if node is not old), 30)
        if heal:
            self.cut = set()
        return self._client()

    def _client(self) -> Client:
        self.leader.step()
        store = self.leader.state.store
        assert store is not None
        client = Client(store)
        client.admin = BlockingEmbeddedDriver(store, lambda: None)
        return client

    def check_agreement(self) -> None:
        self.cut = set()
        self.settle(3)
        self._client().runner.flush()
        self.settle(1)
        assert len({(node.state.applied, node.state.engine.snapshot()) for node in self.nodes.values()}) == 1

    def close(self) -> None:
        for node in self.nodes.values():
            node.state.close()
            node.replica.close()
