"""Reads a queue backwards from its end, as far as a budget allows."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from itertools import zip_longest

import msgspec

from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver, QueueInfo
from openmessaging.runtime.positions import READ_MESSAGES, end_of, messages_of

BYTES_PER_MESSAGE = 4096
"""A body counts against the budget as one more message for each so many bytes."""
_FEW, _TOO_MANY = 100, 2000
"""The range of one read grows after fewer messages than the first, and shrinks after more than the second."""


class _Rest(msgspec.Struct):
    """The offsets of a partition that have not been read."""

    partition: int
    start: int
    end: int
    newest_ms: int = sys.maxsize
    span: int = 8
    """The offsets to read next. Those of Redis are times, and a table's have gaps, so this says little of a count."""


class Tail[T]:
    """The newest messages of a queue. Only what `take` makes of them is held, unless that is None.

    Args:
        info: None for a queue that does not exist.
        since_ms: earlier messages are of no interest.
        floors: nor are those before these offsets.
    """

    def __init__(
        self,
        driver: Driver,
        info: QueueInfo | None,
        take: Callable[[Message], T | None],
        since_ms: int = 0,
        floors: Sequence[int] = (),
    ) -> None:
        self.items: list[T] = []
        """Those of each partition are in order, the newest first."""
        self._driver, self._take, self._since_ms = driver, take, since_ms
        self._queue, offsets = (info.name, info.offsets) if info else ("", [])
        rests = (
            _Rest(number, max(start, floor or 0), end)
            for number, ((start, end), floor) in enumerate(zip_longest(offsets, floors[: len(offsets)]))
        )
        self._rests = [each for each in rests if each.start < each.end]
        self._spent = 0

    @property
    def horizon_ms(self) -> int:
        """All that was stored after this time has been read. 0: all of interest has."""
        return max((each.newest_ms for each in self._rests), default=0)

    async def extend(self, budget: int) -> None:
        """Go on until about `budget` messages have been read in all, and some of each partition."""
        while self._rests and (self._spent < budget or self.horizon_ms == sys.maxsize):
            rest = max(self._rests, key=lambda each: each.newest_ms)
            await self._read(rest)
            if rest.end <= rest.start or rest.newest_ms < self._since_ms:
                self._rests.remove(rest)
            await asyncio.sleep(0)

    async def _read(self, rest: _Rest) -> None:
        low = offset = max(rest.start, rest.end - rest.span)
        items: list[T] = []
        cost, oldest_ms = 0, rest.newest_ms
        while offset < rest.end:
            if cost > _TOO_MANY:
                rest.span = max(1, (rest.end - low) // 16)
                return
            read = await self._driver.read(self._queue, rest.partition, offset, min(rest.end - offset, READ_MESSAGES))
            offset = end_of(read) if read else rest.end
            for message in messages_of(read):
                if (message.offset or 0) < rest.end:
                    cost += 1 + len(message.data) // BYTES_PER_MESSAGE
                    oldest_ms = min(oldest_ms, at_ms := stored_ms(message))
                    if at_ms >= self._since_ms and (item := self._take(message)) is not None:
                        items.append(item)
        self.items += reversed(items)
        self._spent += cost
        rest.end, rest.newest_ms = low, oldest_ms
        if cost < _FEW:
            rest.span *= 4
        if not cost and low > rest.start:
            earlier = await self._driver.read_before(self._queue, rest.partition, low)
            rest.end = rest.start if earlier is None else min(low, end_of([earlier]))
