"""Sends several messages as safely as a system allows, perhaps with an acknowledgement. For asyncio only."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from openmessaging.model.batch import size_of
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer


def is_pending(message: ReceivedMessage) -> bool:
    """Whether a message has yet to be settled."""
    return message.leased_offset in message.lease.pending


async def send_and_ack(producer: Producer, received: Sequence[ReceivedMessage], messages: list[Message]) -> None:
    """Send messages and acknowledge those that the listener has not settled, in one transaction."""
    async with producer.transaction() as transaction:
        await transaction.send(messages)
        await transaction.ack(list(filter(is_pending, received)))


async def send_each(producer: Producer, unsent: list[Message]) -> None:
    """Send messages one by one. If some fail, leave only those in `unsent`, and raise the first error."""
    outcomes = await asyncio.gather(*[producer.send(each) for each in unsent], return_exceptions=True)
    failed = [(each, end) for each, end in zip(unsent, outcomes, strict=True) if isinstance(end, BaseException)]
    unsent[:] = [each for each, _ in failed]
    if failed:
        raise failed[0][1]


def split_by_size(messages: list[Message], max_bytes: int) -> list[list[Message]]:
    """Split messages into as few lists of up to `max_bytes` as their order allows. There is always one."""
    parts: list[list[Message]] = [[]]
    used = 0
    for message in messages:
        size = size_of(message.record)
        if parts[-1] and used + size > max_bytes:
            parts.append([])
            used = 0

        parts[-1].append(message)
        used += size

    return parts


async def send_in_order(producer: Producer, capabilities: frozenset[Capability], messages: list[Message]) -> None:
    """Send messages atomically if the system can, and otherwise each after the one before it is stored."""
    if len(messages) > 1 and Capability.ATOMIC_BATCH in capabilities:
        await producer.send(messages)
    else:
        for message in messages:
            await producer.send(message)
