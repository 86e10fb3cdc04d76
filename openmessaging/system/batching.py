"""Lets concurrent callers, such as jobs that start at the same time, share one call to a store."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.loops import settle

_MAX_BYTES = 1 << 20
"""A batch takes no further item that would make it larger than this."""


class Batcher[T, R]:
    """Makes one call at a time, with all the items that have come meanwhile.

    `call` returns a result for each item. If it raises an error that is no outage, it must have changed nothing.
    """

    def __init__(self, call: Callable[[list[T]], Awaitable[list[R]]]) -> None:
        self._call = call
        self._queued: deque[tuple[T, int, asyncio.Future[R]]] = deque()
        self._is_busy = False
        self._had_company = False
        """Whether the last call had several items, so that the next may well have too."""
        self._sender: asyncio.Task[None] | None = None

    async def submit(self, item: T, size: int, *, gather: bool = False) -> R:
        """Return the result for an item of about `size` bytes.

        A lone item is sent by its own caller. With `gather`, it waits for the others of this event-loop iteration.
        """
        if self._is_busy or gather or self._had_company:
            future: asyncio.Future[R] = asyncio.get_running_loop().create_future()
            self._queued.append((item, size, future))
            self._send_queued()
            return await future

        self._is_busy = True
        try:
            [result] = await self._call([item])
        except OMSRuntimeException as failure:
            self._fail_queued_in_outage(failure)
            raise
        finally:
            self._is_busy = False
            self._send_queued()
        return result

    def _send_queued(self) -> None:
        if self._queued and not self._is_busy:
            self._is_busy = True
            self._sender = asyncio.create_task(self._send_all())

    async def _send_all(self) -> None:
        try:
            while self._queued:
                batch = self._next_batch()
                self._had_company = len(batch) > 1
                await self._send(batch)
        finally:
            self._is_busy = False

    def _fail_queued_in_outage(self, failure: Exception) -> None:
        """Let the waiting items fail with a call that has given up on the store, or each would wait as long again."""
        if not _concerns_all(failure):
            return

        while self._queued:
            _, _, future = self._queued.popleft()
            settle(future, None, failure)

    def _next_batch(self) -> dict[asyncio.Future[R], T]:
        batch: dict[asyncio.Future[R], T] = {}
        total = 0
        while self._queued:
            item, size, future = self._queued[0]
            total += size
            if batch and total > _MAX_BYTES:
                break

            batch[future] = item
            self._queued.popleft()
        return batch

    async def _send(self, batch: dict[asyncio.Future[R], T]) -> None:
        try:
            results = await self._call(list(batch.values()))
            answers = list(zip(batch, results, strict=True))
        except Exception as failure:
            for future, item in batch.items():
                if _concerns_all(failure) or len(batch) == 1:
                    settle(future, None, failure)
                else:  # One item may be to blame.
                    await self._send({future: item})
            self._fail_queued_in_outage(failure)
            return

        for future, result in answers:
            settle(future, result, None)


def _concerns_all(failure: Exception) -> bool:
    return isinstance(failure, OMSRuntimeException) and (failure.retryable or failure.indefinite)
