"""Runs with a single fault in an otherwise healthy cluster, and a deadline for getting over it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import product

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.cache import BlockCache
from openmessaging.storage.segment.format import ENTRY_HEADER_BYTES, SEGMENT_HEADER_BYTES
from tests.simulation.cluster.faults import Fault
from tests.simulation.cluster.log import LogNode, LogRun
from tests.simulation.cluster.network import between
from tests.simulation.cluster.register import Command

REJOIN_TIMEOUTS = 2
"""Election timeouts in which a follower is back, with all that was committed meanwhile."""
FAILOVER_SECONDS = 3.0
FOLLOWER_FAULTS = ("is cut off", "cannot receive", "cannot send", "loses the leader", "is paused", "loses power")
LEADER_FAULTS = (
    "fails to sync", "fails to write", "has a full disk", "is cut off", "cannot receive", "cannot send", "is killed",
    "loses power", "hangs in a read", "finds damage", "loses large packets", "loses large packets and a follower",
)  # fmt: skip
CLUSTER_FAULTS = (
    "has slow links", "has slow followers", "has a follower rolled back", "has no majority that counts",
    "has a majority rolled back",
)  # fmt: skip
SCENARIOS = [
    *product(["follower"], FOLLOWER_FAULTS),
    *product(["leader"], LEADER_FAULTS),
    *product(["cluster"], CLUSTER_FAULTS),
]
PATIENT_SECONDS = 3.0
"""For which a leader waits for entries to arrive."""
LARGE = Command(0, expected=-9)
"""It changes nothing."""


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
        elif self.role == "follower":
            self._rejoin(follower, leader)
        elif self.fault == "has a follower rolled back":
            self._roll_back(follower)
        elif self.fault == "has a majority rolled back":
            self._roll_back_all_but(follower)
        elif self.fault == "has no majority that counts":
            self._lose_majority(follower, leader)
        else:
            self._slow_down(leader)

    def _write_large(self, leader: LogNode) -> None:
        leader.call(leader.write, LARGE, id, 8_000)

    def _slow_down(self, leader: LogNode) -> None:
        """Commits take longer than the leader waits for entries to arrive, and another leader would be no faster."""
        cluster, term = self.cluster, leader.replica.term
        followers = [node for node in cluster.members() if node is not leader]
        cluster.record(f"the cluster {self.fault}")
        if self.fault == "has slow links":
            self._calling = False
            self.events.run_for(0.1)
            cluster.network.bytes_per_second = 1_000
            self._write_large(leader)
        for node in followers if self.fault == "has slow followers" else ():
            node.sync_seconds = 8
        self.events.after(10, self._speed_up)
        self.events.run_for(19)
        assert cluster.leaders() == [leader], f"stable leader: it stepped down, since the cluster {self.fault}"
        assert leader.replica.term == term, f"stable leader: there was an election, since the cluster {self.fault}"

    def _speed_up(self) -> None:
        self._calling, self.cluster.network.bytes_per_second = False, None
        for node in self.cluster.nodes.values():
            node.sync_seconds = 0.005

    def _roll_back(self, follower: LogNode) -> None:
        """Only the leader can tell that a volume was set back to a snapshot."""
        files = follower.copy()
        self._demand("write", FAILOVER_SECONDS)
        self.cluster.wait_for(self.cluster.converged, "the follower to acknowledge a write")
        follower.put_back(files, as_volume=True)
        follower.start()
        noticed = self.events.run_until(lambda: follower.replica.core.recovering, 2)
        assert noticed, f"old copy: {follower.name} went on voting after it had lost what it acknowledged"

    def _roll_back_all_but(self, keeper: LogNode) -> None:
        """The others forget a commit unnoticed and elect a leader. The last copy of it must not be overwritten."""
        cluster, self._calling = self.cluster, False
        self.events.run_for(1)
        copies = {node: node.copy() for node in cluster.members() if node is not keeper}
        kept = len(cluster.invariants.committed)
        self._write_large(cluster.wait_for_leader())
        self.events.run_for(1)
        last = keeper.replica.commit_index
        assert last >= kept, "no progress: the write is not committed"
        entry = keeper.entry(last)
        keeper.kill()
        for node, files in copies.items():
            node.put_back(files, as_volume=True)
        cluster.invariants.lost(keeper, kept)
        self.events.run_for(0.1)  # a heartbeat that is still on its way would tell them
        for node in copies:
            node.start()
        cluster.wait_for_leader()
        keeper.supervised, keeper.disk_was_faulty = False, True
        keeper.start()
        self.events.run_for(FAILOVER_SECONDS)
        objects = "without entries that were committed" in str(keeper.replica.failure)
        assert objects, f"last copy: {keeper.name} goes on with a leader that lacks committed entries"
        assert keeper.entry(last) == entry, f"last copy: {keeper.name} has replaced a committed entry"
        keeper.wipe()
        keeper.start()

    def _lose_majority(self, follower: LogNode, leader: LogNode) -> None:
        cluster = self.cluster
        others = [node for node in cluster.members() if node not in (follower, leader)]
        down = others[: len(cluster.founders) // 2]
        for node in down:
            node.kill()
        follower.wipe()
        follower.start()
        self.events.after(FAILOVER_SECONDS, self._expect_no_leader)
        self.events.run_for(FAILOVER_SECONDS + 0.1)
        for node in down:
            node.start()

    def _expect_no_leader(self) -> None:
        assert not self.cluster.leaders(), "honest leader: it stays, although it cannot commit"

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
        limit = FAILOVER_SECONDS + (PATIENT_SECONDS if "large packets" in self.fault else 0)
        seconds = self._demand("write", limit, other_than=leader)
        self.slowest[f"writable after the leader {self.fault}"] = seconds
        for _ in range(30):
            self.events.run_for(0.1)
            back = any(node.core and node.core.transferee == leader.name for node in cluster.leaders())
            assert not back, f"stable leader: leadership is handed back to {leader.name}, which {self.fault}"
        assert leader not in cluster.leaders(), f"stable leader: {leader.name} leads, although it {self.fault}"
        assert self.fault != "finds damage" or core.disk == "ok", f"no progress: {leader.name} is not refilled"
        self._repair(leader)
        for node in cluster.members():
            node.start()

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
            case "hangs in a read":
                node.hang_reads(True)
            case "finds damage":
                node.step(_read_damaged, node)
            case "loses large packets" | "loses large packets and a follower":
                followers = [each for each in cluster.members() if each is not node]
                for each in followers[: len(followers) // 2] if "follower" in self.fault else ():
                    each.kill()
                cluster.network.small_packets_only[name] += 1
                self._write_large(node)

    def _repair(self, node: LogNode) -> None:
        self.cluster.record("the fault ends")
        self.cluster.network.heal()
        node.fill_disk(False)
        node.disk.broken = None
        node.resume()
        node.hang_reads(False)
        self.cluster.network.small_packets_only.clear()
        if node.core is None:
            node.kill(power_loss=True)
            node.start()


def _read_damaged(leader: LogNode) -> None:
    """Flip a bit in the last entry that the leader has applied, and read it."""
    log, storage = leader.replica.log, leader.replica.storage
    assert storage is not None
    leader._apply()
    index = leader.applied
    segment = max((each for each in log.segments() if each.base_index <= index), key=lambda each: each.base_index)
    at = log.position_of(index) - segment.base_position + SEGMENT_HEADER_BYTES + ENTRY_HEADER_BYTES
    leader.disk.flip_bit(segment.path, at, 0)
    log._recent, log._newest, log._blocks = (0, 0, b""), (0, 0, b""), BlockCache()
    with suppress(OMSRuntimeException):
        storage.get(index)
