"""Send deduplication: by a named producer's sequence numbers, or by user keys within a time window.

State in memory, in the log and in snapshots, bounded: per producer and queue the last `MAX_RECENT` batches, per queue
`MAX_KEYS` keys, `MAX_PRODUCERS` names.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple

import msgspec

from openmessaging.broker.entry import OpenProducer, RecordDeduplication
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.broker.queue import Queue
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.spi import Original, Unique
from openmessaging.storage.clock_watch import JUMP_MS

MAX_PRODUCERS = 1_000
"""Maximum named producers; one more evicts the first, see `Deduplication.spared`."""
MIRRORS = "mirror."
"""The prefix of the producers whose numbers are the positions of a mirror."""
MAX_RECENT = 256
"""Batches per producer and queue whose place is remembered."""
MAX_KEYS = 100_000
"""Maximum deduplication keys per queue (about 30 MB). Beyond it, the oldest is dropped before its window ends."""


class Place(NamedTuple):
    """The location of a stored batch. A delayed batch has the offset -1."""

    partition: int
    offset: int
    store_ms: int
    original: Original | None


UNKNOWN = Place(-1, -1, -1, None)
"""Stored, but too long ago for the location to be remembered."""


class Recent(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """A producer's last batches in one queue."""

    last: int = -1
    """The highest sequence number stored."""
    floor: int = 0
    """Sequence numbers below this are no longer tracked and count as stored."""
    batches: dict[int, tuple[int, Place]] = {}
    """Count and location, by first sequence number."""
    metadata: str = ""

    def find(self, sequence: int, count: int) -> Place | None:
        """The location of a sequence range, None if it is new. Raises `Code.BAD_PARAMETER` if it was stored in part."""
        if sequence > self.last:
            return None
        exact = self.batches.get(sequence)
        if exact is not None and exact[0] == count:
            return exact[1]
        end = sequence + count
        for first, (size, place) in self.batches.items():
            if first <= sequence and end <= first + size:
                return _within(place, sequence - first)
            if first < end and sequence < first + size:
                text = f"only some of the sequence numbers {sequence} to {end - 1} were stored before"
                raise bad_argument(text, next_step="Send the same batches again, or one message at a time")
        return UNKNOWN if sequence < self.floor else None

    def add(self, sequence: int, count: int, place: Place) -> None:
        """Record a stored sequence range."""
        self.batches[sequence] = count, place
        self.last = max(self.last, sequence + count - 1)
        if len(self.batches) > MAX_RECENT:
            oldest = min(self.batches)
            self.floor = max(self.floor, oldest + self.batches.pop(oldest)[0])


class Named(msgspec.Struct, array_like=True, gc=False):
    """A named producer."""

    producer_id: int
    epoch: int
    queues: dict[str, Recent]

    @property
    def last_sent_ms(self) -> int:
        """When its last batch was stored; 0 without any."""
        return max((next(reversed(each.batches.values()))[1].store_ms for each in self.queues.values()), default=0)


class Deduplication:
    """Deduplication state: producers by name, keys by full queue name."""

    def __init__(self) -> None:
        self.producers: dict[str, Named] = {}
        """The next to be evicted comes first."""
        self.keys: dict[str, PagedDict[str, Place]] = {}
        """By queue; the oldest comes first."""
        self._corrected_ms: int | None = None
        """The time at which the clock last jumped. It is kept only in memory."""
        self._ends_at_correction: dict[str, list[int]] = {}
        """The end offset of each partition when the clock last jumped, for every queue that has deduplication keys."""

    def follow_clock(self, now_ms: int, queues: Mapping[str, Queue]) -> None:
        """After a jump of the clock, count the windows of the keys that are dated in the future from now."""
        self._corrected_ms = now_ms
        self._ends_at_correction = {
            name: [each.end for each in queue.partitions] for name, queue in queues.items() if name in self.keys
        }

    def find(self, queue: str, unique: Unique, count: int, now_ms: int, window_ms: int) -> Place | None:
        """Return where the same message was stored before, or None. Keys older than the window are ignored.

        Raises `Code.PRODUCER_ID_ALREADY_EXISTS` if the producer was fenced or evicted; `Code.BAD_PARAMETER` as
        `Recent.find`.
        """
        if unique.producer is not None:
            named = self.producers.get(unique.producer)
            if named is None or named.epoch != unique.epoch:
                text = f"a newer producer has opened the name {unique.producer!r}, or the store was restored"
                raise error(
                    Code.PRODUCER_ID_ALREADY_EXISTS,
                    text,
                    next_step="One producer per name: stop this one",
                    field="name",
                )
            recent = named.queues.get(queue)
            place = recent.find(unique.sequence, count) if recent is not None else None
            if place is not None:
                return place
        if unique.key is not None:
            keys = self.keys.get(queue)
            place = keys.get(unique.key) if keys else None
            if place is not None and self._stored_ms(queue, place, now_ms) >= now_ms - window_ms:
                return place
        return None

    def _stored_ms(self, queue: str, place: Place, now_ms: int) -> int:
        """Return when a key was stored. A wrong date must not count again once the clock has really reached it."""
        if self._corrected_ms is None:
            return place.store_ms

        ends = self._ends_at_correction.get(queue, ())
        is_before_correction = place.partition < len(ends) and 0 <= place.offset < ends[place.partition]
        if is_before_correction or place.store_ms > now_ms + JUMP_MS:
            return min(place.store_ms, self._corrected_ms)
        return place.store_ms

    def kept_since(self, queue: str, oldest_ms: int, limit: int) -> int:
        """Return a time up to `oldest_ms`, such that not many more than `limit` of a queue's keys are older."""
        keys = self.keys.get(queue)
        if keys is None:
            return oldest_ms

        for count, place in enumerate(keys.values()):
            if place.store_ms >= oldest_ms:
                break
            if count == limit:
                return place.store_ms + 1  # The keys of one millisecond go together, or they might never go.
        return oldest_ms

    def spared(self) -> list[OpenProducer]:
        """The operations that put the least needed producer first, for a new name to evict it.

        That is the one whose last send is the oldest, among the earlier half by opening, and a mirror's only if there
        is no other. Opening a name again in its own epoch moves it to the end, in every release.
        """
        if len(self.producers) < MAX_PRODUCERS:
            return []
        names = list(self.producers)
        others = [name for name in names if not name.startswith(MIRRORS)] or names
        evicted = min(others[: len(others) // 2 + 1], key=lambda name: self.producers[name].last_sent_ms)
        ahead = islice(self.producers.items(), names.index(evicted))
        return [OpenProducer(name, each.producer_id, each.epoch) for name, each in ahead]

    def open(self, operation: OpenProducer) -> None:
        """Register a named producer's new epoch."""
        named = self.producers.pop(operation.name, None)
        if named is None:
            named = Named(operation.producer_id, 0, {})
        named.epoch = operation.epoch
        self.producers[operation.name] = named
        if len(self.producers) > MAX_PRODUCERS:
            del self.producers[next(iter(self.producers))]

    def remember(self, operation: RecordDeduplication, now_ms: int) -> None:
        """Record a stored batch."""
        o = operation
        place = Place(o.partition, o.offset, now_ms, o.original)
        named = self.producers.get(o.producer) if o.producer is not None else None
        if named is not None:
            recent = named.queues.get(o.queue)
            if recent is None:
                recent = named.queues[o.queue] = Recent(batches={})
            recent.add(o.sequence, o.count, place)
            recent.metadata = o.metadata
        if o.key is not None:
            keys = self.keys.get(o.queue)
            if keys is None:
                keys = self.keys[o.queue] = PagedDict()
            keys.pop(o.key, None)
            keys[o.key] = place
            keys.evict(MAX_KEYS, lambda each: each.store_ms < now_ms - o.window_ms)

    def forget_queue(self, queue: str) -> None:
        """Drop the state of a deleted queue."""
        self.keys.pop(queue, None)
        self._ends_at_correction.pop(queue, None)
        for named in self.producers.values():
            named.queues.pop(queue, None)


def _within(place: Place, ahead: int) -> Place:
    original = place.original
    if original is not None:
        original = original[0], original[1], original[2] + ahead
    offset = place.offset + ahead if place.offset >= 0 else -1
    return Place(place.partition, offset, place.store_ms, original)
