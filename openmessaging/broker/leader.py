"""The runner and the store of a cluster's leader, valid for one term.

A single node that loses staged entries has crashed. A leader loses them while it runs, and may not know yet that it was
replaced. So it lets less out before the commit: see `docs/design/failover.md`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from openmessaging.broker import books
from openmessaging.broker.applier import Applier
from openmessaging.broker.contents import Damaged
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, Retry, SkipLeases
from openmessaging.broker.runner import Release, Runner
from openmessaging.broker.store import Store
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSTimeOutException, error
from openmessaging.model.spi import Durability
from openmessaging.storage.interface import Storage
from openmessaging.system import Clock

HAND_OVER_MS = 1_000
"""For how long messages are put off that this leader cannot read and the next one can."""


class LeaderRunner(Runner):
    """A runner for which durable means committed.

    Args:
        storage: the replicated log of this term.
        applier: the state, up to date with that log.
        clock: the time source.
        read_index: blocks until a majority has confirmed that this node leads; raises otherwise.
    """

    replicated = True

    def __init__(self, storage: Storage, applier: Applier, clock: Clock, read_index: Callable[[], object]) -> None:
        super().__init__(storage, applier, clock, durable=True)
        self.durability = Durability.QUORUM
        self._read_index = read_index
        self._repaired: dict[int, int] = {}
        """The last staged entry when a partition's index was rebuilt, by partition id."""

    def confirm_leadership(self, refusal: OMSRuntimeException | None = None) -> None:
        """Wait until the state seen so far is committed, and a majority has confirmed that it is the newest."""
        if refusal is None or (refusal.code < Code.SERVER_ERROR and not isinstance(refusal, OMSTimeOutException)):
            self.flush()
            self._read_index()

    def stage_confirmation_locked(self) -> bool:
        """Stage an empty entry: its commit proves as much as `confirm_leadership`."""
        self.stage_locked(Entry(self.clock.now_ms()))
        return True

    def flush(self) -> None:
        """Return once everything staged so far is committed.

        Raises `Code.FLUSH_TO_DISK_TIMED_OUT` if leadership ends.
        """
        try:
            super().flush()
        except OMSRuntimeException as failure:
            # NOT_LEADER would say that nothing happened, but the caller's entry is staged.
            if failure.code == Code.SERVICE_NOT_AVAILABLE:
                raise _unknown_outcome() from failure
            raise

    def write_through(self, done: Release) -> bool:
        """Commit the staged leases and acks, since the next leader lacks what is only written here.

        The committer's thread does it, so that the fetches of all connections share a round trip.
        """
        return self.submit_soon(self._stage_flush_locked, done, inline=False)

    def depose(self) -> None:
        """Fail the waiting calls, whose entries the next leader may or may not have, and refuse later ones."""
        self._abort(
            error(
                Code.SERVICE_NOT_AVAILABLE,
                "this node no longer leads",
                next_step="Connect to the new leader",
                kind=ErrorKind.NOT_LEADER,
            ),
            _unknown_outcome(),
        )

    def drop_uncommitted_indexes(self) -> None:
        """Remove the indexes that were rebuilt from a state that was not committed.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        for partition_id, index in self._repaired.items():
            if index > self.engine.durable:
                self.indexes.drop(partition_id)

    def _retry_damaged(self, damaged: Damaged) -> None:
        if not self.contents.handing_over:
            super()._retry_damaged(damaged)
            return
        with self.lock:
            now_ms = self.clock.now_ms()
            held = [lease_id for lease_id in damaged if lease_id in self.engine.leases]
            self.stage_locked(Entry(now_ms, [Retry(each, None, now_ms + HAND_OVER_MS, counted=False) for each in held]))

    def _repair_index_locked(self, partition_id: int) -> None:
        self._repaired[partition_id] = self.storage.max_index()
        super()._repair_index_locked(partition_id)


class UpgradedFollowers:
    """Gives the leader's books to followers that are upgraded during its term, since their old release kept none.

    Args:
        runner: The leader's runner.
        nodes_without_books: Returns the followers that run such a release.
    """

    def __init__(self, runner: Runner, nodes_without_books: Callable[[], Sequence[str]]) -> None:
        self._runner = runner
        self._nodes_without_books = nodes_without_books
        self._outdated: set[str] = set()

    def check(self) -> None:
        """Log the books if a follower was upgraded since the last call. Raises as `Runner.change`."""
        outdated = set(self._nodes_without_books())
        if self._outdated - outdated:
            self._runner.change(_decide_share_books)
        self._outdated = outdated


def _decide_share_books(engine: Engine, now_ms: int) -> Entry:
    return Entry(now_ms, (SkipLeases(engine.next_lease_id, books.dump(engine)),))


class LeaderStore(Store):
    """The store that a leader serves. Its log and files belong to the `ReplicatedStore` that promoted it."""

    runner: LeaderRunner

    def close(self) -> None:
        """Refuse new calls and commit what is staged, if this node still leads. Safe to call twice."""
        if self.runner.shut():
            with suppress(OMSRuntimeException):  # nobody was told that those entries are committed
                self.flush()


def _unknown_outcome() -> OMSRuntimeException:
    text = "this node lost leadership; whether the call took effect is unknown"
    return error(Code.FLUSH_TO_DISK_TIMED_OUT, text, next_step="Repeat it on the new leader")
