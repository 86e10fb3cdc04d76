"""Emulated priorities: the side queue `QUEUE.oms-priority-9` holds the messages of priority 9, and has the queue's
groups."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.emulation.holding import HoldingSource, HoldingSubscription, create_missing, never_dead
from openmessaging.drivers.emulation.lanes import (
    LOOK_EVERY,
    OTHER_PRIORITIES,
    PATIENCE,
    Lane,
    PrioritySubscription,
    partition_of,
)
from openmessaging.drivers.emulation.layer import log_obstacle, outline
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.side_queues import SideQueueLayer, described, is_side_queue
from openmessaging.model.driver.replay import Delivery
from openmessaging.model.driver.settings import BACKLOG_LIMITS
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException, unless_missing
from openmessaging.model.spi import (
    Capability,
    DelayedInfo,
    Driver,
    GroupConfig,
    GroupInfo,
    OutgoingBatch,
    Placement,
    QueueInfo,
    Subscription,
    SubscriptionSpec,
)

logger = logging.getLogger("openmessaging.emulation")

_SUFFIXES = {priority: f".oms-priority-{priority}" for priority in OTHER_PRIORITIES}
_INHERITED = ("retention", "retention_age", "retention_bytes", "deduplication_window", *BACKLOG_LIMITS)
"""The settings that a side queue inherits from its queue. A driver can name more."""
_DESCRIBED_FOR = 5.0
"""Seconds for which a producer caches a queue's description."""


def _priorities(suffixes: frozenset[str]) -> list[int]:
    return [priority for priority, suffix in _SUFFIXES.items() if suffix in suffixes]


class PriorityLayer(SideQueueLayer):
    """The emulation of priorities. Side queues appear as the priority partitions of their queue."""

    provides = frozenset((Capability.PRIORITY,))

    def __init__(self, inner: Driver, adds: frozenset[Capability], look_every: float = LOOK_EVERY) -> None:
        super().__init__(inner, adds, _SUFFIXES.values(), look_every)
        self._inherited = (*_INHERITED, *inner.traits.inherited_settings)
        self._queues: dict[str, tuple[float, QueueInfo]] = {}
        self._partitions: dict[str, int] = {}
        """The partition counts of side queues, which do not change when their queue gains partitions."""

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it has one
        """Return why priorities cannot be emulated."""
        if Capability.EXTEND_LEASE not in inner.capabilities:
            return "its leases cannot be extended"
        return log_obstacle(inner)

    async def _in_use(self, queue: str) -> dict[int, str]:
        return {priority: queue + _SUFFIXES[priority] for priority in _priorities(await self.sides.of(queue))}

    # Sending

    def diverts(self, batch: OutgoingBatch) -> bool:
        """Return whether a batch has a priority."""
        return batch.priority is not None

    async def diverted(self, batch: OutgoingBatch) -> list[OutgoingBatch]:
        """Return the batch for its side queue."""
        queue, suffix = batch.destination, _SUFFIXES.get(batch.priority or 0)
        info = await self._recent(queue)
        # A table ignores priorities, and a named producer's numbers count per queue.
        if suffix is None or info.config.get("compact") or (batch.unique is not None and batch.unique.key is None):
            return [replace(batch, priority=None)]
        await self.sides.provide(queue, suffix, partial(self._make, queue, queue + suffix))
        partition = None if batch.partition is None else batch.partition % self._partitions[queue + suffix]
        return [replace(batch, destination=queue + suffix, partition=partition, priority=None)]

    def placed(self, batch: OutgoingBatch, parts: Sequence[OutgoingBatch], first: Placement) -> Placement:
        """Return the placement in the priority partition."""
        if batch.priority is None or parts[0].destination == batch.destination:
            return first
        partitions = self._queues[batch.destination][1].partitions
        return replace(first, partition=partition_of(batch.priority, first.partition, partitions))

    async def _recent(self, queue: str) -> QueueInfo:
        now = asyncio.get_running_loop().time()
        if queue not in self._queues or self._queues[queue][0] < now:
            count = await partitions_of(self.inner, queue)  # creates it, or leaves that to the first message
            if (info := await described(self.inner, queue)) is None:
                await create_missing(self.inner, queue, int(count), {})  # without its partitioner
            self._queues[queue] = now + _DESCRIBED_FOR, info or await outline(self.inner, queue)
        return self._queues[queue][1]

    async def _make(self, queue: str, side: str) -> bool:
        main, info, created = await outline(self.inner, queue), await described(self.inner, side), False
        if info is None:
            settings = {name: main.config[name] for name in self._inherited if main.config.get(name) is not None}
            try:
                created = await create_missing(self.inner, side, main.partitions, settings)
            except OMSUnsupportException:  # the system reports settings that only its operators can choose
                created = await create_missing(self.inner, side, main.partitions, {})
            info = await outline(self.inner, side)
        if created:
            logger.warning("only task workers and consumers that emulate priorities get the messages in %s", side)
        self._partitions[side] = info.partitions
        # The system deletes messages once all existing groups have consumed them.
        if info.config.get("retention") != "keep":
            for group in sorted(set(main.groups) - set(info.groups)):
                with unless_missing():
                    stored = await self.inner.describe_group(queue, group)
                    if not stored.config.broadcast:
                        await (await self._subscribe(side, _spec_of(stored), "earliest", stored)).close()
        return created

    # Receiving

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a group on a queue and on its side queues, also on those that appear later."""
        queue = spec.destination
        if is_side_queue(queue):
            return await self.inner.subscribe(spec)
        in_use = await self._in_use(queue)
        stored = await self._stored(spec) if in_use else None
        # An existing group starts a side queue at its beginning. Side queues are joined first, so that a crash in
        # between cannot change a new group's start.
        start = spec.config.start if stored is None and not spec.config.start.startswith("offset:") else "earliest"
        lanes: list[Lane] = []
        try:
            for priority, side in in_use.items():
                lanes.append(await self._lane(spec, priority, start, stored))
                lanes[-1].patience = await self._patience(side, spec.group)
            patience = await self._patience(queue, spec.group) if lanes else 0.0
            inner = await self.subscribe_below(spec)
        except BaseException:
            for lane in lanes:
                await lane.close()
            raise

        async def join(priority: int) -> Lane:
            return await self._lane(spec, priority, "earliest", await self._stored(spec))

        def found(suffixes: frozenset[str]) -> None:
            subscription.include(_priorities(suffixes))

        unwatch = partial(self.sides.unwatch, queue, found)
        subscription = PrioritySubscription(self, inner, join, unwatch, self.sides.look_every)
        for lane in subscription.lanes.values():
            lane.patience = patience
        for lane in lanes:
            subscription.add(lane)
        self.sides.watch(queue, found)
        return subscription

    async def _stored(self, spec: SubscriptionSpec) -> GroupInfo | None:
        if not spec.broadcast:
            with unless_missing():
                return await self.inner.describe_group(spec.destination, spec.group)
        return None

    async def _patience(self, queue: str, group: str) -> float:
        with suppress(OMSRuntimeException):
            info = await self.inner.describe_group(queue, group)
            return PATIENCE if info.lag > info.in_flight + info.retrying and not info.paused else 0.0
        with suppress(OMSRuntimeException):
            return PATIENCE if (await outline(self.inner, queue)).messages else 0.0
        return 0.0

    async def _lane(self, spec: SubscriptionSpec, priority: int, start: str, stored: GroupInfo | None) -> Lane:
        # Systems that store no settings with a group report the defaults.
        if stored is not None and not spec.update and stored.config != GroupConfig():
            spec = replace(spec, config=stored.config)
        if spec.config.order == "key":
            text = "the group %s of %s keeps the order of a key only among messages of one priority"
            logger.warning(text, spec.group, spec.destination)
        partitions = await partitions_of(self.inner, spec.destination)
        inner = await self._subscribe(spec.destination + _SUFFIXES[priority], spec, start, stored)
        source = HoldingSource(inner, spec.config.invisible_time)
        return Lane(priority, HoldingSubscription(self, source, spec), partitions)

    async def _subscribe(self, side: str, spec: SubscriptionSpec, start: str, stored: GroupInfo | None) -> Subscription:
        config = replace(never_dead(spec.config), start=start)
        inner = await self.subscribe_below(replace(spec, destination=side, config=config, update=True))
        try:
            if stored is not None and stored.paused:
                await self.inner.pause_group(side, spec.group, True)
            if stored is not None and stored.rate_limit is not None:
                await self.inner.limit_group(side, spec.group, stored.rate_limit)
        except BaseException:
            await inner.close()
            raise
        return inner

    # Browsing

    async def _located(self, queue: str, partition: int) -> tuple[str | None, int]:
        """Map a partition or priority partition to its real queue and partition; the queue is None for an unused
        priority."""
        count = 1
        if partition > 0:
            count = self.inner.recent_partition_count(queue) or await partitions_of(self.inner, queue)
        rank, own = divmod(partition, count)
        if not 0 < rank <= len(OTHER_PRIORITIES) or not (in_use := await self._in_use(queue)):
            return queue, partition
        side = in_use.get(OTHER_PRIORITIES[rank - 1])
        return side if side is not None and own < await partitions_of(self.inner, side) else None, own

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read a partition or a priority partition."""
        queue, own = await self._located(destination, partition)
        if queue is None:
            await asyncio.sleep(min(wait, 1.0))
            return []
        found = await self.inner.read(queue, own, offset, max_messages, wait)
        if queue == destination:
            return found
        return [replace(each, destination=destination, partition=partition) for each in found]

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """Return the batch before an offset."""
        queue, own = await self._located(destination, partition)
        found = None if queue is None else await self.inner.read_before(queue, own, offset)
        return None if found is None else replace(found, destination=destination, partition=partition)

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """Return the first offset stored at or after a time."""
        queue, own = await self._located(destination, partition)
        return 0 if queue is None else await self.inner.find_time(queue, own, timestamp_ms)

    # Administration

    async def describe_queue(self, name: str) -> QueueInfo:
        """Describe a queue with its priority partitions."""
        info = await self.inner.describe_queue(name)
        sides = {
            priority: await self.inner.describe_queue(side) for priority, side in (await self._in_use(name)).items()
        }
        if not sides:
            return info
        count = info.partitions
        return replace(
            info,
            messages=info.messages + sum(side.messages for side in sides.values()),
            delayed=info.delayed + sum(side.delayed for side in sides.values()),
            offsets=[*info.offsets, *_spread({at: side.offsets for at, side in sides.items()}, count, (0, 0))],
            lanes=[(partition, priority) for priority in OTHER_PRIORITIES for partition in range(count)],
        )

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change the settings of a queue and of its side queues."""
        await self.inner.update_queue(name, config)
        if inherited := {setting: config[setting] for setting in self._inherited if setting in config}:
            for side in await self.own_sides(name):
                await self.inner.update_queue(side, inherited)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group over all priorities."""
        info = await self.inner.describe_group(queue, group)
        return await self._whole(info, await self._in_use(queue))

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue, over all priorities."""
        groups = await super().list_groups(queue)
        in_use = {name: await self._in_use(name) for name in {info.queue for info in groups}}
        return [await self._whole(info, in_use[info.queue]) for info in groups]

    async def _whole(self, info: GroupInfo, in_use: dict[int, str]) -> GroupInfo:
        floors: dict[int, list[int]] = {}
        for priority, side in in_use.items():
            part: GroupInfo | None = None
            with unless_missing():
                part = await self.inner.describe_group(side, info.name)
            if part is None:  # none of its consumers has joined yet
                stored = await self.inner.describe_queue(side)
                firsts = [first for first, _ in stored.offsets]
                part = replace(info, lag=stored.messages, in_flight=0, retrying=0, floors=firsts, oldest_ms=None)
            floors[priority] = part.floors
            info = replace(
                info,
                lag=info.lag + part.lag,
                in_flight=info.in_flight + part.in_flight,
                retrying=info.retrying + part.retrying,
                oldest_ms=min(filter(None, (info.oldest_ms, part.oldest_ms)), default=None),
            )
        return replace(info, floors=[*info.floors, *_spread(floors, len(info.floors), 0)]) if floors else info

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Move a group in all priorities."""
        in_use = await self._in_use(queue)
        count = await partitions_of(self.inner, queue) if in_use else 0
        await self.inner.seek_group(queue, group, to[:count] if in_use and not isinstance(to, str) else to)
        for priority, side in in_use.items():
            at = partition_of(priority, 0, count)
            own = to if isinstance(to, str) else to[at : at + await partitions_of(self.inner, side)]
            if any(each is not None for each in own):
                if group not in (await self.inner.describe_queue(side)).groups:
                    stored = await self.inner.describe_group(queue, group)
                    await (await self._subscribe(side, _spec_of(stored), "earliest", stored)).close()
                with unless_missing():
                    await self.inner.seek_group(side, group, own)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group in all priorities."""
        await self.inner.delete_group(queue, group)
        for side in await self.own_sides(queue):
            with unless_missing():
                await self.inner.delete_group(side, group)

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause or resume a group in all priorities."""
        await self.inner.pause_group(queue, group, paused)
        for side in await self.own_sides(queue):
            with unless_missing():
                await self.inner.pause_group(side, group, paused)
        return await self.describe_group(queue, group)

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Set a group's rate limit, which applies to each priority separately."""
        await self.inner.limit_group(queue, group, rate_limit)
        for side in await self.own_sides(queue):
            with unless_missing():
                await self.inner.limit_group(side, group, rate_limit)
        return await self.describe_group(queue, group)

    async def cancel_delayed(self, destination: str, message_id: str) -> bool:
        """Cancel a delayed message of any priority."""
        queues = [destination, *await self.own_sides(destination)]
        return any([await self.inner.cancel_delayed(queue, message_id) for queue in queues])

    async def reschedule_delayed(self, destination: str, message_id: str, due_ms: int) -> bool:
        """Change the due time of a delayed message of any priority."""
        queues = [destination, *await self.own_sides(destination)]
        return any([await self.inner.reschedule_delayed(queue, message_id, due_ms) for queue in queues])

    async def find_delayed(self, destination: str, message_id: str) -> DelayedInfo | None:
        """Return a delayed message of any priority."""
        for queue in (destination, *await self.own_sides(destination)):
            if (found := await self.inner.find_delayed(queue, message_id)) is not None:
                return replace(found, queue=destination)
        return None

    async def list_delayed(self, destination: str, maximum: int) -> list[DelayedInfo]:
        """Return messages of all priorities that are not due yet."""
        found = await self.inner.list_delayed(destination, maximum)
        for side in await self.own_sides(destination):
            found += [replace(each, queue=destination) for each in await self.inner.list_delayed(side, maximum)]
            found.sort(key=lambda each: each.due_ms)
        return found[:maximum]


def _spec_of(group: GroupInfo) -> SubscriptionSpec:
    return SubscriptionSpec(group.queue, group.name, group.config)


def _spread(values: dict[int, list[Any]], partitions: int, missing: object) -> Iterable[Any]:
    """Yield a value for each priority partition, in the order of their numbers."""
    for priority in OTHER_PRIORITIES:
        yield from [*values.get(priority, ()), *[missing] * partitions][:partitions]
