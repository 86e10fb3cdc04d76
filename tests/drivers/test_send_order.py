"""Lists and single messages that are sent without waiting are stored in order, on each system."""

import random
import uuid

import pytest

import openmessaging as oms
from tests.waiting import PATIENCE


@pytest.mark.parametrize(
    "system", [pytest.param(name, marks=pytest.mark.system(name)) for name in ("kafka", "nats", "postgresql", "redis")]
)
async def test_lists_and_single_messages(request, system):
    url, queue = request.getfixturevalue(f"{system}_server").url, f"order-{uuid.uuid4().hex[:8]}"
    chance, sent, received = random.Random(1), 0, []
    async with oms.connect(url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(queue, partitions=1)
        for size in chance.choices((0, 1, 3), (1, 1, 4), k=100):
            some = [producer.create_message(queue, sent + number) for number in range(size or 1)]
            producer.send_async(some if size else some[0])
            sent += len(some)
        await producer.flush()
        async with mq.create_pull_consumer(queue, "g") as consumer:
            while len(received) < sent:
                message = await consumer.receive(PATIENCE)
                received.append(message.json())
                await message.ack()
    assert received == list(range(sent))
