"""The first level: the Raft core alone, on a log in a list. Syncs of the log and of the vote take time."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from openmessaging.ledger.raft import Append, Core, DiskState, Doubt, Membership, Message, Refused, Role, Vote
from tests.simulation.cluster.cluster import Cluster
from tests.simulation.cluster.register import EXISTING, Answer, Command, Register, RegisterNode, RegisterRun

ENTRY_BYTES = 500
"""What an entry counts for in a batch."""


class _Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    term: int
    command: Command | None = None
    membership: Membership | None = None


class _Snapshot(NamedTuple):
    term: int
    entries: list[_Entry]


_BATCH = msgspec.msgpack.Decoder(tuple[int, list[_Entry]])


class _ListLog:
    """A `raft.Log` that asserts its contract. The entries before `first` stand for the snapshot."""

    def __init__(self) -> None:
        self.entries: list[_Entry] = []
        self.first = 0
        self.durable = -1
        self.syncing = -1
        """The last index that the running sync covers."""
        self.full = self.failed = False
        self.refused = False
        """Whether an append has found the disk full."""

    def min_index(self) -> int:
        return self.first

    def max_index(self) -> int:
        return len(self.entries) - 1

    def durable_index(self) -> int:
        return self.durable

    def term_at(self, index: int) -> int:
        assert self.first - 1 <= index < len(self.entries), f"log bounds: the term of entry {index} is not known"
        return self.entries[index].term if index >= 0 else 0

    def membership_at(self, index: int) -> tuple[int, Membership] | None:
        for at in range(index, -1, -1):
            if membership := self.entries[at].membership:
                return at, membership
        return None

    def read_batch(self, first: int, last: int, max_bytes: int) -> tuple[int, bytes]:
        assert self.first <= first <= last < len(self.entries), f"log bounds: no entries {first} to {last}"
        last = min(last, first + max_bytes // ENTRY_BYTES)
        return last, msgspec.msgpack.encode((first, self.entries[first : last + 1]))

    def append_batch(self, payload: bytes, first: int) -> bool:
        start, entries = _BATCH.decode(payload)
        assert start <= first == len(self.entries), f"log bounds: entry {first} is not the next"
        return all(self.append(entry) for entry in entries[first - start :])

    def append_control(self, term: int, membership: Membership | None) -> bool:
        return self.append(_Entry(term, None, membership))

    def append(self, entry: _Entry) -> bool:
        if self.failed or (self.full and entry.command):
            self.refused = self.full
            return False
        self.entries.append(entry)
        return True

    def truncate_after(self, index: int) -> bool:
        del self.entries[index + 1 :]
        self.durable, self.syncing = min(self.durable, index), min(self.syncing, index)
        return True

    def prefers_snapshot(self, next_index: int) -> bool:
        return self.first > 0 and len(self.entries) - next_index > 20


class CoreNode(RegisterNode):
    """A node that is the simplest possible owner of a `Core`."""

    _vote: Vote | None

    def __init__(self, cluster: Cluster[Any], name: str) -> None:
        super().__init__(cluster, name)
        self._erase()
        self._unsaved: deque[Vote] = deque()
        self._kill_in = self._fail_in = 0
        self._power_loss = False

    def _open(self) -> None:
        log, cluster, now = self._log, self.cluster, self.clock.monotonic()
        log.durable = log.max_index()
        founders = Membership(cluster.founders)
        self.core = self._core = Core(self.name, founders, log, self._vote, self.random, now, cluster.settings)
        self.register, self.applied = Register(), -1
        self._writes: deque[tuple[int, int, Answer]] = deque()
        self._reads: deque[tuple[int, int, Answer]] = deque()
        self._sync_runs = False
        self._tick_at = inf

    def _receive(self, sender: str, message: Message | _Snapshot) -> None:
        if isinstance(message, _Snapshot):
            self._install(sender, message)
        else:
            self._core.receive(sender, message, self.clock.monotonic())

    def _disconnected(self, peer: str) -> None:
        self._core.disconnected(peer, self.clock.monotonic())

    def _report_arrival(self, sender: str, size: int) -> None:
        self._core.arriving = size

    def _report_disk_wait(self, seconds: float) -> None:
        self._core.set_disk_wait(seconds)

    def cluster_id(self) -> str:
        """The same for all: ids are the replica's."""
        return "1"

    def _tick(self, deadline: float) -> None:
        if deadline == self._tick_at:
            self._tick_at = inf
            self._core.tick(self.clock.monotonic())

    def _finish_step(self) -> None:
        core, log, invariants = self._core, self._log, self.cluster.invariants
        state = DiskState.FAILED if log.failed else DiskState.FULL if log.refused else DiskState.OK
        if state is not core.disk:
            core.set_disk(state, self.clock.monotonic())
        invariants.check(self, core)
        assert not core.contradicted, f"leader completeness: {core.leader} contradicts what {self.name} has committed"
        duties = core.duties()
        if duties.vote is not None:
            self._unsaved.append(duties.vote)
            self.after(self.random.random() * self.sync_seconds, self._save_vote)
        for receiver, message in duties.messages:
            invariants.sent(self, receiver, message)
            if isinstance(message, Append):
                self._send(receiver, message, 1, 3 * ENTRY_BYTES * (message.last_index - message.prev_index))
            else:
                self._send(receiver, message)
        for peer in duties.snapshots:
            self._send(peer, _Snapshot(core.term, log.entries[: core.commit_index + 1]))
            self.after(self.random.random() * 0.3, self._snapshot_ended, peer, core.term)
        if log.durable < log.max_index() and not self._sync_runs:
            self._sync_runs, log.syncing = True, log.max_index()
            self.after(self.random.random() * self.sync_seconds, self._sync)
        if (deadline := core.next_deadline()) < self._tick_at:
            self._tick_at = deadline
            self.after(max(0, deadline - self.clock.monotonic()) + 1e-6, self._tick, deadline)
        self._apply()

    def entry(self, index: int) -> object:
        """The entry itself."""
        return self._log.entries[index]

    # The register

    def write(self, command: Command, answer: Answer) -> None:
        """Append a command, and answer when it is committed."""
        core = self._core
        if core.writable and self._log.append(_Entry(core.term, command)):
            self._writes.append((core.term, self._log.max_index(), answer))
            core.appended(self.clock.monotonic())
        else:
            answer(None)

    def read(self, answer: Answer) -> None:
        """Read by the read index."""
        try:
            self._reads.append((self._core.term, self._core.read_index(self.clock.monotonic()), answer))
        except Refused:
            answer(None)

    def _apply(self) -> None:
        core, register = self._core, self.register
        while self.applied < core.commit_index:
            self.applied += 1
            if command := self._log.entries[self.applied].command:
                register.apply(self.applied, command)
        if core.role is not Role.LEADER:
            return
        while self._writes and (self._writes[0][0] != core.term or self._writes[0][1] <= core.commit_index):
            term, index, answer = self._writes.popleft()
            if term == core.term:
                answer(register.found[index])
        while self._reads and (self._reads[0][0] != core.term or self._reads[0][1] <= core.confirmed_read):
            term, _, answer = self._reads.popleft()
            answer(register.values[-1] if term == core.term else None)

    # The disk

    def _save_vote(self) -> None:
        if self._disk_works():
            vote = self._vote = self._unsaved.popleft()
            self.lacks_state &= vote.recovering
            self._core.vote_saved(vote, self.clock.monotonic())

    def _sync(self) -> None:
        if self._disk_works():
            self._sync_runs = False
            self._log.durable = max(self._log.durable, self._log.syncing)
            self._core.synced(self.clock.monotonic())

    def _disk_works(self) -> bool:
        self._kill_in -= 1
        self._fail_in -= 1
        if self._kill_in == 0:
            self.cluster.note(self, "stops inside a write")
            self.kill(power_loss=self._power_loss)
        elif self._fail_in == 0:
            self.cluster.note(self, "fails")
            self._log.failed = True
        return self.up and not self._log.failed

    def _crash(self, power_loss: bool) -> None:
        log = self._log
        log.truncate_after(self.random.randint(log.durable, log.max_index()))
        if self._unsaved and self.random.random() < 0.5:
            self._vote = self._unsaved[0]
        self._unsaved.clear()
        log.failed, self._fail_in = False, -1

    def _erase(self) -> None:
        self._log = _ListLog()
        self._vote = None

    def _cut_log(self) -> None:
        self._log.truncate_after(self.random.randint(self._log.first - 1, self._log.max_index()))
        self._doubt(Doubt.SHORTER)

    def copy(self) -> tuple[list[_Entry], int, Vote | None]:
        """The synced entries, the first that was not dropped, and the vote."""
        return self._log.entries[: self._log.durable + 1], self._log.first, self._vote

    def _replace_files(self, files: tuple[list[_Entry], int, Vote | None], as_volume: bool) -> None:
        self._log = _ListLog()
        self._log.entries, self._log.first, self._vote = files
        self._log.durable = self._log.max_index()
        if not as_volume and self._vote is not None and not self._vote.recovering:
            self._doubt(Doubt.COPIED)

    def _doubt(self, doubt: Doubt) -> None:
        """Tell the core what a replica finds out from its watermark."""
        self._vote = replace(self._vote or Vote(), recovering=True, doubt=doubt)

    def bring_store(self) -> None:
        """Begin with entries of term 0."""
        self._log.entries = [_Entry(0, command) for command in EXISTING]

    def kill_in_write(self, calls: int, *, power_loss: bool) -> None:
        """Arrange to be killed during a sync of the log or the vote."""
        self._kill_in, self._power_loss = calls, power_loss

    def fail_disk(self, calls: int, *, sync: bool) -> None:
        """Make a sync of the log or the vote fail."""
        self._fail_in = calls

    def fill_disk(self, full: bool) -> None:
        """Refuse all but control entries, or stop doing so."""
        self._log.full, self._log.refused = full, False

    # The operator

    def transfer(self, successor: str | None) -> None:
        """Hand leadership over."""
        with suppress(Refused):
            self._core.transfer(successor, self.clock.monotonic())

    def add(self, member: str) -> None:
        """Add a learner."""
        if member not in self._core.membership.nodes:
            with suppress(Refused):
                self._core.change_membership(self._core.membership.with_learner(member), self.clock.monotonic())

    def remove(self, member: str) -> None:
        """Remove a member."""
        with suppress(Refused):
            self._core.change_membership(self._core.membership.without(member), self.clock.monotonic())

    def snapshot(self) -> None:
        """Drop all entries that are committed and synced."""
        self._log.first = min(self._core.commit_index, self._log.durable) + 1

    def _snapshot_ended(self, peer: str, term: int) -> None:
        if term == self._core.term:
            self._core.snapshot_ended(peer, self.clock.monotonic())

    def _install(self, sender: str, snapshot: _Snapshot) -> None:
        log, last, now = self._log, len(snapshot.entries) - 1, self.clock.monotonic()
        self.cluster.note(self, "has received a snapshot")
        if log.failed or log.full:
            return
        if self._core.accepts_snapshot(sender, snapshot.term, last, snapshot.entries[last].term, now):
            log.entries, log.first, log.durable, log.syncing = list(snapshot.entries), last + 1, last, last
            self._core.snapshot_installed(last, now)
            self.cluster.note(self, "installs a snapshot", f"up to index {last}")


class CoreRun(RegisterRun):
    """A run of the core."""

    node_class = CoreNode
    seconds = 7.0
