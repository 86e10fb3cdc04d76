"""The store's log in the form that the Raft core needs: memberships decoded, batches as bytes, faults as flags."""

from __future__ import annotations

import os
import struct
import threading
from bisect import bisect_right
from functools import lru_cache

from openmessaging.ledger.config import MEMBERSHIP
from openmessaging.ledger.raft import Membership
from openmessaging.ledger.watermark import Watermark
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.storage.interface import EntryBatch, EntryKind
from openmessaging.storage.log import Log
from openmessaging.storage.snapshot import SnapshotStore
from openmessaging.system.disk import Disk

_BATCH = struct.Struct(">QQQI")
"""First index, last index, position and checksum seed. They follow the entries, which thus need not be cut out."""
LARGE_ENTRY_BYTES = 8 << 20
"""A larger entry is read outside the replica's lock, because heartbeats would wait for the copy."""


@lru_cache(maxsize=16)
def decode_membership(body: bytes) -> Membership:
    """The membership in the body of a membership entry."""
    return MEMBERSHIP.decode(body)


def snapshot_index(disk: Disk, directory: str) -> int:
    """The index of a store's newest snapshot, which is committed; -1 if it has none."""
    return max(SnapshotStore(disk, os.path.join(directory, "snapshots")).indexes(), default=-1)


class RaftLog:
    """A `raft.Log` on a file log. All calls but `flush` and `read_payload` are made under the replica's lock."""

    def __init__(self, log: Log, watermark: Watermark, segment_bytes: int, inherited_term: int) -> None:
        self.watermark = watermark
        self.inherited_term = inherited_term
        """Entries up to this term are older than the cluster. The core sees them as a single node's, with term 0."""
        self._segment_bytes = segment_bytes
        self.flushing = threading.Lock()
        """Held while the log is synced, truncated or closed, and while the vote is saved."""
        self.staged = False
        """The core has entries or a vote that nobody has begun to sync."""
        self.full: OMSRuntimeException | None = None
        """Why the log cannot grow for now."""
        self.failure: OMSRuntimeException | None = None
        """Why the log cannot be trusted any more."""
        self.rejected: int | None = None
        """An entry that arrived damaged."""
        self.large_entry: int | None = None
        """An entry that the core has asked for, and gets through `last_read` when the replica has read it."""
        self.flush_bytes = 0.0
        """A moving average of the bytes in a sync."""
        self.use(log)

    def use(self, log: Log) -> None:
        """Go on with another log."""
        self.log = log
        self.min_index, self.max_index, self.durable_index = log.min_index, log.max_index, log.durable_index
        self._flushed_position = log.max_position()
        self.damage: tuple[int, OMSRuntimeException] | None = None
        """The latest entry that could not be read, and why."""
        self.dropping_before = 0
        """Files with entries below this index may vanish during a read."""
        self.last_read: tuple[int, tuple[int, bytes]] | None = None
        """The latest batch by its first index, for the next follower. Valid for one step of the core."""

    def flush(self) -> None:
        """Sync what is staged. Raises `Code.STORAGE_SERVICE_ERROR`."""
        with self.flushing:
            start, self._flushed_position = self._flushed_position, self.log.max_position()
            if self._flushed_position > start:
                self.flush_bytes += (self._flushed_position - start - self.flush_bytes) / 16
            self._mark(self.log.flush())

    def _mark(self, synced: int) -> None:
        self.watermark.raise_to(self.log.history.term_at(synced), synced)

    def term_at(self, index: int) -> int:
        """The term of an entry."""
        term = self.log.history.term_at(index)
        return term if term > self.inherited_term else 0

    def membership_at(self, index: int) -> tuple[int, Membership] | None:
        """The last membership up to an index, and the index of its entry."""
        for at, body in reversed(self.log.history.memberships):
            if at <= index and self.term_at(at):
                return at, decode_membership(body)
        return None

    def read_batch(self, first: int, last: int, max_bytes: int) -> tuple[int, bytes] | None:
        """The last index and the payload of a batch; None if it cannot be read, or not yet."""
        known = self.last_read
        if known is not None and known[0] == first and known[1][0] <= last:
            return known[1]
        if self.damage is not None and self.damage[0] == first:
            return None
        try:
            if self._is_large(first):
                self.large_entry = first
                return None
            result = self.read_payload(first, last, max_bytes)
        except OMSRuntimeException as failure:
            self._unreadable(first, failure)
            return None
        self.last_read = first, result
        return result

    def _is_large(self, index: int) -> bool:
        limit = self.log.position_of(index) + LARGE_ENTRY_BYTES
        return self.log.max_position() > limit and self.log.position_of(index + 1) > limit

    def read_payload(self, first: int, last: int, max_bytes: int) -> tuple[int, bytes]:
        """As `read_batch`, for entries of any size. Raises OMSRuntimeException."""
        batch = self.log.read_batch(first, last, max_bytes)
        trailer = _BATCH.pack(batch.first, batch.last, batch.position, batch.seed)
        return batch.last, b"".join((batch.data, trailer))  # unlike `+`, a large join releases the GIL

    def verify(self, index: int) -> None:
        """Set `damage` if an entry is damaged. Batches are sent unchecked, since their receiver checks them."""
        try:
            self.log.get(index)
        except OMSRuntimeException as failure:
            self._unreadable(index, failure)

    def verify_position(self, position: int) -> None:
        """As `verify`, for the entry that holds a position of the log."""
        first = self.min_index()
        try:
            count = bisect_right(range(first, self.max_index() + 1), position, key=self.log.position_of)
        except OMSRuntimeException as failure:  # the headers on the way are damaged
            if failure.code == Code.STORAGE_SERVICE_ERROR:
                self._unreadable(max(first, self.dropping_before), failure)
        else:
            self.verify(first + count - 1)

    def _unreadable(self, index: int, failure: OMSRuntimeException) -> None:
        if max(self.dropping_before, self.min_index()) <= index <= self.max_index():
            self.damage = index, failure

    def append_batch(self, payload: bytes, first: int) -> bool:  # noqa: ARG002 - the log skips what it has
        """Stage the new entries of a payload."""
        start, last, position, seed = _BATCH.unpack_from(payload, -_BATCH.size)
        try:
            self.log.append_batch(EntryBatch(start, last, position, seed, payload))
        except OMSRuntimeException as failure:
            if not self.note_full(failure):
                self.rejected = self.max_index() + 1
            return False
        finally:
            self.staged = True
        return True

    def append_control(self, term: int, membership: Membership | None) -> bool:
        """Stage a membership entry, or the empty entry that starts a term."""
        try:
            if membership is None:
                self.log.append_control(EntryKind.TERM_START, term)
            else:
                self.log.append_control(EntryKind.MEMBERSHIP, term, MEMBERSHIP.encode(membership)[0])
        except OMSRuntimeException as failure:
            if not self.note_full(failure):
                self.failure = failure
            return False
        self.staged = True
        return True

    def note_full(self, failure: OMSRuntimeException) -> bool:
        """Set `full` if an append failed because no segment could be created; return whether it did."""
        if isinstance(failure.__cause__, OSError):
            self.full = failure
        return self.full is failure

    def truncate_after(self, index: int) -> bool:
        """Delete the entries after an index, unless a sync is slow to end. The leader then asks again."""
        if not self.flushing.acquire(timeout=0.02):
            return False
        try:
            self.watermark.lower_to(self.log.history.term_at(index), index)
            self.log.truncate_after(index)
            self._mark(self.log.durable_index())
        except OMSRuntimeException as failure:
            self.failure = failure
            return False
        finally:
            self.flushing.release()
        return True

    def prefers_snapshot(self, next_index: int) -> bool:
        """Whether a follower lacks more than a segment and most of the log: a snapshot copies all of it."""
        missing = sum(segment.size_bytes for segment in self.log.segments() if segment.base_index >= next_index)
        return missing > max(self._segment_bytes, (self.log.max_position() - self.log.min_position()) // 2)

    def index_within(self, size_bytes: int) -> int:
        """The first index of the segment in which the last `size_bytes` of the log begin."""
        start = self.log.max_position() - size_bytes
        return max((each.base_index for each in self.log.segments() if each.base_position <= start), default=0)
