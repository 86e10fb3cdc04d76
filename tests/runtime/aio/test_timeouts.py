"""A system that stalls, both APIs: what is asked of it ends within OPERATION_TIMEOUT."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from openmessaging import connect
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.primitives import Task, call
from tests.runtime.stalling import Still
from tests.waiting import PATIENCE

TIMEOUT = {"OPERATION_TIMEOUT": 1500}
"""The healthy calls before the stall must beat it too."""


async def codes_of(*functions: Callable[[], Any]) -> list[int | None]:
    """What functions fail with that run beside one another; None for those that do not fail."""
    codes: dict[int, int | None] = {}

    async def end(number: int, function: Callable[[], Any]) -> None:
        try:
            await call(function)
        except OMSRuntimeException as failure:
            codes[number] = failure.code
        else:
            codes[number] = None

    for task in [Task(end, number, function) for number, function in enumerate(functions)]:
        assert await task.join(PATIENCE)
    return [codes[number] for number in range(len(functions))]


async def test_every_call_ends_in_time(still: Still) -> None:
    access_point = connect(still.url, {**still.attributes, **TIMEOUT})
    producer, other = access_point.create_producer(), access_point.create_producer()
    await producer.start()
    await other.start()
    await producer.send([producer.create_message("orders", b"x") for _ in range(3)])
    consumer = access_point.create_pull_consumer("orders", group="g", prefetch=1)
    await consumer.start()
    message = await consumer.receive(timeout=PATIENCE)
    assert message is not None
    still.stop()

    async def send_async() -> None:
        await other.send_async(other.create_message("orders", b"x")).get(PATIENCE)

    async def commit() -> None:
        async with other.transaction() as transaction:
            await transaction.send(other.create_message("orders", b"x"))

    async def flush() -> None:
        await message.ack()
        await consumer.flush()

    resources = access_point.resource_manager()
    asked = [
        partial(producer.send, producer.create_message("orders", b"x")),
        partial(other.send, [other.create_message("orders", b"x", message_key="k")]),
        send_async,
        commit,
        flush,
        partial(resources.describe_queue, "orders"),
        partial(resources.create_queue, "more"),
        connect(still.url, {**still.attributes, **TIMEOUT}).startup,
    ]
    codes = await codes_of(*asked)
    assert codes[:-1] == [1410] * 7
    assert codes[-1] in (1410, 10000)
    while await consumer.receive(timeout=0.01) is not None:
        pass  # what had come before
    assert set(await codes_of(access_point.shutdown)) <= {1410, None}


@pytest.mark.slow
async def test_leaving_ends_in_time(still: Still) -> None:
    async def leave() -> None:
        async with connect(still.url, {**still.attributes, **TIMEOUT}) as access_point:
            producer = access_point.create_producer()
            await producer.start()
            await producer.send([producer.create_message("orders", b"x") for _ in range(3)])
            async with access_point.create_pull_consumer("orders", group="g") as consumer:
                message = await consumer.receive(timeout=PATIENCE)
                assert message is not None
                await message.ack()
                still.stop()

    with pytest.raises(OMSRuntimeException, match="1410"):
        await leave()
