"""An index by id of the delayed messages in a side queue, held in memory and brought up to date before each use."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from itertools import takewhile

from openmessaging.drivers.emulation.holding import records_of
from openmessaging.drivers.emulation.layer import outline
from openmessaging.model.errors import unless_missing
from openmessaging.model.message import Record
from openmessaging.model.spi import Driver, GroupInfo
from openmessaging.model.timing import DelayedInfo

_AT_ONCE = 500


class Parked:
    """The messages of a side queue that `group` has yet to move. `describe` tells what one of them waits for.

    Messages may be settled out of order. A driver that knows which has `is_settled(queue, group, offset)`.
    """

    def __init__(self, native: Driver, side: str, group: str, describe: Callable[[Record], DelayedInfo]) -> None:
        self._native = native
        self._side = side
        self._group = group
        self._describe = describe
        self._found: dict[str, tuple[int, DelayedInfo]] = {}
        """Each with its offset, in their order."""
        self._position = 0
        self._lock = asyncio.Lock()

    async def find(self, message_id: str) -> DelayedInfo | None:
        """Return a message if it still waits here. Raises `Code.DESTINATION_NOT_FOUND` if the side queue is missing."""
        async with self._lock:
            group = None
            with unless_missing():  # no consumer has run yet
                group = await self._native.describe_group(self._side, self._group)
            await self._catch_up(group)
            offset, info = self._found.get(message_id, (0, None))
        if info is None or group is None:
            return info
        if (is_settled := getattr(self._native, "is_settled", None)) is not None:
            return None if await is_settled(self._side, self._group, offset) else info
        # RabbitMQ's lag leaves out what waits for a redelivery, but that comes before the due time.
        return info if group.lag or info.due_ms > time.time_ns() // 1_000_000 else None

    async def _catch_up(self, group: GroupInfo | None) -> None:
        start, end = (await outline(self._native, self._side)).offsets[0]
        if end < self._position:  # it was made again
            self._found, self._position = {}, 0
        if group is not None and self._native.traits.group_offsets != "none":
            start = max([start, *group.floors])
        for message_id, _ in list(takewhile(lambda pair: pair[1][0] < start, self._found.items())):
            del self._found[message_id]
        while (offset := max(self._position, start)) < end:
            deliveries = await self._native.read(self._side, 0, offset, _AT_ONCE)
            if not deliveries:
                return
            for delivery in deliveries:
                for at, record in records_of(delivery):
                    info = self._describe(record)
                    self._found.pop(info.message_id, None)
                    self._found[info.message_id] = at, info
                self._position = delivery.base_offset + delivery.last
