"""One seeded run: clients under faults, then a cluster without faults that must make progress."""

from __future__ import annotations

import hashlib
import operator
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from openmessaging.ledger import catch_up
from openmessaging.ledger.raft import Settings
from openmessaging.storage import log, timer_index
from tests.simulation.cluster.client import Client
from tests.simulation.cluster.cluster import PATIENCE, Cluster
from tests.simulation.cluster.faults import Fault, Injector, plan
from tests.simulation.cluster.node import Node

MAX_EVENTS = 300_000


class Run[N: Node](ABC):
    """A run with three nodes for an even seed, and five for an odd one.

    Args:
        seed: chooses settings, calls and faults.
        faults: replaces the seed's faults.
    """

    node_class: Callable[[Cluster[N], str], N]
    seconds: float
    """How long faults go on."""
    interval = 0.1
    """The mean time between the calls of clients."""

    def __init__(self, seed: int, faults: Sequence[Fault] | None = None) -> None:
        cluster = self.cluster = Cluster(self.node_class, seed, size=5 if seed % 2 else 3)
        self.events, self.reached = cluster.events, cluster.reached
        self.faults = plan(cluster.random_for("faults"), self.seconds) if faults is None else list(faults)
        random = self.random = cluster.random_for("clients")
        cluster.settings = Settings(
            preferred=tuple(random.sample(cluster.founders, random.choice((0, 0, 1, 2)))),
            batch_bytes=random.choice((1, 2_000, 1 << 20)),
            inflight_batches=random.choice((1, 4, 64)),
        )
        cluster.network.latency = random.choice((0.0002, 0.002, 0.01))
        for node in cluster.nodes.values():
            node.sync_seconds = random.choice((0.0005, 0.005, 0.03))
        self.slowest: dict[str, float] = {}
        """Seconds that the cluster took to get over a fault."""
        self._calling = True
        self._client = Client(cluster)
        cluster.watchers.append(self._watch)

    def run(self) -> str:
        """Return a hash of all that happened. Raises AssertionError for a violation, and what the product raises."""
        cluster = self.cluster
        self.events.limit = MAX_EVENTS
        self.events.after(self.seconds + 4 * PATIENCE, _give_up)
        try:
            with _scaled_down():
                if self.random.random() < 0.25:
                    self._bring_store(self.random.choice(cluster.members()))
                self.events.after(cluster.settings.election_timeout, self._keep_calling)
                self._inject_faults()
                self._calling = False
                cluster.wait_for(cluster.converged, "all members to catch up")
                cluster.wait_for(self._client.connect, "the client to accept the leader")
                self._finish()
        except Exception:
            cluster.end_timeline()
            raise
        self.reached["events"] = self.events.scheduled
        return hashlib.sha256(repr((cluster.timeline, self.reached, self.events.now)).encode()).hexdigest()

    def _inject_faults(self) -> None:
        self.events.after(self.seconds, Injector(self.cluster, self.faults).heal)
        self.events.after(self.seconds, setattr, self, "_calling", False)  # even if a blocked caller delays us
        self.events.run_for(self.seconds)

    def _bring_store(self, node: N) -> None:
        node.bring_store()
        self.cluster.note(node, "brings a store")

    def _keep_calling(self) -> None:
        if self._calling:
            self.events.after(self.interval * self.random.choice((0.02, 0.2, 1, 2.8)), self._keep_calling)
            self._client.connect()
            self._call_leaders()

    def _watch(self, _: Node, what: str) -> None:
        """Call right after a change of leader, when a stale answer is most likely."""
        if what in ("is elected", "commits first", "serves"):
            self.events.after(0, self._call_leaders)

    def _call_leaders(self) -> None:
        leaders = self.cluster.leaders() if self._calling else []
        for node in leaders:
            self.reached["calls while two nodes lead"] += len(leaders) > 1
            self._call(node)

    @abstractmethod
    def _call(self, node: N) -> None:
        """Make a client's call to a node that believes that it leads."""

    @abstractmethod
    def _finish(self) -> None:
        """Demand that the healed cluster serves, and check what the clients saw."""


@contextmanager
def _scaled_down() -> Iterator[None]:
    """Let small snapshots take many pieces and few timers fill a file. Spare the thread that keeps signals away."""
    with (
        patch.object(catch_up, "PIECE_BYTES", 4 << 10),
        patch.multiple(timer_index, LIMIT=8, MERGE_ABOVE=2),
        patch.object(log, "run_uninterrupted", operator.call),
    ):
        yield


def _give_up() -> None:
    raise AssertionError("no progress: a call never returns")
