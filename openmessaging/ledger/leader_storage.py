"""The replicated log as a `Storage`, for the leader of one term.

With it, the broker runs on a cluster as it does on a single disk. Only `flush` differs: it returns when a majority of
the nodes has synced the entries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.storage.interface import AppendHook, AppendResult, StoredEntry

if TYPE_CHECKING:
    from openmessaging.ledger.replica import Replica


class LeaderStorage:
    """A `Storage` in which durable means committed by a majority. It cannot be used again once its term is over.

    Reads go to the local log and include staged entries, as in every `Storage`. They raise OMSTimeOutException once a
    later term has begun, because its leader may have replaced those entries. Membership entries take indexes too.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.term = replica.term
        self.active = True
        """False once the node has stopped leading."""
        self.commit_index = replica.commit_index
        """The replica's commit index. It stops with the term, after which indexes may hold another leader's entries."""
        self.awaited: dict[int, int] = {}
        """The index whose commit a thread is waiting for, by thread id."""
        self._appended = self.commit_index
        self._closed = False
        self.on_backlog: Callable[[], None] = lambda: None
        """Never called: every flush syncs, and the replica preallocates segments."""

        # The rest of `Storage` is delegated to the local log and the replica.
        log = self.log = replica.log
        self.get = partial(self._in_term, log.get)
        self.read = partial(self._in_term, log.read)
        self.slice = partial(self._in_term, log.slice)
        self.raw = partial(self._in_term, log.raw)
        self.min_index = log.min_index
        self.min_position = log.min_position
        self.max_position = log.max_position
        self.segments = log.segments
        self.prepare = replica.prepare
        self.drop_before = replica.drop_before

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Stage an entry. See `Storage.append`.

        Raises:
            OMSRuntimeException: This node has lost the leadership, or is handing it over (`ErrorKind.NOT_LEADER`).
        """
        replica = self._replica
        with replica.lock:
            if not (self.active and replica.core.writable):
                raise replica.not_leader()

            if self._closed:
                raise error(
                    Code.STORAGE_SERVICE_ERROR, f"the log in {replica.directory} is closed", kind=ErrorKind.CLOSED
                )

            try:
                result = self.log.append(parts, reserved=reserved, hook=hook)
            except OMSRuntimeException as failure:
                # A log that only keeps its headroom still votes, follows and commits as usual.
                keeps_headroom = failure.kind == ErrorKind.DISK_FULL and self.log.headroom > 0 and self.log.can_grow()
                if (keeps_headroom or replica.raft_log.note_full(failure)) and replica.give_way():
                    raise replica.not_leader() from failure  # so that the caller repeats it where there is room
                raise

            self._appended = result.index
            return result

    def flush(self, *, sync: bool = True) -> int:  # noqa: ARG002 - an entry is never committed without a sync
        """Send the staged entries to the followers, sync them meanwhile, and wait for the commit.

        Returns:
            The index of the last entry.

        Raises:
            OMSTimeOutException: The node stopped leading first, as it does when no majority answers.
        """
        replica = self._replica
        with replica.lock:
            last = self.max_index()
            if self.active:
                replica.replicate()

        if self.commit_index < last and self.active:
            replica.sync(force=True)
            thread = get_ident()
            self.awaited[thread] = last
            try:
                replica.wait(lambda: self.commit_index >= last or not self.active, inf)
            finally:
                self.awaited.pop(thread, None)  # the simulator nests the waits of all threads in one

        if self.commit_index < last:
            cause = f" ({replica.failure.reason})" if replica.failure else ""
            reason = f"node {replica.node} stopped leading before entry {last} was committed{cause}"
            step = "The next leader may or may not have it; check there, or send it again"
            raise error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step=step, field="leader")

        return last

    def entries(self, from_index: int, to_index: int | None = None, *, control: bool = False) -> Iterator[StoredEntry]:
        """Iterate over a range of entries. See `Storage.entries`."""
        entries = self.log.entries(from_index, to_index, control=control)
        while (entry := self._in_term(lambda: next(entries, None))) is not None:
            yield entry

    def _in_term[T](self, read: Callable[..., T], *arguments: object) -> T:
        """Call a read function, and raise if the term is over.

        The term changes before the log is truncated, so checking it after the read needs no lock.
        """
        try:
            return read(*arguments)
        except OMSRuntimeException as failure:
            if failure.kind == ErrorKind.DAMAGED:
                self._replica.note_damage(self.term, failure)
            raise
        finally:
            if self._replica.core.term != self.term:
                reason = f"node {self._replica.node} stopped leading, and may have lost its uncommitted entries"
                raise error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step="Ask the new leader", field="leader")

    def max_index(self) -> int:
        """Return the index of the last appended entry.

        It does not fall when a later leader truncates the log. Otherwise, it would look as if everything had been
        committed.
        """
        return max(self._appended, self.commit_index)

    def durable_index(self) -> int:
        """Return the last index that this node and a majority have synced."""
        return self.commit_index

    def write_back(self) -> None:
        """Do nothing, because nothing is written without a sync."""

    def close(self) -> None:
        """Commit the staged entries, and refuse further ones. The log stays open, since the replica owns it."""
        if not self._closed:
            self._closed = True
            if self.active:
                self.flush()
