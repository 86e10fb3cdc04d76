"""The bookkeeping that decides when a message is next in line for its key, for one consumer of a group. Does no I/O.

A message has its turn, and may be delivered, when every earlier message of its key in its partition is known to be
settled. The consumer learns the keys by reading the queue. It learns what is settled from its own acks, from the
`Progress` that the consumers share, and from the group's committed offsets (floors). Missing or stale information only
makes a message wait.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Sequence

import msgspec

Place = tuple[int, int]
"""A partition and an offset."""
MAX_SHARED = 2_000
"""The most unsettled messages per partition that `Progress` names."""


class PartitionProgress(msgspec.Struct, array_like=True):
    """The settled messages of a partition: all below `end` but those in `unsettled`."""

    end: int = 0
    unsettled: list[int] = []
    deliveries: dict[int, tuple[int, int]] = {}
    """By offset: a version that grows with each change, and the delivery count."""


class Progress(msgspec.Struct, array_like=True):
    """The settled offsets and delivery counts that the consumers of a group share. Merging is safe in any order."""

    epoch: int = 0
    """Incremented when settled messages are redelivered, as after a seek. Progress from earlier epochs is ignored."""
    partitions: dict[int, PartitionProgress] = {}


class _Partition:
    def __init__(self) -> None:
        self.end = 0
        self.unsettled: set[int] = set()
        """The unsettled offsets below `end`."""
        self.deliveries: dict[int, tuple[int, int]] = {}
        self.read = 0
        """All unsettled messages below this offset are in `keys`."""
        self.keys: dict[int, str | None] = {}
        self.lines: dict[str, list[int]] = {}
        """The offsets in `keys` by key, ascending."""
        self._ahead: list[int] = []
        """The offsets in `keys` from `end` on, ascending."""

    def is_settled(self, offset: int) -> bool:
        return offset < self.end and offset not in self.unsettled

    def add(self, offset: int, key: str | None) -> None:
        if offset in self.keys or self.is_settled(offset):
            return
        self.keys[offset] = key
        if key is not None:
            insort(self.lines.setdefault(key, []), offset)
        if offset >= self.end:
            insort(self._ahead, offset)

    def skip_known(self) -> None:
        """Advance `read` past the offsets that are settled or whose keys are known."""
        unread = sorted((each for each in self.unsettled if each >= self.read), reverse=True)
        while True:
            if self.read < self.end:
                while unread and unread[-1] < self.read:
                    unread.pop()
                self.read = unread[-1] if unread else self.end
            if self.read not in self.keys:
                return
            self.read += 1

    def settle(self, offset: int) -> None:
        if offset >= self.read:
            return  # delivered in an earlier epoch; the offsets before it are unknown in this one
        if offset >= self.end:
            self._raise_end(offset + 1)
        self.unsettled.discard(offset)
        self._forget(offset)

    def _raise_end(self, end: int) -> None:
        passed = bisect_left(self._ahead, end)
        self.unsettled.update(self._ahead[:passed])
        del self._ahead[:passed]
        self.end = end

    def _forget(self, offset: int) -> None:
        self.deliveries.pop(offset, None)
        key = self.keys.pop(offset, None)
        if key is not None:
            line = self.lines[key]
            del line[bisect_left(line, offset)]
            if not line:
                del self.lines[key]

    def merge(self, other: PartitionProgress) -> None:
        theirs = set(other.unsettled)
        if other.end > self.end:
            self.unsettled.update(each for each in theirs if each >= self.end)
            self._raise_end(other.end)
        for offset in [each for each in self.unsettled if each < other.end and each not in theirs]:
            self.unsettled.remove(offset)
            self._forget(offset)
        for offset, count in other.deliveries.items():
            if not self.is_settled(offset):
                self.deliveries[offset] = max(count, self.deliveries.get(offset, count))
        for offset in [each for each in self.deliveries if self.is_settled(each)]:
            del self.deliveries[offset]

    def shared(self) -> PartitionProgress:
        unsettled = sorted(self.unsettled)
        end = unsettled[MAX_SHARED] if len(unsettled) > MAX_SHARED else self.end
        return PartitionProgress(end, unsettled[:MAX_SHARED], dict(sorted(self.deliveries.items())[:MAX_SHARED]))


class Turns[M]:
    """The messages that one consumer holds, each either blocked behind its key or delivered to the application."""

    def __init__(self) -> None:
        self.epoch = 0
        self.needs_floors = True
        """Whether the group's committed offsets still have to be read in this epoch."""
        self.waiting: dict[Place, tuple[str | None, M]] = {}
        self._out: dict[Place, str | None] = {}
        self._busy: set[tuple[int, str | None]] = set()
        """The partitions and keys of `_out`."""
        self._partitions: defaultdict[int, _Partition] = defaultdict(_Partition)

    @property
    def is_busy(self) -> bool:
        """Whether the application is processing a message."""
        return bool(self._out)

    def arrive(self, place: Place, key: str | None, message: M) -> M | None:
        """Let a message wait for its turn. Returns an earlier delivery of it that this one replaces."""
        _, before = self.waiting.get(place, (None, None))
        self.waiting[place] = key, message
        self._partitions[place[0]].add(place[1], key)
        return before

    # Learning

    def unread(self) -> dict[int, int]:
        """Return the offset from which to read each partition that has waiting messages behind offsets with unknown
        keys."""
        last: dict[int, int] = {}
        for number, offset in self.waiting:
            last[number] = max(offset, last.get(number, offset))
        found = {}
        for number, offset in last.items():
            partition = self._partitions[number]
            partition.skip_known()
            if partition.read <= offset:
                found[number] = partition.read
        return found

    def learn_keys(self, number: int, start: int, end: int, messages: Iterable[tuple[int, str | None]]) -> None:
        """Note the offsets and keys of the group's messages in a partition, from `start` to `end` (exclusive)."""
        partition = self._partitions[number]
        if start <= partition.read:  # else a new epoch has begun during the read
            for offset, key in messages:
                if offset >= partition.read:
                    partition.add(offset, key)
            partition.read = max(partition.read, end)

    def learn_floors(self, floors: Sequence[int]) -> list[M]:
        """Record the group's committed offsets, which must have been read after the last arrival. Removes and returns
        the waiting messages below them."""
        self.needs_floors = False
        gone = [place for place in self.waiting if place[0] < len(floors) and place[1] < floors[place[0]]]
        for number, floor in enumerate(floors):
            self._partitions[number].merge(PartitionProgress(floor))
        return [self.waiting.pop(place)[1] for place in gone]

    def learn(self, progress: Progress) -> None:
        """Merge the progress that other consumers have shared."""
        if progress.epoch > self.epoch:
            self._begin(progress.epoch)
        if progress.epoch == self.epoch:
            for number, other in progress.partitions.items():
                self._partitions[number].merge(other)

    def doubt(self) -> bool:
        """Start a new epoch if a message that counts as settled was redelivered, and return whether one was."""
        partitions = self._partitions
        contradicted = any(partitions[number].is_settled(offset) for number, offset in self.waiting)
        if contradicted:
            self._begin(self.epoch + 1)
        return contradicted

    def _begin(self, epoch: int) -> None:
        self.epoch, self.needs_floors = epoch, True
        self._partitions.clear()
        for (number, offset), (key, _) in self.waiting.items():
            self._partitions[number].add(offset, key)

    def progress(self) -> Progress:
        """Return this consumer's progress, to be shared."""
        return Progress(self.epoch, {number: each.shared() for number, each in self._partitions.items()})

    def waits_for_others(self) -> bool:
        """Return whether a message waits for one that this consumer does not hold."""
        for (number, offset), (key, _) in self.waiting.items():
            partition = self._partitions[number]
            if offset >= partition.read:
                return True
            if key is not None and (line := partition.lines.get(key)):
                first = number, line[0]
                if first not in self._out and first not in self.waiting:
                    return True
        return False

    # Handing out

    def take(self, maximum: int) -> list[tuple[M, int]]:
        """Return the messages that may be delivered now, each with its delivery count, and mark them as in flight."""
        found: list[tuple[M, int]] = []
        for place, (key, message) in list(self.waiting.items()):
            number, offset = place
            partition = self._partitions[number]
            if offset >= partition.read or offset not in partition.keys or place in self._out:
                continue
            if key is not None and (partition.lines[key][0] != offset or (number, key) in self._busy):
                continue
            del self.waiting[place]
            self._out[place] = key
            self._busy.add((number, key))
            found.append((message, self._count(place, 1)))
            if len(found) == maximum:
                break
        return found

    def _count(self, place: Place, more: int) -> int:
        deliveries = self._partitions[place[0]].deliveries
        changes, count = deliveries.get(place[1], (0, 0))
        deliveries[place[1]] = changes + 1, max(count + more, 0)
        return count + more

    def settle(self, place: Place) -> None:
        """Record that a delivered message is durably acknowledged."""
        self.give_up(place, counted=True)
        self._partitions[place[0]].settle(place[1])

    def give_up(self, place: Place, counted: bool) -> None:
        """Record that a delivered message was nacked or released."""
        if place in self._out:
            self._busy.discard((place[0], self._out.pop(place)))
            if not counted:
                self._count(place, -1)

    def evict(self, keep: int) -> list[M]:
        """Remove and return all waiting messages but the `keep` that are earliest in their partitions."""
        last = sorted(self.waiting, key=lambda place: place[1])[keep:]
        return [self.waiting.pop(place)[1] for place in reversed(last)][::-1]
