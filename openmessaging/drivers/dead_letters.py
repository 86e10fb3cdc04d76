"""Retries for dead letters that the broker refused to store."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging")
MAX_WAITING = 1_000
"""The number of unstored dead letters at which their consumer stops receiving."""
MAX_WAITING_WHILE_BUSY = 50_000
"""The same while the system is overloaded. Receiving may be what ends that, as with an alarm of RabbitMQ."""
MAX_PAUSE = 5.0
"""The most seconds between attempts, unless the lease is shorter."""


class UnstoredLetters[M]:
    """Messages whose dead letters were refused. They stay leased, so that no listener gets them again, and storing is
    repeated until it works.

    Args:
        queue: the dead-letter queue, for the log.
        store: stores the dead letters of messages.
        stored: acknowledges the messages whose dead letters are stored.
        keep: extends the messages' leases.
        lease: the seconds for which `keep` extends them.
    """

    def __init__(
        self,
        queue: str,
        store: Callable[[list[M], list[Record]], Awaitable[None]],
        stored: Callable[[list[M]], None],
        keep: Callable[[Sequence[M]], Awaitable[None]],
        lease: float,
    ) -> None:
        self._queue = queue
        self._store = store
        self._stored = stored
        self._keep = keep
        self._pause = min(MAX_PAUSE, lease / 3)
        self._waiting: dict[M, Record] = {}
        self._retrying: asyncio.Task[None] | None = None
        self._storing = asyncio.Lock()
        self.failure: OMSRuntimeException | None = None
        """The reason for the last refusal, while dead letters wait."""

    @property
    def is_full(self) -> bool:
        """Whether so many dead letters are unstored that the consumer should stop receiving."""
        return len(self._waiting) >= (MAX_WAITING_WHILE_BUSY if self.is_system_busy else MAX_WAITING)

    @property
    def is_system_busy(self) -> bool:
        """Whether the last refusal was for an overload, which ends by itself."""
        return self.failure is not None and self.failure.kind is ErrorKind.BUSY

    def add(self, messages: Sequence[M], records: Sequence[Record], failure: OMSRuntimeException) -> None:
        """Keep messages whose dead letters were just refused."""
        self._waiting.update(zip(messages, records, strict=True))
        self._refused(failure)
        if self._retrying is None:
            self._retrying = supervise("dead-letter-retry", self._retry)

    def drop(self, gone: Callable[[M], bool]) -> list[M]:
        """Forget and return the messages that went to another consumer."""
        dropped = list(filter(gone, self._waiting))
        for message in dropped:
            del self._waiting[message]
        return dropped

    def stop(self) -> list[M]:
        """Stop retrying, and return the messages whose dead letters are still unstored."""
        if self._retrying is not None:
            self._retrying.cancel()
        waiting, self._waiting = self._waiting, {}
        return list(waiting)

    def _refused(self, failure: OMSRuntimeException) -> None:
        if self.failure is None or self.failure.code != failure.code:
            logger.error("dead letters cannot be stored in %s, so their messages wait: %s", self._queue, failure)
        self.failure = failure

    async def _retry(self) -> None:
        attempts = Attempts(first=self._pause, longest=self._pause)
        while self._waiting:
            with suppress(OMSRuntimeException):  # then the system delivers them again
                await self._keep(list(self._waiting))
            await attempts.pause()
            await self.try_again()
        logger.info("no more dead letters are waiting to be stored in %s", self._queue)
        self._retrying = self.failure = None

    async def try_again(self) -> None:
        """Try to store the waiting letters now."""
        async with self._storing:
            await self._store_waiting()
        if not self._waiting:
            self.failure = None

    async def _store_waiting(self) -> None:
        """Store the letters singly until one is refused. That goes last, so that it holds up no others."""
        for message, record in list(self._waiting.items()):
            if message not in self._waiting:
                continue

            try:
                await self._store([message], [record])
            except OMSRuntimeException as failure:
                self._refused(failure)
                if message in self._waiting:
                    self._waiting[message] = self._waiting.pop(message)
                return

            if self._waiting.pop(message, None) is not None:
                self._stored([message])
