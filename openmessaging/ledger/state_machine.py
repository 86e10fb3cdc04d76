"""An application's state machine on a replica: applying entries, saving snapshots, and loading them."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from math import inf
from typing import Any, Protocol

from openmessaging.ledger.membership_file import REFILL
from openmessaging.ledger.replica import Replica
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.storage.interface import StoredEntry
from openmessaging.storage.log import Log
from openmessaging.storage.snapshot import SnapshotStore

_STEP_ENTRIES = 1000
_SCAN_BYTES = 32 << 20
"""Log between the snapshots of a ledger without a state machine."""
_HAS_STATE = b"\x01"
"""Ends a state machine's snapshot. Without a machine snapshots are empty, and only shorten the scan after a crash."""

_log = logging.getLogger("openmessaging.ledger")


class StateMachine(Protocol):
    """The state that every node derives from the log. Pass an object with these methods to `Ledger` as `machine`.

    One thread makes all calls. An exception in any of the methods stops the node.
    """

    def apply(self, entry: StoredEntry, /) -> Any:
        """Apply the next committed entry, whose bytes are in `entry.body`.

        This must be deterministic, so that every node arrives at the same state. `Ledger.execute` returns the result to
        its caller.
        """

    def snapshot(self) -> bytes:
        """Return the whole state as bytes, as it is after the last applied entry."""

    def restore(self, state: bytes, /) -> None:
        """Replace the whole state with the bytes from a `snapshot`, which another node may have made."""


class Applier:
    """Keeps a state machine, or none, up with a replica.

    Raises `Code.STORAGE_SERVICE_ERROR`, and what the machine does.
    """

    def __init__(self, replica: Replica, machine: StateMachine | None, snapshot_every: int) -> None:
        self._replica = replica
        self._machine = machine
        self._snapshot_every = snapshot_every
        self._snapshots = SnapshotStore(replica.disk, os.path.join(replica.directory, "snapshots"))
        self.results: dict[tuple[int, int], list[Any]] = {}
        """Lists that get the result of `apply`, by the entry's term and index."""
        self.applied = self._saved = -1
        self._saved_position = 0
        self._damaged_log: Log | None = None
        self._load()

    def _load(self) -> None:
        self._replica.core.applied = -inf
        index, state = self._snapshots.newest() or (-1, b"")
        if self._machine is not None:
            if state:
                self._machine.restore(state[: -len(_HAS_STATE)])
            else:
                index = self.applied
            if index + 1 < self._replica.log.min_index():
                reason = (
                    f"{self._replica.directory} has neither entry {index + 1} nor an intact snapshot that covers it"
                )
                raise error(Code.STORAGE_SERVICE_ERROR, reason, next_step=REFILL)
        elif state:
            reason = f"the log in {self._replica.directory} has a state machine's snapshot"
            raise bad_argument(reason, next_step="Pass the same kind of `machine` on every node and at every start")
        self.applied = self._saved = self._replica.core.applied = index

    def step(self) -> bool:
        """Install, apply or save what is due; returns whether there may be more."""
        replica = self._replica
        if replica.snapshot_ready:
            log = replica.log
            replica.install()
            if replica.log is not log:
                self._load()
        elif self.applied > self._saved and self._snapshot_is_due():
            self._save()
        last = replica.commit_index
        if last <= self.applied or replica.log is self._damaged_log:
            return False
        if self._machine is not None:
            last = min(last, self.applied + _STEP_ENTRIES)
            done = self.applied
            for entry in self._readable_up_to(last):
                result, done = self._machine.apply(entry), entry.index
                if (wanted := self.results.get((entry.term, entry.index))) is not None:
                    wanted.append(result)
            if replica.log is self._damaged_log:
                last = done
        self.applied = replica.core.applied = last
        return self._machine is not None

    def _readable_up_to(self, last: int) -> Iterator[StoredEntry]:
        """The next entries. They end at a damaged one, which the leader's files will bring."""
        replica = self._replica
        try:
            yield from replica.log.entries(self.applied + 1, last)
        except OMSRuntimeException as failure:
            if not replica.ask_for_refill(failure):
                raise
            self._damaged_log = replica.log

    def _snapshot_is_due(self) -> bool:
        if self._machine is not None:
            return self.applied - self._saved >= self._snapshot_every
        log = self._replica.log
        return log.max_position() - self._saved_position >= _SCAN_BYTES or self._saved + 1 < log.min_index()

    def _save(self) -> None:
        state = b"" if self._machine is None else self._machine.snapshot() + _HAS_STATE
        self._saved, self._saved_position = self.applied, self._replica.log.max_position()
        try:
            self._snapshots.save(self.applied, state)
            if self._machine is not None:
                self._replica.drop_before(self._snapshots.covered_index() + 1)
        except OMSRuntimeException as failure:  # the log still has everything
            _log.warning("node %s: %s", self._replica.node, failure)
