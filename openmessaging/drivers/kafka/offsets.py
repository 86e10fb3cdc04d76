"""Tracking of the settled offsets, delivery attempts and due times of an assigned partition. Does no I/O."""

from __future__ import annotations

import math
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from operator import itemgetter

import msgspec

from openmessaging.drivers.kafka.progress import METADATA_BYTES, Pointer, Progress, Span, encode_metadata

_MOST_ATTEMPTS = METADATA_BYTES // 3
"""More attempts than the metadata can list, since each takes at least four characters."""


class Commit(msgspec.Struct, frozen=True):
    """The offset and metadata to commit for one version of a tracker."""

    offset: int
    metadata: str
    is_whole: bool
    """Whether the metadata has room for all settled offsets that it should list."""
    has_all_attempts: bool
    """Whether it has room for all attempts and due times."""
    version: int

    @property
    def is_cut_short(self) -> bool:
        """Whether the metadata leaves something out."""
        return not (self.is_whole and self.has_all_attempts)


class _Stored(msgspec.Struct, frozen=True):
    """A stored snapshot, and what a later commit needs in order to list only what has changed since."""

    pointer: Pointer
    until: int
    """The end of the offsets that were settled."""
    unsettled: frozenset[int]
    """The gaps below `until`."""
    end: int
    """The snapshot says nothing about offsets from here on."""


class OffsetTracker:
    """The thread-safe state of one assigned partition, from an offset (negative: unknown).

    `before` is what the group has committed beyond the offset, or None if the offset is not a committed one. With
    `counts_fetched`, a message counts as delivered as soon as it is fetched, unless it is released.
    """

    def __init__(self, partition: int, offset: int, before: Progress | None, *, counts_fetched: bool = False) -> None:
        self.partition = partition
        self.leaving = False
        """Whether the partition is being revoked, so that no more of its messages are delivered."""
        self.lost = False
        """Whether it was revoked."""
        self.is_read = False
        """Whether a message or the partition's end has arrived."""
        self.first: tuple[int, int] | None = None
        """The offset and timestamp of the first record read since the last rewind, used to detect a recreated topic."""
        self.version = int(offset >= 0 and before is None)
        """Incremented by each change. Starts at 1 if the start offset still has to be committed."""
        self.stored = 0
        """The last committed version."""
        self.snapshot_at = -math.inf
        """The monotonic time of the last try to store a snapshot."""
        self.is_cut_short = False
        """Whether the last commit had to leave something out."""
        self._counts_fetched = counts_fetched
        self._mutex = threading.Lock()
        self._next = offset
        self._before = before or Progress(offset)
        """The state that the partition's previous owner committed."""
        self._known_until = max(self._before.begun, *[end for _, end in self._before.settled[-1:]], offset)
        self._attempts = self._before.attempts
        """The number of finished delivery attempts, by offset."""
        self.dues = self._before.dues
        """The Unix times in seconds at which waiting retries are due, by offset."""
        self._open: set[int] = set()
        """The offsets that are fetched and not settled."""
        self._begun: set[int] = set()
        """The unsettled offsets that the application is processing."""
        self._taken_back: set[int] = set()
        """The unsettled offsets whose attempts have changed since the last snapshot."""
        self._snapshot: _Stored | None = None
        self._settled_until = offset
        self._put_aside = 0
        self._own: tuple[int, dict[int, int]] = 0, {}
        """The next offset and the attempts of this member's last tracker; see `follow`."""

    @property
    def next_offset(self) -> int:
        """The offset at which fetching goes on."""
        return self._next

    @property
    def has_snapshot(self) -> bool:
        """Whether commits point to a snapshot."""
        return self._snapshot is not None

    def follow(self, lost: OffsetTracker) -> None:
        """Continue after this member's own tracker, which lost the partition in an outage.

        Its commits counted the messages in work as failed, in case of a crash. There was none, so those do not count.
        """
        self._own = (lost._next, lost._attempts) if lost.is_read else lost._own

    def take(self, offsets: Sequence[int]) -> list[int]:
        """Record fetched offsets and return each one's delivery attempt, or 0 if it is not to be delivered."""
        with self._mutex:
            if self.leaving:
                return [0] * len(offsets)
            if offsets[0] < self._next:  # the topic was recreated or truncated
                self._before, self._attempts, self.dues = Progress(0), {}, {}
                self._snapshot = None
                self._taken_back.clear()
                self._known_until = self._settled_until = 0
                self.first = None
            self.is_read = True
            self.version += 1
            self._next = offsets[-1] + 1
            if offsets[0] >= self._known_until and not self._attempts:
                self._open.update(offsets)
                return [1] * len(offsets)
            return [self._attempt(offset) for offset in offsets]

    def _attempt(self, offset: int) -> int:
        if self._before.is_settled(offset):
            self._settled_until = max(self._settled_until, offset + 1)
            return 0
        self._open.add(offset)
        if offset < self._before.begun:
            self._attempts.setdefault(offset, 1)
        until, counted = self._own
        if offset < until and self._attempts.get(offset) == counted.get(offset, 0) + 1:
            self._attempts[offset] -= 1
        return self._attempts.get(offset, 0) + 1

    def at_end(self, offset: int) -> None:
        """Advance to the end of the partition, past transaction markers and compacted offsets."""
        with self._mutex:
            self.is_read = True
            if offset > self._next and not self.leaving:
                self._next = offset
                self.version += 1

    def begin(self, offsets: Iterable[int]) -> None:
        """Record that the application has these messages, so that the delivery counts after a crash."""
        with self._mutex:
            self.version += 1
            self._begun.update(self._open.intersection(offsets))

    def undo_begin(self, offsets: Iterable[int]) -> None:
        """Record that the application has not started on these messages after all."""
        with self._mutex:
            self.version += 1
            self._begun.difference_update(offsets)

    def reserve(self, offsets: Iterable[int]) -> int:
        """With `counts_fetched`, count released messages as delivered again. Returns the version that does."""
        with self._mutex:
            for offset in offsets:
                if self._attempts.get(offset) == 0:
                    self.version += 1
                    del self._attempts[offset]
                    self._taken_back.discard(offset)
            return self.version

    def take_back(self, offset: int, attempts: int, due: int | None = None) -> None:
        """Record that a message will be redelivered, at a Unix time or at once, after `attempts` counted deliveries."""
        with self._mutex:
            self.version += 1
            self._begun.discard(offset)
            if attempts or self._counts_fetched:
                self._attempts[offset] = attempts
                self._taken_back.add(offset)

            if due is None:
                self.dues.pop(offset, None)
            else:
                self.dues[offset] = due

    def settle(self, offsets: Collection[int]) -> int:
        """Mark offsets as settled, and return the version that includes this change."""
        with self._mutex:
            self.version += 1
            self._open.difference_update(offsets)
            self._begun.difference_update(offsets)
            self._settled_until = max(self._settled_until, max(offsets) + 1)
            if self._attempts:
                self._taken_back.difference_update(offsets)
                for offset in offsets:
                    self._attempts.pop(offset, None)
                    self.dues.pop(offset, None)
            return self.version

    def leave(self) -> None:
        """Mark the partition as being revoked."""
        with self._mutex:
            self.leaving = True

    def put_aside(self, count: int) -> None:
        """Record that `count` unsettled messages are left for the partition's next owner."""
        self._put_aside += count

    @property
    def is_idle(self) -> bool:
        """Whether each fetched message is settled or left for the next owner."""
        return len(self._open) <= self._put_aside

    def to_commit(self, also: Collection[int] = (), *, lists_all: bool = False) -> Commit | None:
        """Return what to commit, as if the offsets `also` were settled. None while the position is unknown.

        Once a snapshot is stored, the metadata points to it and lists only what has changed since. With `lists_all`,
        it repeats as much as fits, for earlier releases, which do not read snapshots.
        """
        with self._mutex:
            if self._next < 0:
                return None

            unsettled = sorted(self._open.difference(also) if also else self._open)
            offset = unsettled[0] if unsettled else self._next
            if self._snapshot is not None and self._snapshot.end <= offset and not also:
                self._snapshot = None
            snapshot = self._snapshot

            edges = self._edges(unsettled, also)
            if snapshot is None or lists_all:
                progress = self._deliveries(offset, self._attempts, also, _MOST_ATTEMPTS)
                progress.settled = _between(edges, range(1, len(edges))) + self._settled_ahead()
            else:
                progress = self._deliveries(offset, self._taken_back, also, _MOST_ATTEMPTS)
                progress.settled = _between(edges, self._changed_since(snapshot, edges, also))
            progress.snapshot = None if snapshot is None else snapshot.pointer
            version = self.version

        metadata = encode_metadata(offset, progress)
        return Commit(offset, metadata.text, metadata.has_all_settled, metadata.has_all_attempts, version)

    def store_snapshot(self, store: Callable[[Progress], Pointer]) -> None:
        """Pass the whole state to `store`, and let later commits build on it. Raises what `store` raises."""
        with self._mutex:
            unsettled = sorted(self._open)
            progress = self._deliveries(unsettled[0] if unsettled else self._next, self._attempts, (), None)
            edges = self._edges(unsettled, ())
            settled_ahead = self._settled_ahead()
            before = self._before
            covered = {at: self._attempts.get(at) for at in self._taken_back}

        # A released message may be handed out again at any time, and then its entry must be gone.
        progress.attempts = {at: count for at, count in progress.attempts.items() if count}
        progress.settled = _between(edges, range(1, len(edges))) + settled_ahead
        pointer = store(progress)

        *gaps, until = edges
        end = max(until, max(progress.attempts, default=0) + 1, *[last for _, last in settled_ahead[-1:]])
        with self._mutex:
            if self._before is before:  # Otherwise the topic was recreated meanwhile.
                self._snapshot = _Stored(pointer, until, frozenset(gaps), end)
                self._taken_back -= {at for at, count in covered.items() if count == self._attempts.get(at)}

    def _deliveries(self, offset: int, wanted: Iterable[int], also: Collection[int], limit: int | None) -> Progress:
        """Return the state from an offset on, without its settled offsets.

        It has the attempts of the offsets `wanted` and of the messages in work, but no more than `limit`.
        """
        in_work = self._begun.difference(also)
        fresh = () if self._counts_fetched else self._open.difference(also, in_work, self._attempts)
        begun = max(min(fresh, default=self._next), self._before.begun, offset)

        # `begun` stands for one attempt, and ends at the first message that nobody has started on.
        listed = {at for at in in_work if at >= begun or at in self._attempts}
        offsets = sorted(listed.union(wanted).difference(also))
        offsets = offsets[bisect_left(offsets, offset) :][:limit]

        attempts = {at: self._attempts.get(at, 0) + (at in in_work) for at in offsets}
        dues = {at: self.dues[at] for at in offsets if at in self.dues and at not in in_work}
        return Progress(begun, [], attempts, dues)

    def _edges(self, unsettled: list[int], also: Collection[int]) -> list[int]:
        """Return the offsets between which all is settled: the gaps, and then the end of the settled offsets.

        Offsets without a message count as settled, or each transaction marker would split a span.
        """
        until = min(max(self._settled_until, max(also, default=0) + 1), self._next)
        return [*unsettled[: bisect_left(unsettled, until)], until]

    def _settled_ahead(self) -> list[Span]:
        """Return the spans that the previous owner has settled, and that have not been fetched again yet."""
        spans = self._before.settled
        ahead = spans[bisect_right(spans, self._next, key=itemgetter(1)) :]
        return [(max(first, self._next), end) for first, end in ahead]

    def _changed_since(self, snapshot: _Stored, edges: list[int], also: Collection[int]) -> list[int]:
        """Return the places of the edges that end a span with offsets which a snapshot does not have as settled."""
        closed_gaps = snapshot.unsettled.difference(self._open) | snapshot.unsettled.intersection(also)
        places = set(map(partial(bisect_left, edges), closed_gaps))
        places.update(range(bisect_right(edges, snapshot.until), len(edges)))
        return sorted(places - {0})


def _between(edges: Sequence[int], places: Iterable[int]) -> list[Span]:
    """Return the spans that end at the edges in these places, and begin after the edge before."""
    return [(edges[at - 1] + 1, edges[at]) for at in places if edges[at] > edges[at - 1] + 1]
