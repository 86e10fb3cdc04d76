"""Nodes on a simulated network, and the timeline of what they do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from string import ascii_lowercase

from openmessaging.ledger.raft import Role, Settings
from openmessaging.ledger.raft.core import DEFAULTS
from tests.simulation.cluster.events import Events
from tests.simulation.cluster.invariants import Invariants
from tests.simulation.cluster.network import Network, between
from tests.simulation.cluster.node import Node

SPARE_NODES = 2
PATIENCE = 30.0
"""Seconds after which a cluster without faults counts as stuck."""


class Cluster[N: Node]:
    """A cluster of the nodes a, b, c …, and two more that are down and no members. Time passes only in `events`.

    Args:
        make_node: `CoreNode`, `LogNode`, `BrokerNode` or a subclass.
        seed: the same seed and calls give the same run.
        size: the number of founding members.
        settings: those of every node's core.
    """

    def __init__(
        self, make_node: Callable[[Cluster[N], str], N], seed: int = 0, size: int = 3, settings: Settings = DEFAULTS
    ) -> None:
        self.seed = seed
        self.settings = settings
        self.founders = tuple(ascii_lowercase[:size])
        self.timeline: list[str] = []
        self._timeline_ended = False
        self.reached: Counter[str] = Counter()
        """How often each thing of interest happened."""
        self.watchers: list[Callable[[Node, str], None]] = []
        """Are told each `note`, in the middle of a step: they should only schedule events."""
        self.events = Events()
        self.network = Network(self.events, self.random_for("network"), self.reached)
        self.invariants = Invariants(self.note, self.reached)
        self.nodes = {name: make_node(self, name) for name in ascii_lowercase[: size + SPARE_NODES]}
        for name in self.founders:
            self.events.after(0, self.nodes[name].start)

    def random_for(self, purpose: str) -> Random:
        """A separate stream of randomness, so that leaving out one fault changes little else."""
        return Random(f"{self.seed} {purpose}")

    def note(self, node: Node, what: str, detail: str = "") -> None:
        """Count what a node did, put it on the timeline, and tell the watchers."""
        self.reached[f"a node {what}"] += 1
        self.record(f"    {node.name} {what} {detail}".rstrip())
        for watcher in self.watchers:
            watcher(node, what)

    def record(self, line: str) -> None:
        """Add a line to the timeline."""
        if not self._timeline_ended:
            self.timeline.append(f"{self.events.now:8.3f}  {line}")

    def end_timeline(self) -> None:
        """End the timeline at a failure, with the state of each node."""
        for node in self.nodes.values():
            if node.up:
                self.record(str(node))
        self._timeline_ended = True

    def leaders(self) -> list[N]:
        """The nodes that believe that they lead, the latest term first."""
        terms = {node.core.term: node for node in self.nodes.values() if node.core and node.core.role is Role.LEADER}
        return [terms[term] for term in sorted(terms, reverse=True)]

    def members(self) -> list[N]:
        """The nodes of the last committed membership."""
        membership = self.invariants.membership
        return [self.nodes[name] for name in (membership.nodes if membership else self.founders)]

    def isolate(self, node: Node) -> None:
        """Cut all links of a node, until `network.heal`."""
        self.network.cut(between([node.name], list(self.nodes)))

    def wait_for(self, condition: Callable[[], object], what: str, seconds: float = PATIENCE) -> None:
        """Let time pass until a condition holds. Raises AssertionError if it takes too long."""
        assert self.events.run_until(condition, seconds), f"no progress: waited {seconds:g} s for {what}"

    def wait_for_leader(self, *, other_than: Node | None = None) -> N:
        """Let time pass until a leader has committed an entry of its term, and return it."""

        def established() -> list[N]:
            return [node for node in self.leaders() if node is not other_than and node.core and node.core.established]

        self.wait_for(established, "a leader")
        return established()[0]

    def converged(self) -> bool:
        """Whether every member is a voter that follows one leader, and has synced and committed its whole log."""
        leaders = self.leaders()
        leader = leaders[0].core if leaders else None
        if leader is None or not leader.writable or leader.membership.learners:
            return False
        last = leader.log.max_index()
        return all(
            (core := node.core) is not None
            and (core.term, core.leader, core.recovering) == (leader.term, leader.node, False)
            and core.commit_index == core.log.durable_index() == last
            for node in self.members()
        )
