"""A consumer's messages and their settlement."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Iterable, Sequence

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.client import in_thread
from openmessaging.drivers.sqs.poller import Poller
from openmessaging.drivers.sqs.receiver import Receiver
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.system.supervisor import detach

logger = logging.getLogger("openmessaging")

_LINGER = 0.1
"""Seconds for which an acknowledgement waits for others to share its request."""
_MOMENT = 1.0
_PARALLEL_DELETES = 8


class SqsSource:
    """The `Source` of a subscription. Acknowledgements are collected into batches, and `flush` waits for them."""

    def __init__(self, receiver: Receiver) -> None:
        self.queue = receiver.queue
        self.poller = Poller(receiver)
        self.failure: OMSRuntimeException | None = None
        """The first failure to delete messages that has not been reported."""
        self._receiver = receiver
        self._acknowledged: list[Received] = []
        self._linger: asyncio.TimerHandle | None = None
        self._deletes: set[asyncio.Task[None]] = set()
        self._delete_slots = asyncio.Semaphore(_PARALLEL_DELETES)
        self._kept_ids: set[str] = set()
        self._released_at = -math.inf
        self._is_closed = False

    async def pull(self, maximum: int, wait: float) -> Sequence[Received]:
        """Return messages as soon as there are any, or none after `wait` seconds."""
        return await self.poller.pull(maximum, wait)

    async def acknowledge(self, messages: Sequence[Received]) -> None:
        """Have messages deleted, as soon as a batch is full or has waited long enough."""
        for message in messages:
            if _id_of(message.record) not in self._kept_ids:
                self._acknowledged.append(message)
            if len(self._acknowledged) == limits.BATCH_ENTRIES:
                self._start_delete()
        self._kept_ids.difference_update(_id_of(message.record) for message in messages)

        # On a FIFO queue, the key's next message waits for the deletion.
        ends_soon = any(each.receipt.hidden_until < time.monotonic() + _MOMENT for each in self._acknowledged)
        if self.queue.is_fifo or ends_soon or self._is_closed:
            self._start_delete()
        elif self._acknowledged and self._linger is None:
            self._linger = asyncio.get_running_loop().call_later(_LINGER, self._start_delete)

    def keep(self, records: Iterable[Record]) -> None:
        """Leave these messages in the queue when they are next acknowledged."""
        self._kept_ids.update(map(_id_of, records))

    async def nack(self, messages: Sequence[Received], delay: float, counted: bool) -> None:
        """Have messages delivered again after `delay` seconds."""
        if counted:
            await in_thread(self._receiver.retry_after, messages, delay)
        else:
            await in_thread(self._receiver.release, messages)

        if not delay:
            self._released_at = time.monotonic()

    async def extend(self, messages: Sequence[Received], seconds: float) -> None:
        """Keep messages invisible for `seconds` from now."""
        await in_thread(self._receiver.hide, messages, seconds)

    async def probe(self) -> None:
        """Raise while SQS cannot be reached. This costs a request only after another one has failed."""
        client = self.queue.client
        if client.is_failing:
            await in_thread(client.ping)

    async def flush(self) -> None:
        """Wait until the acknowledged messages are deleted, or `failure` is set."""
        self._start_delete()
        if self._deletes:
            await asyncio.wait(self._deletes)

    async def close(self) -> None:
        """Stop polling, and delete the acknowledged messages."""
        self._is_closed = True
        self._start_delete()
        await self.poller.close(has_just_released=time.monotonic() - self._released_at < _MOMENT)
        await self.flush()

    def _start_delete(self) -> None:
        if self._linger is not None:
            self._linger.cancel()
            self._linger = None

        if self._acknowledged:
            delete = detach("sqs-delete", self._delete(self._acknowledged))
            self._deletes.add(delete)
            delete.add_done_callback(self._deletes.discard)
            self._acknowledged = []

    async def _delete(self, messages: list[Received]) -> None:
        try:
            async with self._delete_slots:
                await in_thread(self._receiver.delete, messages)
        except OMSRuntimeException as failure:
            if self.failure is None:
                logger.warning("acknowledged messages will be redelivered: %s", failure)
                self.failure = failure


def _id_of(record: Record) -> str:
    return str((record.headers or {})["messageId"])
