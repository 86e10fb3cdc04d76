"""Per-key ordering for one group and partition: only each key's oldest unsettled message, its *head*, is delivered.

A head in flight or awaiting a retry blocks its key until it is settled or dead-lettered. Messages without a key are
never blocked. Producers keep a key in one partition; there is no order across partitions. A message may overtake one
with the same key and another priority, but not while that one is in flight (`InFlight`).

This is soft state, read from stored messages. Scanning pauses at `LOOK_AHEAD` blocked messages. `Engine.apply` updates
it where it exists; it is rebuilt after a seek, trim or restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from openmessaging.broker.group import Cursor
    from openmessaging.broker.queue import Partition
    from openmessaging.broker.stored import Contents

LOOK_AHEAD = 20_000
"""Maximum blocked messages tracked per cursor."""
MAX_MISSED = 4_000
"""A pick stops scanning after this many messages that do not match the filter."""
_CHUNK = 512

Misses = Callable[["Partition", int, int], set[int]]
"""Which of the messages `[start, end)` of a partition do not match the group's filter."""


class InFlight:
    """The keys in flight across all priorities of a partition, and the heads they block."""

    __slots__ = ("_behind", "keys")

    def __init__(self) -> None:
        self.keys: set[str] = set()
        self._behind: dict[str, list[tuple[KeyOrder, int]]] = {}

    def claim(self, order: KeyOrder, offset: int, key: str | None) -> bool:
        """Mark a head's key as in flight, or return False and block the head until the key is free."""
        if key in self.keys:
            self._behind.setdefault(key, []).append((order, offset))
            return False
        if key is not None:
            self.keys.add(key)
        return True

    def free(self, key: str | None) -> bool:
        """Release a key; return whether that unblocked a head."""
        if key is None:
            return False
        self.keys.discard(key)
        heads = self._behind.pop(key, ())
        for order, offset in heads:
            order.unblock(offset)
        return bool(heads)


class KeyOrder:
    """A FIFO per key, and the deliverable heads. `shared` is set if there are priority partitions."""

    __slots__ = (
        "_contents", "_cursor", "_keys", "_later", "_lines", "_misses", "_offered", "_parked", "_ready", "_scanned",
        "_shared", "missed",
    )  # fmt: skip

    def __init__(
        self, cursor: Cursor, contents: Contents, shared: InFlight | None = None, misses: Misses | None = None
    ) -> None:
        self._cursor = cursor
        self._contents = contents
        self._shared = shared
        self._misses = misses
        self._lines: dict[str, deque[int]] = {}
        self._keys: dict[int, str] = {}
        self._ready: list[int] = []
        self._later: list[tuple[int, int]] = []  # (visible_ms, offset) of heads that wait
        self._offered: set[int] = set()  # taken from `_ready` by a decision, maybe not applied
        self._parked = 0
        self.missed: set[int] = set()
        """Offsets that do not match and are not settled yet."""
        for start, end in cursor.unsettled():
            self._scan(start, end)
        self._scanned = cursor.next

    def pick(self, now_ms: int, messages: int) -> list[tuple[int, int, int]]:
        """Offer up to `messages` heads as (start, end, deliveries so far). Unless their lease is applied, the next call
        offers them again."""
        self._revoke()
        offered = self._offered
        while (missing := messages - len(offered)) and (found := self._find(now_ms, missing)):
            heads = [heappop(self._ready) for _ in range(min(missing, found))]
            if self._shared is None:
                offered.update(heads)
            else:
                offered.update(head for head in heads if self._shared.claim(self, head, self._keys.get(head)))
        return self._runs(sorted(offered))

    def ready(self, now_ms: int, messages: int) -> int:
        """Count ready heads, up to `messages`; some may still be blocked by another priority."""
        self._revoke()
        self._scan_ahead(messages)

        due = self._take_due(now_ms, messages - len(self._ready))
        for retry in due:  # counting them must not move them ahead of the new messages
            heappush(self._later, retry)
        return min(len(self._ready) + len(due), messages)

    def _revoke(self) -> None:
        """Make messages deliverable again that were chosen for a lease that was never stored."""
        for offset in self._offered:
            heappush(self._ready, offset)
            if self._shared is not None:
                self._shared.free(self._keys.get(offset))
        self._offered.clear()  # before reading, which may fail

    def _find(self, now_ms: int, messages: int) -> int:
        """Make up to `messages` heads ready, and return the number ready.

        A due retry goes before the next ready head only if it has waited longer. Released heads are due at time 0.
        """
        self._scan_ahead(messages)

        has_due = bool(self._later) and self._later[0][0] <= now_ms
        if not has_due:
            return len(self._ready)

        if self._ready:
            stored_ms = self._contents.store_ms(self._cursor.partition.id, self._ready[0])
            for _, offset in self._take_due(min(stored_ms, now_ms), messages):
                heappush(self._ready, offset)

        for _, offset in self._take_due(now_ms, messages - len(self._ready)):
            heappush(self._ready, offset)
        return len(self._ready)

    def _take_due(self, until_ms: int, messages: int) -> list[tuple[int, int]]:
        """Remove and return up to `messages` waiting heads that are due by a time, earliest first."""
        due: list[tuple[int, int]] = []
        while len(due) < messages and self._later and self._later[0][0] <= until_ms:
            due.append(heappop(self._later))
        return due

    def _scan_ahead(self, messages: int) -> None:
        """Scan new messages until `messages` heads are ready."""
        while len(self._ready) < messages and self._parked < LOOK_AHEAD and len(self.missed) < MAX_MISSED:
            end = min(self._scanned + _CHUNK, self._cursor.partition.visible)
            if end <= self._scanned:
                break
            self._scan(self._scanned, end)
            self._scanned = end

    def unblock(self, offset: int) -> None:
        """Mark a head as ready once its key is free."""
        heappush(self._ready, offset)

    def delivered(self, start: int, end: int) -> None:
        """Record that offered heads were leased."""
        self._offered.difference_update(range(start, end))

    def settled(self, start: int, end: int) -> None:
        """Remove settled messages; the next message of each key becomes its head."""
        for offset in range(start, end):
            key = self._keys.pop(offset, None)
            if key is None:
                continue
            if self._shared is not None:
                self._shared.free(key)
            line = self._lines[key]
            line.popleft()
            if line:
                self._parked -= 1
                heappush(self._ready, line[0])
            else:
                del self._lines[key]

    def skipped(self, start: int, end: int) -> None:
        """Remove messages that were settled as not matching."""
        self.missed.difference_update(range(start, end))
        self._offered.difference_update(range(start, end))
        self.settled(start, end)

    def returned(self, start: int, end: int, visible_ms: int) -> bool:
        """Schedule heads for a retry; return whether that unblocked heads of other priorities."""
        freed = False
        for offset in range(start, end):
            heappush(self._later, (visible_ms, offset))
            if self._shared is not None and self._shared.free(self._keys.get(offset)):
                freed = True
        return freed

    def _scan(self, start: int, end: int) -> None:
        waiting = self._cursor.waiting
        missed = self._misses(self._cursor.partition, start, end) if self._misses is not None else ()
        for offset, key in enumerate(self._contents.keys(self._cursor.partition.id, start, end), start):
            if offset in missed and (offset >= self._cursor.next or waiting.at(offset) is not None):
                self.missed.add(offset)
                continue
            if key is not None:
                self._keys[offset] = key
                line = self._lines.get(key)
                if line is not None:
                    line.append(offset)
                    self._parked += 1
                    continue
                self._lines[key] = deque((offset,))
            if offset >= self._cursor.next:
                heappush(self._ready, offset)
            elif (span := waiting.at(offset)) is not None:
                heappush(self._later, (span.visible_ms, offset))
            elif self._shared is not None and key is not None:  # it is in flight
                self._shared.keys.add(key)

    def _runs(self, offsets: list[int]) -> list[tuple[int, int, int]]:
        """Merge adjacent offsets with equal delivery counts."""
        runs: list[tuple[int, int, int]] = []
        for offset in offsets:
            span = self._cursor.waiting.at(offset) if offset < self._cursor.next else None
            deliveries = span.attempt if span is not None else 0
            if runs and runs[-1][1] == offset and runs[-1][2] == deliveries and (offset != self._cursor.next):
                runs[-1] = (runs[-1][0], offset + 1, deliveries)
            else:
                runs.append((offset, offset + 1, deliveries))
        return runs
