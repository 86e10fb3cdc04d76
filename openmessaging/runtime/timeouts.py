"""Driver wrappers that apply OPERATION_TIMEOUT.

A call that times out fails with `Code.REQUEST_TIMEOUT`. Sends are exempt: the producer times them.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property, partial
from inspect import iscoroutinefunction
from typing import Any, cast

import msgspec

from openmessaging.drivers.interface import complete_subscription, has_limits
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.driver.replay import Page, Refused
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import (
    Delivery,
    Driver,
    DriverFactory,
    OutgoingBatch,
    Placement,
    Subscription,
    SubscriptionSpec,
)
from openmessaging.runtime.partition_counts import PartitionCounts
from openmessaging.system.caller import Caller
from openmessaging.system.loops import is_awaitable

logger = logging.getLogger("openmessaging.driver")
MARGIN = 0.25
"""Seconds allowed for closing an unresponsive connection."""
GRACE = 0.5
"""Extra seconds that a fetch waits for messages already in transit."""
TIMED_BY_CALLER = frozenset({"send", "commit", "prepare"})
UNTIMED = frozenset({"heartbeat_jobs", "finish_jobs"})
"""A worker waits for these for as long as the store takes. Giving up would only make it ask again."""


async def open_bounded(factory: DriverFactory, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
    """Open a driver within OPERATION_TIMEOUT. Opening a local store has no limit.

    Raises what the driver raises, and OMSTimeOutException.
    """
    limit = TimeLimit(operation_timeout(attributes))
    if access_point.hosts:
        driver = await limit.call(factory.open, access_point, attributes)
    else:
        driver = await factory.open(access_point, attributes)

    if not has_limits(driver.traits):
        return cast(Driver, BoundedDriver(driver, limit))

    from openmessaging.runtime.limits import LimitedDriver  # Most systems have none.

    return cast(Driver, LimitedDriver(driver, limit))


class TimeLimit:
    """The time limit for the calls of one driver."""

    def __init__(self, timeout: float) -> None:
        self.timeout = timeout
        self.left: float | None = None
        """Once the access point is closing: seconds that all calls together may still take."""
        self.timed_out = False
        """Whether the last call timed out."""

    async def call(
        self, function: Callable[..., Awaitable[Any]], *arguments: Any, more: float = 0.0, **named: Any
    ) -> Any:
        """Await a call. Raises OMSTimeOutException after the limit plus `more` seconds."""
        allowed = (self.timeout if self.left is None else max(self.left, MARGIN)) + more
        loop = asyncio.get_running_loop()
        since = loop.time()
        try:
            async with asyncio.timeout(allowed) as timer:
                with Caller(loop.time, since + more):
                    result = await function(*arguments, **named)
        except TimeoutError:
            if not timer.expired():
                raise
            self.timed_out = True
            step = "Check the broker's health; the call may still have taken effect"
            waited = allowed - min(more, 0.0)  # What was taken off the limit was spent on the same call.
            raise error(Code.REQUEST_TIMEOUT, f"no answer within {waited:g} s", next_step=step) from None
        finally:
            if self.left is not None:
                self.left -= loop.time() - since
        self.timed_out = False
        return result

    async def end(self, function: Callable[[], Awaitable[object]]) -> None:
        """Await a close, only briefly if the last call already timed out."""
        allowed = MARGIN if self.timed_out else self.timeout if self.left is None else max(self.left, MARGIN)
        if not await _ends_within(allowed, function):
            self.timed_out = True
            logger.warning("closed without an answer within %g s", allowed)


async def _ends_within(seconds: float, function: Callable[[], Awaitable[object]]) -> bool:
    """Await a call, and return whether it ended in time.

    A late one is cancelled again and again, since each `finally` that closes something more may wait too.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    before, ours = task.cancelling(), 0
    timer: asyncio.TimerHandle

    def cancel() -> None:
        nonlocal ours, timer
        ours += 1
        task.cancel()
        timer = loop.call_later(MARGIN, cancel)

    timer = loop.call_later(seconds, cancel)
    try:
        await function()
    except asyncio.CancelledError:
        if not ours or task.cancelling() > before + ours:
            raise
    finally:
        timer.cancel()
        for _ in range(ours):
            task.uncancel()
    return not ours


class BoundedDriver:
    """A driver proxy that applies the timeout."""

    def __init__(self, inner: Driver, limit: TimeLimit) -> None:
        self.inner = inner
        self._limit = limit
        self.timeout = limit.timeout
        self.partition_counts = PartitionCounts()
        self.recent_partition_count = self.partition_counts.get

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.inner, name)
        if not callable(found):
            return found
        if name == "get_job":  # not a method, since only some drivers have it
            found = partial(self._get_job, found)
        elif name not in UNTIMED and iscoroutinefunction(found):
            found = partial(_as_caller if name in TIMED_BY_CALLER else self._limit.call, found)
        setattr(self, name, found)
        return found

    async def _get_job(
        self, get: Callable[..., Awaitable[Any]], queue: str, group: str | None, job_id: str, wait: float = 0.0
    ) -> Any:
        return await self._limit.call(get, queue, group, job_id, wait, more=max(wait, 0.0))

    @cached_property
    def job_table(self) -> BoundedJobTable | None:
        """The driver's job table, if it has one."""
        table = self.inner.job_table
        return None if table is None else BoundedJobTable(table, self._limit)

    def partition_count(self, destination: str) -> int | Awaitable[int]:
        """Number of partitions of a queue."""
        count = self.inner.partition_count(destination)
        if not is_awaitable(count):
            return count
        return self.partition_counts.fetch(destination, self._limit.call(_same, count))

    async def delete_queue(self, queue: str) -> None:
        """Delete a queue."""
        await self._delete(self.inner.delete_queue, queue)

    async def delete_namespace(self, namespace: str) -> None:
        """Delete a namespace."""
        await self._delete(self.inner.delete_namespace, namespace)

    async def _delete(self, delete: Callable[[str], Awaitable[None]], name: str) -> None:
        try:
            await self._limit.call(delete, name)
        finally:
            self.partition_counts.clear()

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Messages from an offset; waits at the end."""
        asked = destination, partition, offset, max_messages, wait
        found: list[Delivery] = await self._limit.call(self.inner.read, *asked, more=wait)
        return found

    async def read_page(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0, history: str = ""
    ) -> Page:
        """A page from an offset; waits at the end."""
        asked = destination, partition, offset, max_messages, wait, history
        found: Page = await self._limit.call(self.inner.read_page, *asked, more=wait)
        return found

    async def subscribe(self, spec: SubscriptionSpec) -> BoundedSubscription:
        """Join a consumer group."""
        subscription: Subscription = complete_subscription(await self._limit.call(self.inner.subscribe, spec))
        bounded = BoundedSubscription(subscription, self._limit)
        if self.inner.in_process or subscription.keeps_time:
            bounded.fetch = subscription.fetch  # type: ignore[method-assign]
        return bounded

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store all batches and settle all messages, or do none of it."""
        theirs = [
            msgspec.structs.replace(each, subscription=each.subscription.inner)
            if isinstance(each.subscription, BoundedSubscription)
            else each
            for each in settlements
        ]
        return await _as_caller(self.inner.commit, batches, theirs)

    def begin_to_close(self) -> None:
        """Make all remaining calls share one timeout."""
        self._limit.left = self.timeout
        self.inner.begin_to_close()

    async def close(self) -> None:
        """Close the driver."""
        await self._limit.end(self.inner.close)


class BoundedJobTable:
    """A `JobTable` proxy that applies the timeout. The calls of a worker's `JobSource` have none."""

    def __init__(self, inner: Any, limit: TimeLimit) -> None:
        self._inner = inner
        self._limit = limit

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        if name == "enqueue_directly":  # It is no method, since only some tables have it.
            found = partial(self._enqueue_directly, found)
        elif iscoroutinefunction(found):
            found = partial(self._limit.call, found)
        setattr(self, name, found)
        return found

    def _enqueue_directly(self, enqueue: Callable[..., Any], *arguments: Any) -> Callable[[], Awaitable[Any]] | None:
        began = time.monotonic()
        rest = enqueue(*arguments)
        return rest and self._in_time_left(rest, began)

    async def aenqueue_directly(self, *arguments: Any) -> Callable[[], Awaitable[Any]] | None:
        """Begin an enqueue in another event loop. The table bounds that part itself."""
        began = time.monotonic()
        rest = await self._inner.aenqueue_directly(*arguments)
        return rest and self._in_time_left(rest, began)

    def _in_time_left(self, rest: Callable[[], Awaitable[Any]], began: float) -> Callable[[], Awaitable[Any]]:
        spent = min(round(time.monotonic() - began), self._limit.timeout / 2)
        return partial(self._limit.call, rest, more=-spent)

    async def get(self, queue: str, job_id: str, wait: float) -> Any:
        """Return a job. The timeout begins when the wait for its end is over."""
        return await self._limit.call(self._inner.get, queue, job_id, wait, more=wait)


class BoundedSubscription:
    """A subscription proxy that applies the timeout."""

    def __init__(self, inner: Subscription, limit: TimeLimit) -> None:
        self.inner = inner
        self.in_flight_tracker = inner.in_flight_tracker
        """Copied, because every fetch reads it."""
        self._limit = limit

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.inner, name)
        if callable(found):
            setattr(self, name, found)
        return found

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Messages as soon as there are any; empty after `wait` seconds, also when the system does not answer."""
        try:
            async with asyncio.timeout(wait + GRACE) as timer:
                return await self.inner.fetch(max_messages, max_bytes, wait)
        except TimeoutError:
            if not timer.expired():
                raise
            return []

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Send dead letters back and settle them here, in one step."""
        asked = lease_id, offsets, target, max_redrives
        refused: list[Refused] = await self._limit.call(self.inner.move, *asked)
        return refused

    async def flush(self) -> None:
        """Wait until every settlement made so far is durable."""
        await self._limit.call(self.inner.flush)

    async def close(self) -> None:
        """Close the subscription."""
        await self._limit.end(self.inner.close)


async def _as_caller[T](function: Callable[..., Awaitable[T]], *arguments: Any, **named: Any) -> T:
    """Await a call that its caller times, and let the driver's retries know when it began."""
    clock = asyncio.get_running_loop().time
    with Caller(clock, clock()):
        return await function(*arguments, **named)


async def _same(value: Awaitable[int]) -> int:
    return await value
