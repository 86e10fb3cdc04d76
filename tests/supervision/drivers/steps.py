"""What the tests of the drivers' background work share."""

import pytest

from tests.waiting import PATIENCE


def on(system, *values):
    """Return a row of a test's table, which runs on the server of a system."""
    return pytest.param(*values, marks=pytest.mark.system(system), id=f"{system}-{values[0]}")


async def take(consumer):
    message = await consumer.receive(timeout=PATIENCE)
    assert message is not None
    return message


async def pass_message(mq, consumer, queue, text, **headers):
    """Send a message, and check that it is the next to arrive and can be acknowledged."""
    await mq.send(queue, text, **headers)
    message = await take(consumer)
    assert message.text == text

    await message.ack()
    await consumer.flush()
