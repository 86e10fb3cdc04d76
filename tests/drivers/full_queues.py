"""Fills and drains queues with limits, on any system."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.errors import ErrorKind, OMSRuntimeException
from tests.waiting import PATIENCE


async def fill(mq: oms.AccessPoint, queue: str) -> list[str]:
    """Send until the queue is full, and return the bodies that it took."""
    stored = []
    for number in range(500):
        try:
            await mq.send(queue, f"{number:03}")
        except OMSRuntimeException as failure:
            if failure.kind != ErrorKind.QUEUE_FULL:
                raise
            return stored
        stored.append(f"{number:03}")
    pytest.fail(f"{queue} took all that was sent")


async def outcomes_of(producer: oms.Producer, queue: str, count: int) -> tuple[list[str], list[str]]:
    """Send messages all at once, and return the bodies that were stored and those that a full queue refused."""
    bodies = [str(number) for number in range(count)]
    outcomes = await asyncio.gather(*(producer.send(queue, body) for body in bodies), return_exceptions=True)

    refused = {body: each for body, each in zip(bodies, outcomes, strict=True) if isinstance(each, BaseException)}
    assert {getattr(each, "kind", each) for each in refused.values()} <= {ErrorKind.QUEUE_FULL}
    return [body for body in bodies if body not in refused], list(refused)


async def drain(mq: oms.AccessPoint, queue: str, count: int) -> list[str]:
    """Receive and acknowledge a number of messages, and return their bodies."""
    bodies = []
    async with mq.create_pull_consumer(queue, "kitchen") as consumer:
        for _ in range(count):
            message = await consumer.receive(PATIENCE)
            bodies.append(message.text)
            await message.ack()
    return bodies
