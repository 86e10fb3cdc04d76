"""Lists and single messages are stored in the order in which they were sent, on each system."""

import random
import uuid

import pytest

import openmessaging as oms
from openmessaging import blocking
from tests.waiting import PATIENCE

SYSTEMS = ("kafka", "nats", "postgresql", "redis")
COUNT = 240


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.system(name)) for name in SYSTEMS])
def url(request):
    return request.getfixturevalue(f"{request.param}_server").url


def sends(producer, queue):
    """Numbered messages, alone and in lists, each with whether to wait for its answer."""
    chance, left = random.Random(1), [producer.create_message(queue, number) for number in range(COUNT)]
    while left:
        size = chance.choice((0, 0, 1, 3, 3))
        yield left[:size] or left[0], chance.random() < 0.3
        del left[: size or 1]


@pytest.fixture
def queue(url):
    name = f"order-{uuid.uuid4().hex[:8]}"
    with blocking.connect(url) as mq:
        mq.resource_manager().create_queue(name, partitions=1)
    return name


def stored(url, queue):
    with blocking.connect(url) as mq, mq.create_pull_consumer(queue, "g") as consumer:
        for _ in range(COUNT):
            message = consumer.receive(PATIENCE)
            message.ack()
            yield message.json()


async def test_asyncio(url, queue):
    async with oms.connect(url) as mq, mq.create_producer() as producer:
        for some, waits in sends(producer, queue):
            if waits:
                await producer.send(some)
            else:
                producer.send_async(some)
    assert list(stored(url, queue)) == list(range(COUNT))


def test_blocking(url, queue):
    with blocking.connect(url) as mq, mq.create_producer() as producer:
        for some, waits in sends(producer, queue):
            (producer.send if waits else producer.send_async)(some)
    assert list(stored(url, queue)) == list(range(COUNT))
