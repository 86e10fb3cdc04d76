"""A concurrency limit that the listeners of several queues share, in one event loop.

A dispatcher takes a slot before it begins a call. Until then the message is only fetched: it is not timed, its delivery
does not count, and it can be handed back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

PATIENCE = 0.5
"""Seconds without a free slot after which fetches stop, and for which a slot is kept for a queue that must fetch."""


class Slots:
    """The slots of a worker. Queues that wait get them in turn."""

    def __init__(self, size: int) -> None:
        self.size = self.free = size
        self.turns = 0
        """How many calls have ended."""
        self.shares: set[Share] = set()
        self.line: dict[Share, None] = {}
        """Those that wait for a slot, in order."""
        self.resting: set[Share] = set()
        """Those that do not fetch until a call ends."""
        self.loop = asyncio.get_running_loop()
        self._is_watching = False

    def turn(self) -> None:
        """Note the end of a call, after which each queue may look for work."""
        self.turns += 1
        while self.resting:
            self.loop.call_soon(self.resting.pop().wake)

    def watch(self, since: int = -1) -> None:
        """Stop all fetches once no call has ended for a while: what they would bring, an idle worker should get."""
        if since < 0 and self._is_watching:
            return
        self._is_watching = not self.free and since != self.turns
        if self._is_watching:
            self.loop.call_later(PATIENCE, self.watch, self.turns)
        elif not self.free:
            for share in self.shares:
                share.has_fetched()
                share.stop_fetch()


class Share:
    """One queue's use of the slots. `start` begins calls and fetches, as far as there is room."""

    def __init__(self, slots: Slots, start: Callable[[], object], stop_fetch: Callable[[], object]) -> None:
        self.stop_fetch = stop_fetch
        self.has_handed_back = False
        """Whether its waiting messages went back to the group. It keeps its place, or long calls would starve it."""
        self._slots = slots
        self._start = start
        self._kept = 0
        """Slots that only this queue may take."""
        self._fetched_at = slots.turns
        slots.shares.add(self)

    def room(self, ahead: int, waiting: int) -> int:
        """For how many calls to fetch, if `waiting` are fetched and `ahead` would begin soon at the queue's pace."""
        slots = self._slots
        if free := slots.free + self._kept:
            room = free + ahead - waiting
        else:  # only a queue that has a message can join the line
            room = max(ahead, 1) - waiting if self._fetched_at != slots.turns else 0
        if room <= 0:
            slots.resting.add(self)
        return room

    def has_fetched(self) -> None:
        """Note that it has had its chance to fetch in this turn."""
        self._fetched_at = self._slots.turns

    def keep_place(self) -> None:
        """Note that its waiting messages went back to the group, and that it still wants its turn."""
        self.has_handed_back = True
        self.has_fetched()

    def take(self) -> bool:
        """Take a slot, or else join the line."""
        slots = self._slots
        if self._kept:
            self._kept -= 1
        elif slots.free:
            slots.free -= 1
        else:
            slots.line[self] = None
            return False
        self.has_handed_back = False
        slots.watch()
        return True

    def keeps(self, *, in_turn: bool) -> bool:
        """After a call, whether the next may have its slot. With `in_turn`, not if other partitions wait either."""
        slots = self._slots
        if len(slots.line) > (not in_turn and self in slots.line):
            return False
        slots.turn()
        slots.watch()
        return True

    def give(self) -> None:
        """Return a slot. The caller then begins its own waiting calls."""
        slots = self._slots
        if (first := next(iter(slots.line), None)) is not None:
            del slots.line[first]
        if first is None or (first is self and not slots.line):
            slots.free += 1
        else:
            first._kept += 1
            slots.resting.add(first)
        slots.turn()

    def wake(self) -> None:
        """Let the queue use its room, and pass on the slots that it leaves."""
        self._start()
        if self._kept and self.has_handed_back:
            self.has_handed_back = False
            self._slots.loop.call_later(PATIENCE, self.wake)
            return
        kept, self._kept = self._kept, 0
        for _ in range(kept):
            self.give()

    def close(self) -> None:
        """Leave the slots."""
        self._slots.shares.discard(self)
        self._slots.line.pop(self, None)
