"""The replicated log as a `Storage`, for the leader of one term."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING, TypeVar

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.storage.interface import AppendHook, AppendResult, StoredEntry

if TYPE_CHECKING:
    from openmessaging.ledger.replica import Replica

T = TypeVar("T")


class LeaderStorage:
    """A `Storage` in which durable means committed. Once its term is over, it stays failed.

    Reads go to the local log and include staged entries, as in every `Storage`. They raise 1504 once a later
    term has begun, whose leader may have replaced those entries. Membership entries take indexes too.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.term = replica.term
        self.active = True
        """False once the node has stopped leading."""
        self.commit_index = replica.commit_index
        """The replica's, as long as the term lasts. Later, the same indexes may hold another leader's entries."""
        self.awaited: dict[int, int] = {}
        """The index for whose commit each thread waits."""
        self._appended = self.commit_index
        self._closed = False
        self.on_backlog: Callable[[], None] = lambda: None
        """Never called: every flush syncs, and the replica preallocates segments."""
        log = self.log = replica.log
        self.get, self.read = partial(self._in_term, log.get), partial(self._in_term, log.read)
        self.slice, self.raw = partial(self._in_term, log.slice), partial(self._in_term, log.raw)
        self.min_index, self.segments = log.min_index, log.segments
        self.min_position, self.max_position = log.min_position, log.max_position
        self.prepare, self.drop_before = replica.prepare, replica.drop_before

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Stage an entry, see `Storage.append`. Raises OMSRuntimeException 1503 when deposed or handing over."""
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
        """Send the staged entries, sync them meanwhile, and wait for the commit; returns the last index.

        Raises OMSRuntimeException 1504 if the node stops leading first, as it does when no majority answers.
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
        """The entries of a range, see `Storage.entries`."""
        entries = self.log.entries(from_index, to_index, control=control)
        while (entry := self._in_term(lambda: next(entries, None))) is not None:
            yield entry

    def _in_term(self, read: Callable[..., T], *arguments: object) -> T:
        """Read, and check the term afterwards: it changes before the log is truncated, so this needs no lock."""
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
        """The last index appended. It does not fall when a later leader truncates the log, which would make it look
        as if everything had been committed."""
        return max(self._appended, self.commit_index)

    def durable_index(self) -> int:
        """The last index that a majority has synced, and this node too."""
        return self.commit_index

    def write_back(self) -> None:
        """Do nothing, because nothing is written without a sync."""

    def close(self) -> None:
        """Commit what is staged, and refuse further entries. The log stays open: it is the replica's."""
        if not self._closed:
            self._closed = True
            if self.active:
                self.flush()
