"""Keeps a store from deleting messages that its groups have consumed and a mirror has not copied yet."""

from __future__ import annotations

import logging

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException
from openmessaging.model.spi import Driver, GroupConfig, QueueInfo, SubscriptionSpec

_LOG = logging.getLogger("openmessaging.mirror")
PREFIX = "mirror."


class Hold:
    """A mirror's group in one queue. It receives nothing, and is moved to what was copied."""

    def __init__(self, source: Driver, queue: str, name: str) -> None:
        self._source, self._queue, self._group = source, queue, PREFIX + name
        self._at: list[int] | None = None
        self._is_allowed = True

    async def move(self, info: QueueInfo, positions: dict[int, int]) -> None:
        """Hold the messages from a position in each partition on; all of them in a partition without one."""
        if not self._is_allowed:
            return
        try:
            if info.config.get("compact") or _is_consumed(info):  # a table keeps its tombstones for a group
                await self._seek([positions.get(number, 0) for number in range(len(info.offsets))])
            elif self._group in info.groups:  # as the only group, it would make the queue delete what was copied
                await self._source.delete_group(self._queue, self._group)
                self._at = None
        except OMSSecurityException:
            self._is_allowed = False
            text = (
                "%s may delete messages before they are copied: "
                "keeping them until then needs the rights `receive,manage` on the queue"
            )
            _LOG.warning(text, self._queue)

    async def _seek(self, offsets: list[int]) -> None:
        if offsets == self._at:
            return
        try:  # first, so that no group is made by a user who could never move it
            await self._source.seek_group(self._queue, self._group, offsets)
        except OMSDestinationException:
            subscription = await self._source.subscribe(SubscriptionSpec(self._queue, self._group, GroupConfig()))
            await subscription.close()
            await self._source.seek_group(self._queue, self._group, offsets)
            text = "%s now keeps its messages until they are copied. To end that: oms group delete %s %s"
            _LOG.warning(text, self._queue, self._queue, self._group)
        self._at = offsets


def _is_consumed(info: QueueInfo) -> bool:
    """Whether the queue deletes what its own groups have acknowledged."""
    deletes = info.config.get("retention", "consumed") == "consumed"
    return deletes and any(not group.startswith((PREFIX, "route-")) for group in info.groups)
