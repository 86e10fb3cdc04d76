"""Per-key ordering for one group and partition: only each key's oldest unsettled message, its *head*, is delivered.

A head in flight or awaiting a retry blocks its key until it is settled or dead-lettered. Messages without a key are
never blocked. Producers keep a key in one partition; there is no order across partitions. A message may overtake one
with the same key and another priority, but not while that one is in flight (`InFlight`).

This is soft state, read from stored messages. Scanning pauses at `LOOK_AHEAD` blocked messages. `Engine.apply` updates
it where it exists; it is rebuilt after a seek, trim or restart, over several receives if many messages are unsettled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from openmessaging.broker.group import Cursor
    from openmessaging.broker.queue import Partition

LOOK_AHEAD = 20_000
"""Maximum blocked messages tracked per cursor."""
MAX_MISSED = 4_000
"""A pick stops scanning after this many messages that do not match the filter."""
REBUILT_AT_ONCE = 4_000
"""The unsettled messages whose keys one receive reads again."""
_READ_COST = 15
"""Each range counts as so many messages more, since it may lie in a batch of its own."""
_CHUNK = 512

Misses = Callable[["Partition", int, int], set[int]]
"""Which of the messages `[start, end)` of a partition do not match the group's filter."""
ReadKeys = Callable[[int, int, int], list[str | None]]
"""Keys of the messages `[start, end)` of a partition id."""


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
        "_cursor", "_keys", "_later", "_lines", "_misses", "_offered", "_parked", "_read", "_ready", "_scanned",
        "_shared", "is_complete", "missed",
    )  # fmt: skip

    def __init__(
        self, cursor: Cursor, read: ReadKeys, shared: InFlight | None = None, misses: Misses | None = None
    ) -> None:
        self._cursor = cursor
        self._read = read
        self._shared = shared
        self._misses = misses
        self._lines: dict[str, deque[int] | tuple[int]] = {}
        """A head with nothing behind it is a tuple: a deque takes over 600 bytes."""
        self._keys: dict[int, str] = {}
        self._ready: list[int] = []
        self._later: list[tuple[int, int]] = []  # (visible_ms, offset) of heads that wait
        self._offered: dict[int, int | None] = {}
        """The heads that a decision has taken, which may not be applied, with their due times if they had one."""
        self._parked = 0
        self.missed: set[int] = set()
        """Offsets that do not match and are not settled yet."""
        self._scanned = 0
        self.is_complete = False
        """Whether `rebuild` has read all unsettled messages. Nothing may be picked before."""

    def rebuild(self, budget: int) -> int:
        """Read the keys of about `budget` more unsettled messages, and return what is left of the budget."""
        for start, end in self._cursor.pending.ranges(self._scanned):
            if budget <= 0:
                return 0
            self._scan(start, end)
            self._scanned = end
            budget -= end - start + _READ_COST

        self._scanned = self._cursor.next
        self.is_complete = True
        return budget

    def has_due(self, now_ms: int) -> bool:
        """Whether any head that was returned is due."""
        return bool(self._later) and self._later[0][0] <= now_ms

    def pick_due(self, now_ms: int, messages: int) -> list[tuple[int, int, int]]:
        """Offer up to `messages` returned heads that are due, as (start, end, deliveries so far)."""
        heads: list[int] = []
        while len(heads) < messages and self.has_due(now_ms):
            visible_ms, head = heappop(self._later)
            if self._offer(head, visible_ms):
                heads.append(head)
        return self._runs(sorted(heads))

    def pick_new(self, messages: int) -> list[tuple[int, int, int]]:
        """As `pick_due`, for heads that were never delivered."""
        heads: list[int] = []
        while len(heads) < messages and (self._ready or self._find(messages - len(heads))):
            head = heappop(self._ready)
            if self._offer(head, None):
                heads.append(head)
        return self._runs(sorted(heads))

    def _offer(self, head: int, visible_ms: int | None) -> bool:
        if self._shared is not None and not self._shared.claim(self, head, self._keys.get(head)):
            return False

        self._offered[head] = visible_ms
        return True

    def ready(self, now_ms: int, messages: int) -> int:
        """Count ready heads, up to `messages`; some may still be blocked by another priority."""
        self.revoke()
        new = self._find(messages)

        due: list[tuple[int, int]] = []
        while new + len(due) < messages and self.has_due(now_ms):
            due.append(heappop(self._later))
        for retry in due:
            heappush(self._later, retry)
        return min(new + len(due), messages)

    def revoke(self) -> None:
        """Take back the offers whose leases were never stored. Call it before the first pick of a decision."""
        for offset, visible_ms in self._offered.items():
            self._put_back(offset, visible_ms)
            if self._shared is not None:
                self._shared.free(self._keys.get(offset))
        self._offered.clear()

    def _put_back(self, offset: int, visible_ms: int | None) -> None:
        if visible_ms is None:
            heappush(self._ready, offset)
        else:
            heappush(self._later, (visible_ms, offset))

    def _find(self, messages: int) -> int:
        """Scan until `messages` new heads are ready; return the number ready."""
        while len(self._ready) < messages and self._parked < LOOK_AHEAD and len(self.missed) < MAX_MISSED:
            end = min(self._scanned + _CHUNK, self._cursor.partition.visible)
            if end <= self._scanned:
                break
            self._scan(self._scanned, end)
            self._scanned = end
        return len(self._ready)

    def unblock(self, offset: int) -> None:
        """Mark a head as ready once its key is free."""
        span = self._cursor.waiting.at(offset)
        self._put_back(offset, span.visible_ms if span is not None and span.is_retry else None)

    def delivered(self, start: int, end: int) -> None:
        """Record that offered heads were leased."""
        for offset in range(start, end):
            self._offered.pop(offset, None)

    def settled(self, start: int, end: int) -> None:
        """Remove settled messages; the next message of each key becomes its head."""
        for offset in range(start, end):
            key = self._keys.pop(offset, None)
            if key is None:
                continue
            if self._shared is not None:
                self._shared.free(key)
            line = self._lines[key]
            if isinstance(line, deque) and len(line) > 1:
                line.popleft()
                self._parked -= 1
                heappush(self._ready, line[0])
            else:
                del self._lines[key]

    def skipped(self, start: int, end: int) -> None:
        """Remove messages that were settled as not matching."""
        self.missed.difference_update(range(start, end))
        self.delivered(start, end)
        self.settled(start, end)

    def returned(self, start: int, end: int, visible_ms: int) -> bool:
        """Schedule heads for a retry; return whether that unblocked heads of other priorities."""
        if not self.is_complete:  # `rebuild` will find the others
            end = min(end, self._scanned)

        freed = False
        for offset in range(start, end):
            heappush(self._later, (visible_ms, offset))
            if self._shared is not None and self._shared.free(self._keys.get(offset)):
                freed = True
        return freed

    def _scan(self, start: int, end: int) -> None:
        waiting = self._cursor.waiting
        missed = self._misses(self._cursor.partition, start, end) if self._misses is not None else ()
        for offset, key in enumerate(self._read(self._cursor.partition.id, start, end), start):
            if offset in missed and (offset >= self._cursor.next or waiting.at(offset) is not None):
                self.missed.add(offset)
                continue
            if key is not None:
                self._keys[offset] = key
                line = self._lines.get(key)
                if isinstance(line, tuple):
                    line = self._lines[key] = deque(line)
                if line is not None:
                    line.append(offset)
                    self._parked += 1
                    continue
                self._lines[key] = (offset,)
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
