"""Programs that know nothing of us, with the client that most of them use: they read what we write, we read what they
write."""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import aio_pika
import pytest

import openmessaging as oms
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from tests.drivers.rabbitmq.test_driver import send, take

NUMBERS = itertools.count()


@pytest.fixture
def queue() -> str:
    return f"native.{next(NUMBERS)}"


@asynccontextmanager
async def native(rabbit: Rabbitmq) -> AsyncIterator[Any]:
    connection = await aio_pika.connect(f"amqp://guest:guest@127.0.0.1:{rabbit.port}/")
    async with connection:
        yield await connection.channel()


async def test_a_native_consumer_reads_the_queue_by_its_name(rabbit: Rabbitmq, queue: str) -> None:
    async with oms.connect(rabbit.url) as access_point, native(rabbit) as channel:
        await send(access_point, queue, b"ours", message_key="k", properties={"n": 5, "text": "t"})
        theirs = await channel.get_queue(queue)
        found = await theirs.get(timeout=30)
        assert found.body == b"ours"
        assert found.headers["n"] == 5
        assert found.headers["text"] == "t"
        assert found.headers["oms-messageKey"] == "k"
        assert found.delivery_mode == 2
        assert found.message_id
        await found.ack()


async def test_we_read_what_a_native_program_sends_to_the_queue_or_to_the_exchange(
    rabbit: Rabbitmq, queue: str
) -> None:
    async with oms.connect(rabbit.url) as access_point, native(rabbit) as channel:
        await access_point.resource_manager().create_queue(queue)
        sent = aio_pika.Message(
            b"theirs",
            headers={"n": 5, "text": "t"},
            message_id="m1",
            correlation_id="c1",
            timestamp=datetime.fromtimestamp(1_700_000_000, UTC),
        )
        await channel.default_exchange.publish(sent, routing_key=queue)
        await (await channel.get_exchange(queue)).publish(aio_pika.Message(b"bare"), routing_key="whatever")
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            theirs, bare = await take(consumer, 2)
            assert (theirs.data, bare.data) == (b"theirs", b"bare")
            assert dict(theirs.properties) == {"n": 5, "text": "t"}
            assert theirs.message_id == "m1"
            assert theirs.extension_header.correlation_id == "c1"
            assert theirs.header.born_timestamp == 1_700_000_000_000
            assert bare.header.born_timestamp
            await consumer.ack([theirs, bare])


async def test_a_native_queue_bound_to_the_exchange_is_one_more_group(rabbit: Rabbitmq, queue: str) -> None:
    async with oms.connect(rabbit.url) as access_point, native(rabbit) as channel:
        await access_point.resource_manager().create_queue(queue)
        mine = await channel.declare_queue(exclusive=True)
        await mine.bind(queue)
        await send(access_point, queue, b"1")
        found = await mine.get(timeout=30, no_ack=True)
        assert found.body == b"1"


async def test_a_classic_queue_that_a_native_program_made_can_be_used(rabbit: Rabbitmq, queue: str) -> None:
    """Such a queue counts no deliveries; a message that always fails becomes a dead letter all the same."""

    async with oms.connect(rabbit.url) as access_point, native(rabbit) as channel:
        await channel.declare_queue(queue, durable=True)
        await channel.default_exchange.publish(aio_pika.Message(b"1"), routing_key=queue)
        backoff = oms.Backoff(max_delivery=4)
        async with access_point.create_pull_consumer(queue, group="g", backoff=backoff) as consumer:
            for number in range(1, 5):
                (one,) = await take(consumer, 1)
                assert one.delivery_count == number
                await one.nack(0.0)
            await consumer.flush()
        manager = access_point.resource_manager()
        assert (await manager.describe_queue(queue)).messages == 0
        assert (await manager.describe_queue(f"{queue}.g.dead-letter")).messages == 1
