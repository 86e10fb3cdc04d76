"""Tracking of the settled offsets and delivery attempts of an assigned partition.

Kafka stores one offset and a metadata string per group and partition. The offset is that of the oldest unsettled
message. The metadata lists the later settled offsets and the attempts, as far as they fit:

    oms1 d9 s2-5,7 a0:1,6:3

Numbers are relative to the offset. Here the application has received 9 messages, 2 to 5 and 7 are settled, 0 was
delivered once and 6 three times. The partition's next owner resumes from this state.
"""

from __future__ import annotations

import base64
import threading
import zlib
from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from itertools import accumulate, chain, pairwise

import msgspec

_PLAIN, _PACKED = "oms1", "oms2"
NOTHING_OPEN = f"{_PLAIN} d0 s a"
"""The metadata of a partition with no delivered or settled message beyond the committed offset."""
METADATA_BYTES = 4_000
"""Kafka refuses more than 4096 (`offset.metadata.max.bytes`)."""
_SETTLED_BYTES = 3_000
_UNPACKED_BYTES = 1 << 20

Span = tuple[int, int]
"""A half-open range of offsets."""


class Progress(msgspec.Struct):
    """A group's state in a partition beyond its committed offset."""

    begun: int
    """Unsettled messages below this offset were delivered at least once."""
    settled: list[Span] = []
    attempts: dict[int, int] = {}

    def is_settled(self, offset: int) -> bool:
        """Whether the message at an offset is settled."""
        at = bisect_right(self.settled, offset, key=lambda span: span[0])
        return at > 0 and offset < self.settled[at - 1][1]


class Commit(msgspec.Struct, frozen=True):
    """A snapshot of a tracker: the offset and metadata to commit."""

    offset: int
    metadata: str
    is_whole: bool
    """Whether the metadata has room for all settled offsets."""
    version: int


class OffsetTracker:
    """The thread-safe state of one assigned partition, from an offset (negative: unknown) and its metadata."""

    def __init__(self, partition: int, offset: int, text: str | None) -> None:
        self.partition = partition
        self.leaving = False
        """Whether the partition is being revoked, so that no more of its messages are delivered."""
        self.lost = False
        """Whether it was revoked."""
        self.is_read = False
        """Whether a message or the partition's end has arrived."""
        self.first: tuple[int, int] | None = None
        """The offset and timestamp of the first record read since the last rewind, used to detect a recreated topic."""
        self.version = int(offset >= 0 and text is None)
        """Incremented by each change. Starts at 1 if the start offset still has to be committed."""
        self.stored = 0
        """The last committed version."""
        self._mutex = threading.Lock()
        self._next = offset
        self._before = decode_metadata(offset, text)
        """The state that the partition's previous owner committed."""
        self._known_until = max(self._before.begun, *[end for _, end in self._before.settled[-1:]], offset)
        self._attempts = self._before.attempts
        """The number of finished delivery attempts, by offset."""
        self._open: set[int] = set()
        """The offsets that are fetched and not settled."""
        self._begun: set[int] = set()
        """The unsettled offsets that the application is processing."""
        self._settled_until = offset
        self._put_aside = 0
        self._own: tuple[int, dict[int, int]] = 0, {}
        """The next offset and the attempts of this member's last tracker; see `follow`."""

    @property
    def next_offset(self) -> int:
        """The offset at which fetching goes on."""
        return self._next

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
                self._before, self._attempts = Progress(0), {}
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

    def take_back(self, offset: int, attempts: int) -> None:
        """Record that a message will be redelivered, with `attempts` deliveries counted so far."""
        with self._mutex:
            self.version += 1
            self._begun.discard(offset)
            if attempts:
                self._attempts[offset] = attempts

    def settle(self, offsets: Collection[int]) -> int:
        """Mark offsets as settled, and return the version that includes this change."""
        with self._mutex:
            self.version += 1
            self._open.difference_update(offsets)
            self._begun.difference_update(offsets)
            self._settled_until = max(self._settled_until, max(offsets) + 1)
            if self._attempts:
                for offset in offsets:
                    self._attempts.pop(offset, None)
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

    def to_commit(self, also: Collection[int] = ()) -> Commit | None:
        """A snapshot, as if the offsets `also` were settled. None while the position is unknown."""
        with self._mutex:
            if self._next < 0:
                return None
            unsettled = sorted(self._open.difference(also) if also else self._open)
            offset = unsettled[0] if unsettled else self._next
            attempts = {at: count + (at in self._begun) for at, count in self._attempts.items() if at not in also}
            fresh = (at for at in unsettled if at not in self._begun and at not in attempts)
            begun = max(next(fresh, self._next), self._before.begun, offset)
            # Offsets without a message count as settled, or each transaction marker would split a span.
            until = min(max(self._settled_until, max(also, default=0) + 1), self._next)
            edges = [*unsettled[: bisect_right(unsettled, until - 1)], until]
            settled = [(before + 1, after) for before, after in pairwise(edges) if after > before + 1]
            settled += [(max(first, self._next), end) for first, end in self._before.settled if end > self._next]
            return Commit(offset, *encode_metadata(offset, Progress(begun, settled, attempts)), self.version)


def encode_metadata(offset: int, progress: Progress) -> tuple[str, bool]:
    """Encode the commit metadata, and tell whether all settled offsets fit."""
    spans = [(first - offset, end - offset) for first, end in progress.settled]
    version, done = _PLAIN, ",".join([f"{a}-{b - 1}" if b > a + 1 else f"{a}" for a, b in spans])
    kept = len(spans)
    if len(done) > _SETTLED_BYTES:
        version = _PACKED
        while len(done := _packed(spans[:kept])) > _SETTLED_BYTES:
            kept = kept * 3 // 4
    text = f"{version} d{progress.begun - offset} s{done} a"
    made = (f"{at - offset}:{count}" for at, count in sorted(progress.attempts.items()) if at >= offset)
    return text + _fitting(made, METADATA_BYTES - len(text)), kept == len(spans)


def decode_metadata(offset: int, text: str | None) -> Progress:
    """Decode commit metadata. That of other clients is ignored."""
    try:
        version, begun, done, made = (text or "").split(" ")
        if not is_ours(text) or len(text or "") > METADATA_BYTES + 100:
            return Progress(offset)
        spans = _unpacked(done[1:]) if version == _PACKED else list(map(_span, filter(None, done[1:].split(","))))
        pairs = [part.split(":") for part in filter(None, made[1:].split(","))]
        attempts = {offset + int(at): int(count) for at, count in pairs}
        return Progress(offset + int(begun[1:]), sorted((offset + a, offset + b) for a, b in spans), attempts)
    except (ValueError, zlib.error):
        return Progress(offset)


def is_ours(text: str | None) -> bool:
    """Whether this library wrote the metadata."""
    return (text or "").startswith((f"{_PLAIN} ", f"{_PACKED} "))


def _span(text: str) -> Span:
    first, _, last = text.partition("-")
    return int(first), int(last or first) + 1


def _packed(spans: Sequence[Span]) -> str:
    steps = ",".join([str(after - before) for before, after in pairwise(chain((0,), *spans))])
    return base64.b64encode(zlib.compress(steps.encode())).decode()


def _unpacked(text: str) -> list[Span]:
    steps = zlib.decompressobj().decompress(base64.b64decode(text), _UNPACKED_BYTES)
    edges = list(accumulate(map(int, steps.split(b","))))
    return list(zip(edges[::2], edges[1::2], strict=True))


def _fitting(parts: Iterable[str], room: int) -> str:
    kept: list[str] = []
    for part in parts:
        room -= len(part) + 1
        if room < 0:
            break
        kept.append(part)
    return ",".join(kept)
