"""Runs with a single fault in an otherwise healthy cluster, and a deadline for getting over it."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from tests.simulation.cluster.faults import Fault
from tests.simulation.cluster.log import LogNode, LogRun
from tests.simulation.cluster.network import between

REJOIN_TIMEOUTS = 2
"""Election timeouts in which a follower is back, with all that was committed meanwhile."""
FAILOVER_SECONDS = 3.0
FOLLOWER_FAULTS = ("is cut off", "cannot receive", "cannot send", "loses the leader", "is paused", "loses power")
LEADER_FAULTS = (
    "fails to sync", "fails to write", "has a full disk", "is cut off", "cannot receive", "cannot send", "is killed",
    "loses power",
)  # fmt: skip
SCENARIOS = [*product(["follower"], FOLLOWER_FAULTS), *product(["leader"], LEADER_FAULTS)]


class AvailabilityRun(LogRun):
    """A run of the replicated log. Consecutive seeds take the `SCENARIOS` in turn, with 3 and 5 nodes."""

    interval = 0.2

    def __init__(self, seed: int, faults: Sequence[Fault] | None = None) -> None:
        super().__init__(seed, [])
        self.role, self.fault = SCENARIOS[seed // 2 % len(SCENARIOS)]
        self.cluster.network.latency = 0.001
        for node in self.cluster.nodes.values():
            node.sync_seconds = 0.005

    def _inject_faults(self) -> None:
        cluster, preferred = self.cluster, self.cluster.settings.preferred
        cluster.wait_for(
            lambda: cluster.converged() and (not preferred or cluster.leaders()[0].name in preferred),
            "a preferred node to lead",
        )
        self.events.run_for(self.random.random())
        leader = cluster.wait_for_leader()
        follower = self.random.choice([node for node in cluster.members() if node is not leader])
        assert isinstance(leader, LogNode)
        assert isinstance(follower, LogNode)
        if self.role == "leader":
            self._fail_over(leader)
        else:
            self._rejoin(follower, leader)

    def _rejoin(self, follower: LogNode, leader: LogNode) -> None:
        cluster, term = self.cluster, leader.replica.term
        self._calling = self.random.random() < 0.5  # without load its log stays current, so it could win votes
        self.events.run_for(0.1)
        self._break(follower, leader)
        self.events.run_for(self.random.uniform(0.5, 4))
        self._repair(follower)
        since, missed = self.events.now, leader.replica.commit_index
        cluster.wait_for(
            lambda: follower.replica.leader is not None and follower.replica.commit_index >= missed,
            f"{follower.name} to rejoin",
            REJOIN_TIMEOUTS * cluster.settings.election_timeout,
        )
        self.slowest["a follower rejoins"] = self.events.now - since
        self.events.run_for(1)
        assert leader.replica.term == term, f"stable leader: {follower.name} caused an election"

    def _fail_over(self, leader: LogNode) -> None:
        cluster, core = self.cluster, leader.replica.core
        self._break(leader, leader)
        if self.fault == "has a full disk":
            cluster.wait_for(lambda: core.disk != "ok", "the preallocated space to run out", 60)
        seconds = self._demand("write", FAILOVER_SECONDS, other_than=leader)
        self.slowest[f"writable after the leader {self.fault}"] = seconds
        for _ in range(30):
            self.events.run_for(0.1)
            back = any(node.core and node.core.transferee == leader.name for node in cluster.leaders())
            assert not back, f"stable leader: leadership is handed back to {leader.name}, which {self.fault}"
        assert leader not in cluster.leaders(), f"stable leader: {leader.name} leads, although it {self.fault}"
        self._repair(leader)

    def _break(self, node: LogNode, leader: LogNode) -> None:
        cluster, name = self.cluster, node.name
        cluster.record(f"the {self.role} {name} {self.fault}")
        node.supervised = False
        match self.fault:
            case "is cut off":
                cluster.isolate(node)
            case "cannot receive":
                cluster.network.cut(product(cluster.nodes, [name]))
            case "cannot send":
                cluster.network.cut(product([name], cluster.nodes))
            case "loses the leader":
                cluster.network.cut(between([name], [leader.name]))
            case "is paused":
                node.pause()
            case "is killed" | "loses power":
                node.kill(power_loss=self.fault == "loses power")
            case "fails to sync" | "fails to write":
                node.disk_was_faulty = True
                node.disk.broken = self.fault.removeprefix("fails to ")
            case "has a full disk":
                node.fill_disk(True)

    def _repair(self, node: LogNode) -> None:
        self.cluster.record("the fault ends")
        self.cluster.network.heal()
        node.fill_disk(False)
        node.disk.broken = None
        node.resume()
        if node.core is None:
            node.kill(power_loss=True)
            node.start()
