"""Emulated per-key order, for systems that deliver a group's messages to any of its consumers. `turns.py` decides when
a message may be delivered."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.emulation.holding import LONGER, HoldingSource, HoldingSubscription, records_of
from openmessaging.drivers.emulation.layer import Layer, log_obstacle, native_of
from openmessaging.drivers.emulation.replica import View
from openmessaging.drivers.emulation.state import SharedState, shared_state, state_obstacle
from openmessaging.drivers.emulation.turns import Place, Progress, Turns
from openmessaging.drivers.mapping import is_expired
from openmessaging.drivers.repeating import repeat
from openmessaging.model import dead_letter
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, unless_missing
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, Driver, GroupConfig, GroupInfo, Subscription, SubscriptionSpec
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.emulation")

ORDER_QUEUE = "oms-order"
"""The log in which the consumers of ordered groups share their progress."""
MAX_WAITING = 1_000
"""The limit of messages that one consumer buffers behind earlier messages of their keys."""
_MARK, _MOST_DELIVERIES = 1_500_000_000, 100_000_000
"""An ordered group's delivery limit is stored with `_MARK` added. So the system never applies it, and consumers that
join learn of the order from the group itself."""
_PROGRESS_TTL = 7 * 86_400.0
_READ_AT_ONCE = 500
_SHARE_EVERY = 0.02
_FIRST_POLL, _LAST_POLL = 0.01, 0.25
"""The range of the polling interval for the shared progress, in seconds, while a message waits for another consumer."""
_FLOORS_BLOCKED, _FLOORS_FLOWING = 0.5, 10.0
"""Seconds between reads of the committed offsets: while messages are blocked, and otherwise."""
_IDLE = 1.0
"""Seconds without a pull after which a consumer with no message in flight releases its buffered messages."""
Gets = Callable[[Record], bool]
"""A predicate for whether a group receives a message of its queue. No message waits for one that it does not get."""


def _below(config: GroupConfig) -> GroupConfig:
    backoff = replace(config.backoff, max_delivery=_MARK + min(config.backoff.max_delivery, _MOST_DELIVERIES))
    return replace(config, order="none", invisible_time=config.invisible_time * LONGER, backoff=backoff)


def _above(config: GroupConfig) -> GroupConfig:
    deliveries = config.backoff.max_delivery - _MARK
    if not 0 < deliveries <= _MOST_DELIVERIES:
        return config
    backoff = replace(config.backoff, max_delivery=deliveries)
    return replace(config, order="key", invisible_time=round(config.invisible_time / LONGER, 6), backoff=backoff)


def _key_of(queue: str, group: str) -> str:
    return f"order/{queue}/{group}"


def _decoded(data: bytes | None) -> Progress:
    return Progress() if data is None else msgspec.msgpack.decode(data, type=Progress)


def _place(message: Received) -> Place:
    return message.partition, (message.record.headers or {})["offset"]


class OrderLayer(Layer):
    """The emulation of `order="key"`."""

    provides = frozenset((Capability.KEY_ORDER,))

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it has one
        """Return why order cannot be emulated."""
        if not {Capability.EXTEND_LEASE, Capability.NACK_DELAY} <= inner.capabilities:
            return "its leases cannot be extended"
        return log_obstacle(inner) or state_obstacle(native_of(inner))

    @property
    def _state(self) -> SharedState:
        return shared_state(self.native, ORDER_QUEUE)

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a group, in order if the consumer or the group's stored settings ask for it."""
        config = spec.config
        if not spec.update and not spec.broadcast:
            with suppress(OMSRuntimeException):  # `subscribe` below raises any real error
                stored = (await self.describe_group(spec.destination, spec.group)).config
                config = stored if stored.order == "key" else config
        if config.order != "key":
            return await self.inner.subscribe(spec)
        if not spec.broadcast:
            await self._state.update(lambda _: None)  # fail early if the account may not write the shared state
        gets = await self._filter_of(spec)
        inner = await self.subscribe_below(replace(spec, config=_below(config), update=True))
        spec = replace(spec, config=config)
        source = OrderingSource(self.inner, inner, spec, None if spec.broadcast else self._state, gets)
        return HoldingSubscription(self, source, spec)

    async def _filter_of(self, spec: SubscriptionSpec) -> Gets | None:
        """Return the filter that an existing group has in the system, if the driver has `group_filter`."""
        gets: Gets | None = None
        if not spec.broadcast and (group_filter := getattr(self.native, "group_filter", None)) is not None:
            with unless_missing():
                gets = await group_filter(spec.destination, spec.group)
        return gets

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Describe a group, with the settings that its consumers gave."""
        return _described(await self.inner.describe_group(queue, group))

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue."""
        return list(map(_described, await self.inner.list_groups(queue)))

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Seek a group, and reset its shared progress."""
        await self.inner.seek_group(queue, group, to)
        await self._void(_key_of(queue, group))

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group, and reset its shared progress."""
        ordered = (await self.describe_group(queue, group)).config.order == "key"
        await self.inner.delete_group(queue, group)
        if ordered:
            await self._void(_key_of(queue, group))

    async def _void(self, key: str) -> None:
        def next_epoch(view: View) -> None:
            view.put(key, msgspec.msgpack.encode(Progress(_decoded(view.get(key)).epoch + 1)), _PROGRESS_TTL)

        if (await self._state.view(max_age=0.0)).get(key) is not None:
            await self._state.update(next_epoch)

    def uses_below(self, uses: Sequence[Use]) -> Sequence[Use]:
        """Return the uses with the settings that ordered groups have in the system."""
        return [replace(use, config=_below(use.config)) if use.config.order == "key" else use for use in uses]

    async def problems(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions on the queue `oms-order`, and compacted queues, on which the order is weaker."""
        ordered = {use.queue for use in uses if use.config.order == "key"}
        compacted = sorted(ordered & {use.queue for use in uses if use.settings and use.settings.get("compact")})
        step = "Run one consumer of the group, or leave the queue uncompacted"
        reason = "on the compacted queue {}, a message may be handled while another consumer handles the older one"
        found = [Problem(reason.format(queue), step, fatal=False) for queue in compacted]
        return found + await self._state.problems(self.native) if ordered else []

    async def close(self) -> None:
        """Close the driver."""
        await self._state.close()
        await self.inner.close()


def _described(info: GroupInfo) -> GroupInfo:
    return replace(info, config=_above(info.config))


class OrderingSource(HoldingSource):
    """A source that delivers each message only after all earlier ones of its key are settled. `state` is None for a
    group of one consumer."""

    def __init__(
        self,
        driver: Driver,
        inner: Subscription,
        spec: SubscriptionSpec,
        state: SharedState | None,
        gets: Gets | None = None,
    ) -> None:
        super().__init__(inner, spec.config.invisible_time)
        self._driver = driver
        self._queue, self._group = spec.destination, spec.group
        self._state = state
        self._gets = gets
        self._key = _key_of(spec.destination, spec.group)
        self._turns: Turns[Received] = Turns()
        self._out: set[Received] = set()
        self._arrived: list[Received] = []
        self._fetching: asyncio.Task[None] | None = None
        self._sharing: asyncio.Task[None] | None = None
        self._unshared = False
        self._wake = asyncio.Event()
        self._idle: asyncio.Task[None] | None = None
        self._poll = _FIRST_POLL
        self._floors_at = self._fetched_at = 0.0

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as one is next in line for its key."""
        if self._idle is not None:
            self._idle.cancel()
        try:
            return await self._pull(maximum, self._loop.time() + wait)
        finally:
            if not self._closed:
                release = partial(self._on_idle, self._loop.time())
                self._idle = supervise("order-idle-release", partial(repeat, _IDLE, release))

    async def _pull(self, maximum: int, deadline: float) -> list[Received]:
        asked = False
        while not self._closed:
            self._wake.clear()
            if self._fetching is not None and self._fetching.done():
                fetching, self._fetching = self._fetching, None
                fetching.result()
                asked = asked and not self._arrived
            found = await self._next(maximum)
            if found:
                self._poll = _FIRST_POLL
                return found
            now = self._loop.time()
            left = max(deadline - now, 0.0)
            blocked = self._turns.waits_for_others()
            # Keep fetching slowly when the buffer is full, because the message that blocks all others may be delivered
            # here.
            room = len(self._turns.waiting) < MAX_WAITING or (blocked and now > self._fetched_at + _LAST_POLL)
            if self._fetching is None and room and (left or not asked):
                asked, self._fetched_at = True, now
                self._fetching = self._loop.create_task(self._fetch(maximum, min(left, _IDLE)))
            if not left and not (asked and self._fetching is not None):
                break
            pause = min(left or _IDLE, self._poll if blocked else _IDLE)
            self._poll = min(2 * self._poll, _LAST_POLL) if blocked else _FIRST_POLL
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._wake.wait()
        return []

    async def _fetch(self, maximum: int, wait: float) -> None:
        try:
            pulled = await super().pull(maximum, wait)
            self._arrived += pulled
        finally:
            self._wake.set()

    async def _next(self, maximum: int) -> list[Received]:
        """Update the known keys and progress, and return the buffered messages that are next in line."""
        turns = self._turns
        arrived, self._arrived = self._arrived, []
        for message in arrived:
            if (replaced := turns.arrive(_place(message), message.record.message_key, message)) is not None:
                self.let_go([replaced])
        if not turns.waiting:
            return []
        if turns.needs_floors or any(message.attempt > 1 for message in arrived):
            await self._learn_progress()  # the shared progress has their delivery counts
        await self._learn_queue(_FLOORS_FLOWING)
        found = self._take(maximum)
        if not found and turns.waits_for_others():
            await self._learn_progress()
            await self._learn_queue(_FLOORS_BLOCKED)
            found = self._take(maximum)
        if len(turns.waiting) > MAX_WAITING + maximum:
            self._release(turns.evict(MAX_WAITING))
        if any(message.attempt > 1 for message in found):
            await self._share()  # first, so that a message that kills its consumers is counted
        elif found:
            self._share_soon()
        return [message for message in found if message in self._out]

    async def _learn_progress(self) -> None:
        if self._state is not None:
            self._turns.learn(_decoded((await self._state.view(max_age=0.0)).get(self._key)))

    async def _learn_queue(self, floors_every: float) -> None:
        turns = self._turns
        doubted = turns.doubt()
        if turns.needs_floors or self._loop.time() > self._floors_at + floors_every:
            floors = (await self._driver.describe_group(self._queue, self._group)).floors
            self._floors_at = self._loop.time()
            self._drop(turns.learn_floors(floors))
        if doubted:
            await self._share()
        stuck: set[int] = set()
        while unread := {number: start for number, start in turns.unread().items() if number not in stuck}:
            for number, start in unread.items():
                deliveries = await self._driver.read(self._queue, number, start, _READ_AT_ONCE)
                if not deliveries:  # a lagging replica or a purge: a later read or the committed offsets resolve it
                    stuck.add(number)
                    continue
                keys = [
                    (offset, record.message_key)
                    for delivery in deliveries
                    for offset, record in records_of(delivery)
                    if not dead_letter.is_for_another(record.properties or {}, self._queue, self._group)
                    and (self._gets is None or self._gets(record))
                ]
                turns.learn_keys(number, start, deliveries[-1].base_offset + deliveries[-1].last, keys)

    def _take(self, maximum: int) -> list[Received]:
        self._renew(self._invisible_time * 0.9)  # after a pause of this process, other consumers may have them
        found = []
        for message, deliveries in self._turns.take(maximum):
            message.attempt = deliveries
            found.append(message)
        self._out.update(found)
        if Capability.EXPIRY in self._driver.capabilities:  # they may have expired while they waited
            now_ms = time.time_ns() // 1_000_000
            if expired := {message for message in found if is_expired(message.record, now_ms)}:
                self._drop(list(expired))
                self._settled(list(expired))
                return [message for message in found if message not in expired]
        return found

    def _drop(self, messages: Sequence[Received]) -> None:
        with suppress(OMSRuntimeException):  # they come again, and are dropped again
            self.settle(messages, self.inner.ack)

    def _release(self, messages: Sequence[Received]) -> None:
        with suppress(OMSRuntimeException):  # their lease is over, which releases them too
            self.settle(messages, self.inner.release)

    def _on_idle(self, since: float) -> bool:
        """Release the buffered messages to the other consumers, and return whether more may need releasing.

        A consumer that is still processing keeps them for one invisible time.
        """
        if not self._turns.is_busy or self._loop.time() > since + self._invisible_time:
            arrived, self._arrived = self._arrived, []
            self._release(self._turns.evict(0) + arrived)

        is_fetching = self._fetching is not None and not self._fetching.done()
        return bool(self._turns.waiting or self._arrived or is_fetching)

    # Settling

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Acknowledge messages durably, and unblock the next message of each key."""
        try:
            await super().acknowledge(messages)
        except OMSRuntimeException:
            self._given_up(messages, counted=True)
            raise
        self._settled(messages)

    def committed(self, messages: Sequence[Received]) -> None:
        """Unblock the next message of each key, after a transaction has acknowledged these."""
        super().committed(messages)
        self._settled(messages)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Nack messages. Later messages of their keys stay blocked."""
        self._given_up(messages, counted)
        await self._share()  # first, so that the next consumer knows their delivery counts
        await super().nack(messages, delay, counted)

    def lose(self, gone: Callable[[Received], bool]) -> None:
        """Drop messages whose underlying lease has expired."""
        waiting = self._turns.waiting
        for place in [place for place, (_, message) in waiting.items() if gone(message)]:
            del waiting[place]
        self._arrived = [message for message in self._arrived if not gone(message)]
        self._given_up([message for message in self._out if gone(message)], counted=True)
        super().lose(gone)

    def _settled(self, messages: Sequence[Received]) -> None:
        for message in messages:
            if message in self._out:
                self._out.remove(message)
                self._turns.settle(_place(message))
        self._wake.set()
        self._share_soon()

    def _given_up(self, messages: Sequence[Received], counted: bool) -> None:
        for message in messages:
            if message in self._out:
                self._out.remove(message)
                self._turns.give_up(_place(message), counted)
        self._wake.set()

    # Sharing

    def _share_soon(self) -> None:
        self._unshared = True
        if self._state is not None and not self._closed and (self._sharing is None or self._sharing.done()):
            self._sharing = supervise("order-progress", self._share_all)

    async def _share_all(self) -> None:
        self._unshared = True  # After a restart, the last attempt may have been lost.
        while self._unshared:
            size_bytes = await self._share()
            await asyncio.sleep(_SHARE_EVERY + size_bytes / 200_000)

    async def _share(self) -> int:
        """Merge this consumer's progress into the shared one, and return the size of that in bytes."""

        def merge(view: View) -> int:
            self._turns.learn(_decoded(view.get(self._key)))
            data = msgspec.msgpack.encode(self._turns.progress())
            view.put(self._key, data, _PROGRESS_TTL)
            return len(data)

        self._unshared = False
        try:
            return 0 if self._state is None else await self._state.update(merge)
        except OMSRuntimeException as failure:
            level = logging.DEBUG if failure.code == Code.SERVICE_NOT_AVAILABLE else logging.WARNING
            logger.log(level, "the group %s of %s did not share its progress: %s", self._group, self._queue, failure)
            return 0

    async def close(self) -> None:
        """Share the final progress, release the buffered messages, and leave the group."""
        self._closed = True
        self._wake.set()
        if self._idle is not None:
            self._idle.cancel()
        try:
            if self._sharing is not None and not self._sharing.done():
                self._sharing.cancel()
                await self._share()
        finally:
            await super().close()
            if self._fetching is not None:
                await asyncio.gather(self._fetching, return_exceptions=True)
