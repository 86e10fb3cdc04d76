"""A subscription that moves a message to its dead-letter queue in one transaction."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial

from openmessaging.drivers.consuming import ForeignSubscription, Received
from openmessaging.drivers.partial import dead_letter
from openmessaging.drivers.postgresql.codec import Receipt
from openmessaging.drivers.postgresql.sender import Sender
from openmessaging.drivers.postgresql.source import Source
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import SubscriptionSpec

logger = logging.getLogger("openmessaging.postgresql")


class PostgresSubscription(ForeignSubscription):
    """A subscription that stores a dead letter only if it still holds the lease of the message.

    The lease's token identifies the message. Its offset does not: after a failover or a restore, or in a queue that was
    created again, another message can have the same one.
    """

    def __init__(self, source: Source, spec: SubscriptionSpec, sender: Sender) -> None:
        super().__init__(source, spec, self._commit_dead_letters, redelivers=True)
        self._sender = sender

    async def _write_dead_letters(self, messages: Sequence[Received], records: list[Record]) -> None:
        await asyncio.gather(*map(self._move_to_dead_letters, messages, records, strict=False))

    async def _acknowledge_dead_letters(self, messages: Sequence[Received]) -> None:
        """Do nothing: the transaction that stored each dead letter has acknowledged its message."""

    async def _move_to_dead_letters(self, message: Received, record: Record) -> None:
        try:
            await self._commit_dead_letters(self.dead_letter_queue, [record], [message.receipt])
        except OMSRuntimeException as failure:
            if failure.kind is not ErrorKind.LEASE_EXPIRED:
                raise
            logger.info("a message was not moved to %s, because its lease had ended", self.dead_letter_queue)

    async def _commit_dead_letters(self, queue: str, records: list[Record], acks: Sequence[Receipt] = ()) -> None:
        await dead_letter(partial(self._sender.commit, acks=acks, create=1), queue, records)
