"""Tables over a system that can be browsed, and `compact=True` where the system does not compact.

The runtime keeps such a table in memory (`runtime/aio/consuming/table.py`). This layer tells it when that copy is
invalid, and gives this client read-your-writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.emulation.layer import Layer, outline
from openmessaging.drivers.emulation.settings import StoredSettings
from openmessaging.drivers.emulation.state import keeps_for_ever
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.driver.replay import Delivery, TableView
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSUnsupportException, bad_argument
from openmessaging.model.spi import Capability, Done, Driver, OutgoingBatch, Placement, QueueInfo

_COMPACTION = ("compact", "tombstone_age")
_CHECK_EVERY = 1.0
"""Seconds between checks that another client has not purged or replaced the queue of a view."""
_READABLE_WITHIN = 5.0
"""Seconds that a read waits for a message which this client has stored."""
_REMEMBERED = 10_000
"""The most partitions whose last write is remembered."""


class _View(msgspec.Struct):
    queue: str
    offsets: list[tuple[int, int]]
    checked: float


def _kept(config: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a queue that keeps everything in place of a compacted one."""
    others = {name: value for name, value in config.items() if name not in _COMPACTION}
    return {**others, "retention": "keep"}


def _has_shrunk(before: Sequence[tuple[int, int]], now: Sequence[tuple[int, int]]) -> bool:
    """Return whether a queue's partition count has changed, or one of its partitions was truncated or purged."""
    if len(before) != len(now):
        return True
    return any(
        end < old_end or old_first < old_end <= first
        for (old_first, old_end), (first, end) in zip(before, now, strict=True)
    )


class TableLayer(Layer):
    """The emulation of tables."""

    provides = frozenset((Capability.TABLE,))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self._settings = StoredSettings(self.native, "table")
        self._views: dict[int, _View] = {}
        self._view_ids = count(1)
        self._written: dict[tuple[str, int], int] = {}
        """By queue and partition, the offset of the last message that this client has stored and not yet read."""

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it has one
        """Return why tables cannot be emulated."""
        browses = {Capability.BROWSE, Capability.ADMIN} <= inner.capabilities
        if not browses and not inner.traits.browses_kept_queues:
            return "its queues cannot be read without consuming them"
        if not keeps_for_ever(inner):
            return "it deletes every message after some time, also the newest of a key"
        return None

    # Views

    async def open_view(self, destination: str) -> TableView:
        """Open a view. It does not hold back compaction, and is valid until the queue is purged or replaced."""
        offsets = (await outline(self.inner, destination)).offsets
        view_id = next(self._view_ids)
        self._views[view_id] = _View(destination, offsets, asyncio.get_running_loop().time())
        return TableView(view_id, offsets)

    async def renew_view(self, view_id: int) -> None:
        """Raise `Code.BAD_PARAMETER` if the queue was purged or replaced since the view was opened."""
        view, now = self._views.get(view_id), asyncio.get_running_loop().time()
        if view is not None and now > view.checked + _CHECK_EVERY:
            offsets = (await outline(self.inner, view.queue)).offsets
            if _has_shrunk(view.offsets, offsets):
                self._views.pop(view_id, None)
            view.offsets, view.checked = offsets, now
        if view_id not in self._views:
            raise bad_argument(f"the view {view_id} has expired or was closed", next_step="Read the table again")

    async def close_view(self, view_id: int) -> None:
        """Close a view."""
        self._views.pop(view_id, None)

    def _emptied(self, queue: str) -> None:
        self._views = {view_id: view for view_id, view in self._views.items() if view.queue != queue}
        self._written = {place: offset for place, offset in self._written.items() if place[0] != queue}

    # Reading one's own writes

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset, waiting for this client's own writes: a transaction marker or a replica may lag behind a
        send."""
        place = destination, partition
        written = self._written.get(place, -1)
        found = await self.inner.read(destination, partition, offset, max_messages, wait)
        if not found and written >= offset:
            found = await self.inner.read(destination, partition, offset, max_messages, _READABLE_WITHIN)
        if not found and self._written.get(place) == written:
            del self._written[place]
        return found

    def _note(self, batch: OutgoingBatch, placement: Placement) -> None:
        if placement.base_offset >= 0 and placement.original is None:
            if len(self._written) >= _REMEMBERED:
                del self._written[next(iter(self._written))]
            self._written[batch.destination, placement.partition] = placement.base_offset + batch.batch.count - 1

    def _noted(self, batches: Sequence[OutgoingBatch], placements: list[Placement]) -> list[Placement]:
        for batch, placement in zip(batches, placements, strict=True):
            if batch.timing is None:
                self._note(batch, placement)
        return placements

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches."""
        return self._noted(batches, await self.inner.send(batches))

    async def commit_below(
        self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]
    ) -> list[Placement]:
        """Store batches and acknowledge messages atomically."""
        return self._noted(batches, await self.inner.commit(batches, settlements))

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        self.inner.submit(batch, done if batch.timing is not None else partial(self._submitted, batch, done))

    def _submitted(
        self, batch: OutgoingBatch, done: Done, placement: Placement | None, failure: BaseException | None
    ) -> None:
        if placement is not None:
            self._note(batch, placement)
        done(placement, failure)

    # Administration

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue. One that the system cannot compact keeps all its messages."""
        await self._configure(name, config, partial(self.inner.create_queue, name, partitions))

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings, as `create_queue` sets them."""
        await self._configure(name, config, partial(self.inner.update_queue, name))

    async def _configure(
        self, queue: str, config: dict[str, Any], apply: Callable[[dict[str, Any]], Awaitable[None]]
    ) -> None:
        try:
            await apply(config)
        except OMSUnsupportException:
            if not config.get("compact"):
                raise
            await apply(_kept(config))
            await self._settings.change(queue, {"compact": True})

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue."""
        return await self._with_settings(name, await self.inner.describe_queue(name))

    async def outline_queue(self, name: str) -> QueueInfo:
        """Describe a queue as `outline` does."""
        return await self._with_settings(name, await outline(self.inner, name))

    async def _with_settings(self, name: str, info: QueueInfo) -> QueueInfo:
        if "compact" in info.config or info.config.get("retention") != "keep":
            return info
        return replace(info, config=info.config | await self._settings.of(name))

    async def purge_queue(self, name: str) -> int:
        """Delete all messages of a queue."""
        purged = await self.inner.purge_queue(name)
        self._emptied(name)
        return purged

    async def delete_queue(self, name: str) -> None:
        """Delete a queue."""
        await self.inner.delete_queue(name)
        self._emptied(name)
        await self._settings.change(name, {}, anew=True)

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Check the uses with the underlying driver, replacing `compact` by unlimited retention if the system refuses
        it."""
        found = await self.inner.check_uses(uses)
        tables = {use.queue for use in uses if use.settings and use.settings.get("compact")}
        if not tables or not any(problem.fatal for problem in found):
            return found
        kept = [
            replace(use, settings=_kept(use.settings)) if use.settings and use.queue in tables else use for use in uses
        ]
        instead = await self.inner.check_uses(kept)
        if sum(problem.fatal for problem in instead) >= sum(problem.fatal for problem in found):
            return found
        reason = f"this system does not compact, so {', '.join(sorted(tables))} will keep every message"
        return [*instead, Problem(reason, "Watch the disk, or use a system that compacts", fatal=False)]

    async def close(self) -> None:
        """Close the driver."""
        await self._settings.state.close()
        await self.inner.close()
