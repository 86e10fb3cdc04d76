"""The producer of a task."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain, groupby

from openmessaging.connectors.converters.base import OPERATION
from openmessaging.model.errors import OMSDestinationException, OMSUnsupportException
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.pull import PullConsumer
from openmessaging.runtime.result import SendResult

TRANSACTION_BYTES = 16 << 20
"""The most that is sent at once."""
Sent = Iterable[tuple[Message, SendResult]]


class Sender:
    """Sends lists of messages for any queues and partitions, in order, and atomically where the system can."""

    def __init__(self, mq: AccessPoint, name: str | None = None) -> None:
        self.producer = mq.create_producer(name=name if Capability.UNIQUE in mq.capabilities else None)
        self._mq = mq
        self._sends = 0
        self._partitions: dict[str, int] = {}

    async def send(self, messages: list[Message]) -> Sent:
        """Store messages, and return each with its result. Raises as `Producer.send`."""
        if Capability.ATOMIC_BATCH in self._mq.capabilities:
            return zip(messages, await self.producer.send(messages), strict=True)
        lists: dict[tuple[str, int], list[Message]] = {}
        self._sends += 1
        for message in messages:
            partition = message.partition
            if partition is None:
                count = await self.partitions(message.destination)
                partition = self._sends % count if message.key is None else partition_of_key(message.key, count)
                message.set_header("partition", partition)
            lists.setdefault((message.destination, partition), []).append(message)

        sent: list[Sent] = []
        for each in lists.values():
            for _, part in groupby(each, is_truncate):  # Pulsar sorts a list by key
                batch = list(part)
                sent.append(zip(batch, await self.producer.send(batch), strict=True))
        return chain.from_iterable(sent)

    async def settle(self, consumer: PullConsumer, received: Sequence[ReceivedMessage], sent: list[Message]) -> None:
        """Store messages and durably acknowledge others, in one transaction where the system has those."""
        is_one_step = not sent and len({message.lease for message in received}) == 1
        if not is_one_step and Capability.TRANSACTIONS in self._mq.capabilities and _fit(sent):
            async with self.producer.transaction() as transaction:
                await transaction.send(sent)
                await transaction.ack(received)
        else:
            await self.send_in_parts(sent)
            await consumer.ack(received)
            await consumer.flush()

    async def send_in_parts(self, messages: list[Message]) -> None:
        """Store any number of dead letters."""
        if len(messages) > 1 and not _fit(messages):
            await self.send_in_parts(messages[: len(messages) // 2])
            await self.send_in_parts(messages[len(messages) // 2 :])
        else:
            await self.send(messages)

    async def partitions(self, queue: str) -> int:
        """The number of a queue's partitions; 1 if it is missing or the system has none."""
        if queue not in self._partitions:
            try:
                self._partitions[queue] = (await self._mq.resource_manager().describe_queue(queue)).partitions
            except OMSDestinationException, OMSUnsupportException:
                self._partitions[queue] = 1
        return self._partitions[queue]


def is_truncate(message: Message) -> bool:
    """Whether a message is a captured truncate."""
    return (message.record.properties or {}).get(OPERATION) == "truncate"


def _fit(messages: list[Message]) -> bool:
    return sum(len(message.body) + len(str(message.properties)) for message in messages) <= TRANSACTION_BYTES
