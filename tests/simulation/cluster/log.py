"""The second level: the replicated log with its files, snapshots and their transfer, serving a register."""

from __future__ import annotations

import msgspec

from openmessaging.ledger.leader_storage import LeaderStorage
from openmessaging.ledger.state_machine import Applier
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.storage.interface import StoredEntry
from openmessaging.storage.log import Log
from tests.simulation.broker import ROOT
from tests.simulation.cluster.register import EXISTING, Answer, Command, Register, RegisterNode, RegisterRun
from tests.simulation.cluster.replica_node import SEGMENT_BYTES, ReplicaNode

_PADDING_BYTES = (0, 0, 600, 2_000, 7_000)


class _Machine:
    """The register as a ledger's `StateMachine`."""

    def __init__(self, register: Register) -> None:
        self._register = register

    def apply(self, entry: StoredEntry) -> None:
        self._register.apply(entry.index, Command(*msgspec.json.decode(entry.body)))

    def snapshot(self) -> bytes:
        return msgspec.json.encode(self._register.values)

    def restore(self, state: bytes) -> None:
        self._register.values = msgspec.json.decode(state)


class LogNode(ReplicaNode, RegisterNode):
    """A node whose callers block in `LeaderStorage.flush` and `Replica.read_index`, as those of a `Ledger` do."""

    def _open_state_machine(self) -> None:
        self.register, self.applied = Register(), -1
        self._applier = Applier(self.replica, _Machine(self.register), self.random.choice((3, 10, 1_000)))

    def _apply(self) -> None:
        replica = self.replica
        try:
            while self.up and replica.failure is None and self._applier.step():
                pass
        except OMSRuntimeException as failure:
            replica.fail(failure)
        self.applied = self._applier.applied

    def write(self, command: Command, answer: Answer, padding: int = 0) -> None:
        """Append a command, and answer when it is committed."""
        storage = self.replica.storage
        try:
            if storage is None:
                raise self.replica.not_leader()
            index = storage.append([self._encode(command), b" " * padding]).index
        except OMSRuntimeException:
            answer(None)
        else:  # another step, so that anything can happen in between
            self.after(self.random.random() * self.sync_seconds, self._flush, storage, index, answer)

    def _flush(self, storage: LeaderStorage, index: int, answer: Answer) -> None:
        process = self.process
        try:
            storage.flush()
        except OMSRuntimeException:
            return
        if process == self.process:
            self._finish_step()
            self.cluster.invariants.confirmed(self, storage.term, index)
            self._apply()
            if index in self.register.found:  # otherwise it came with a snapshot
                answer(self.register.found[index])

    def read(self, answer: Answer) -> None:
        """Read by the read index."""
        process = self.process
        try:
            index = self.replica.read_index()
        except OMSRuntimeException:
            answer(None)
        else:
            if process == self.process:
                self._read_at(index, answer)

    def _read_at(self, index: int, answer: Answer) -> None:
        self._apply()
        if self.applied >= index:
            answer(self.register.values[-1])
        elif self.up:
            self.after(0.05, self._read_at, index, answer)

    def snapshot(self) -> None:
        """Save the register now, and drop the log as far as the replica allows."""
        if self.core is not None and self._applier.applied >= 0:
            self._applier._save()

    def bring_store(self) -> None:
        """Write a log without a cluster."""
        log = Log.open(self.disk, ROOT, segment_bytes=SEGMENT_BYTES, zero_fill=True, salt=1)
        for command in EXISTING:
            log.append([self._encode(command)])
        log.close()

    def _encode(self, command: Command) -> bytes:
        return msgspec.json.encode(command) + b" " * self.random.choice(_PADDING_BYTES)


class LogRun(RegisterRun):
    """A run of the replicated log."""

    node_class = LogNode
    seconds = 5.0
    interval = 0.12
