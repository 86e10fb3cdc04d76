"""Consuming in order per key.

One member of a group at a time reads each native queue: the one that has its lock. It hands out one message per key,
and keeps a message that failed until its retry, since RabbitMQ would put it behind its successors.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from openmessaging.drivers.consuming import KeyOrder, Received
from openmessaging.drivers.rabbitmq.deliveries import Consumer, Deliveries, Receipt, is_held
from openmessaging.drivers.rabbitmq.locks import Lock, Locks
from openmessaging.drivers.rabbitmq.source import RabbitmqSource
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging")

KEY_ORDER = "__key-order"
"""The suffix of a native queue's lock. The plain name has the lock of creation, which every lookup waits for."""
WINDOW = 2_000
"""The minimum prefetch count per partition; most of these messages wait behind earlier ones of their keys. It never
changes: the messages of a consumer that was replaced would not come back in order if its node died."""
_RENEW_AFTER = 18
"""Just below RabbitMQ's default delivery limit of 20, because a republished message loses its position."""
_LOOK_EVERY = 0.25
"""Seconds between checks of a queue that another consumer reads."""
_TRY_EVERY = 5.0
"""Seconds between tries for its lock, each of which RabbitMQ logs. Also the longest that a pull waits for one."""
_PATIENCE = 10.0
"""Seconds for which a new holder of the lock waits for that other consumer to go. One that stays does not use the lock,
or is on a dead node: a quorum queue requeues its messages then, but goes on counting it."""


class OrderedSource(RabbitmqSource):
    """A source for a group with `order="key"`."""

    def __init__(self, locks: Locks, *arguments: Any) -> None:
        self._order = KeyOrder()
        self._out: set[Received] = set()
        """The first unsettled message of each key, and those without a key: the ones that may be delivered."""
        super().__init__(*arguments)
        self._steady = True
        self._counts_exactly = False
        self._renew_after = _RENEW_AFTER if self._facts.delivery_limit is None else math.inf
        self._locks = {queue: Lock(locks, queue + KEY_ORDER) for queue in self.queues}
        self._tries: dict[str, asyncio.Task[None]] = {}
        """The running tries for locks. One lasts as long as the holder's node is frozen."""
        self._next_try: dict[str, float] = {}
        self._guards: dict[str, asyncio.Task[None]] = {}
        self._waiting_since: dict[str, float] = {}
        self._next_look: asyncio.TimerHandle | None = None

    @property
    def retrying(self) -> int:
        """The number of unsettled messages that wait for a retry, or for an earlier one of their key."""
        return super().retrying + self._order.waiting

    async def _window(self, queue: str, maximum: int) -> int:
        if queue in self._consumers:
            return 0
        if not await self._is_ours(queue):
            if self._next_look is not None:
                self._next_look.cancel()
            self._next_look = self._loop.call_later(_LOOK_EVERY, self._wake.set)
            return 0
        return max(WINDOW, 2 * maximum)

    async def _is_ours(self, queue: str) -> bool:
        """Try to become the only consumer of a queue. The previous one must be gone first, so that its messages are
        requeued."""
        lock = self._locks[queue]
        consumers = (await self._counts(queue)).consumers
        if not await self._has_lock(queue, is_read=consumers > 0):
            self._waiting_since.pop(queue, None)
            return False
        now = self._loop.time()
        # A quorum queue counts no consumers while it elects a leader, and has not yet requeued those of a dead node.
        if (consumers or lock.abandoned) and now - self._waiting_since.setdefault(queue, now) < _PATIENCE:
            return False
        self._waiting_since.pop(queue, None)
        if consumers > lock.abandoned:
            logger.warning("%s has other consumers, whose messages are handled out of order", queue)
        if lock.abandoned and (queue not in self._guards or self._guards[queue].done()):
            logger.warning("%s is taken over from a consumer whose node is down", queue)
            self._guards[queue] = supervise("rabbitmq-lock-guard", partial(self._guard, lock))
        return True

    async def _has_lock(self, queue: str, is_read: bool) -> bool:
        """Whether this member has a queue's lock, after a try if one is due. `is_read`: the queue has a consumer."""
        lock = self._locks[queue]
        is_due = not is_read or self._loop.time() >= self._next_try.get(queue, 0.0)
        if is_due and queue not in self._tries and not lock.is_held and not self._closed:
            task = self._tries[queue] = self._loop.create_task(self._try_for(lock))
            task.add_done_callback(lambda _: task.cancelled() or task.exception())
            if not is_read and len(self._tries) == 1:
                await asyncio.wait([task], timeout=_TRY_EVERY)
        if queue in self._tries:
            if not self._tries[queue].done():
                return False
            self._next_try[queue] = self._loop.time() + _TRY_EVERY
            self._tries.pop(queue).result()
        return lock.is_held

    async def _try_for(self, lock: Lock) -> None:
        """Try to take a lock. Never cancelled, which could leave its queue behind."""
        if await lock.take() and self._closed:
            await lock.drop()

    async def _guard(self, lock: Lock) -> None:
        """Give a queue back to its earlier holder if that returns, because its node was only cut off."""
        while lock.is_held and lock.abandoned:
            await asyncio.sleep(_TRY_EVERY)
            with suppress(OMSRuntimeException):
                if await lock.is_contested():
                    async with self._flow_lock:
                        await self._drop_channel()
                        await lock.drop()
                    self._wake.set()

    def _deliver(self, message: Received) -> None:
        if self._order.arrive(message):
            self._out.add(message)
            super()._deliver(message)

    def _take(self, messages: Sequence[Received]) -> list[Receipt]:
        for message in self._out.intersection(messages):
            self._out.remove(message)
            if (following := self._order.done(message)) is not None:
                self._out.add(following)
                super()._deliver(following)
        return super()._take(messages)

    def _forget_deliveries(self, deliveries: Deliveries, may_be_stranded: bool) -> None:
        super()._forget_deliveries(deliveries, may_be_stranded)
        self._order.clear()
        self._out.clear()

    def _forget_consumer(self, consumer: Consumer) -> None:
        self._order.drop(lambda message: message.receipt.consumer is consumer)
        super()._forget_consumer(consumer)

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Redeliver messages locally after the delay, so that they keep their order."""
        for message in reversed(messages) if delay <= 0 else messages:
            if is_held(message):
                again = partial(self._deliver_again, message, counted)
                again() if delay <= 0 else self._postpone(message, delay, again)

    async def _leave(self) -> None:
        """Do nothing: the closing channel requeues all messages in their order."""

    async def _part(self, tasks: Sequence[asyncio.Task[None]]) -> None:
        for guard in self._guards.values():
            guard.cancel()
        try:
            await super()._part(tasks)
        finally:
            if self._tries:
                await asyncio.wait(self._tries.values(), timeout=_TRY_EVERY)
            for queue, lock in self._locks.items():
                if queue not in self._tries or self._tries[queue].done():
                    await lock.drop()
