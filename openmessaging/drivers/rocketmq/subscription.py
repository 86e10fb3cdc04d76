"""A subscription that limits nack delays as proxies do, and can send dead letters to `%DLQ%GROUP`."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from openmessaging.drivers.consuming import ForeignSubscription
from openmessaging.drivers.partial import dead_letter
from openmessaging.drivers.rocketmq.dead_letters import DLQ
from openmessaging.drivers.rocketmq.sender import Sender
from openmessaging.drivers.rocketmq.source import LONGEST_LEASE, RocketmqSource
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument
from openmessaging.model.message import Record
from openmessaging.model.spi import SubscriptionSpec

logger = logging.getLogger("openmessaging")

_NEVER_STORED = (Code.FORBIDDEN, Code.DESTINATION_NOT_FOUND, Code.BAD_PARAMETER)


class RocketmqSubscription(ForeignSubscription):
    """A subscription on a `RocketmqSource`. `native`: whether all dead letters go to `%DLQ%GROUP`."""

    def __init__(self, source: RocketmqSource, spec: SubscriptionSpec, sender: Sender, native: bool) -> None:
        self._pop = source
        self._sender = sender
        self._native = native
        self._warned = False
        self.ready_since = time.monotonic()
        super().__init__(source, spec, self._store, redelivers=False)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Nack messages. Raises `Code.BAD_PARAMETER` for a delay that proxies refuse."""
        if delay is not None and delay > LONGEST_LEASE and not self._pop.fifo:
            step = "Give a shorter one, or send the message again with a delay"
            raise bad_argument(
                f"delay: RocketMQ hides a message for {LONGEST_LEASE / 3600:g} hours at most", next_step=step
            )
        super().nack(lease_id, offsets, delay, reason)

    async def _store(self, queue: str, records: list[Record]) -> None:
        """Store dead letters. Every consumer may use the group's own queue, also with few rights or no name server."""
        if not self._native:
            try:
                return await dead_letter(self._sender.put_anywhere, queue, records)
            except OMSRuntimeException as failure:
                if failure.code not in _NEVER_STORED:
                    raise
                if not self._warned:
                    self._warned = True
                    logger.warning("dead letters go to %s%s, without their reason: %s", DLQ, self._pop.group, failure)
        return await self._pop.forward({str((record.headers or {}).get("messageId")) for record in records})
