"""Consumers that are bound to all queues of a name."""

import pytest

from openmessaging.model.errors import OMSUnsupportException
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.runtime.aio.primitives import Event
from tests.runtime.aio.quick import connect
from tests.waiting import PATIENCE, until_async


@pytest.mark.parametrize(
    ("pattern", "queue", "expected"),
    [
        ("a://orders.*.eu", "a://orders.food.eu", True),
        ("a://orders.*.eu", "a://orders.food.us", False),
        ("a://orders.*.eu", "a://orders.eu", False),
        ("a://orders*", "a://orders", True),
        ("a://orders*", "b://orders", False),
        ("a://o+*", "a://oo", False),
        ("a://*", "a://orders.billing.dead-letter", False),
        ("a://*.dead-letter", "a://orders.billing.dead-letter", True),
        ("a://*", "a://orders.answers", False),
        ("a://*", "a://rpc.mailbox.0123", False),
        ("a://orders*", "a://orders.g.rpc-service.10.0123", False),
    ],
)
def test_what_a_pattern_means(pattern: str, queue: str, expected: bool) -> None:
    assert matches(pattern, queue) is expected


async def test_a_pull_consumer_gets_what_comes_to_queues_that_are_made_later(url: str) -> None:
    async with connect(url) as access_point, access_point.create_producer() as producer:
        manager = access_point.resource_manager()
        async with access_point.create_pull_consumer("orders.*.eu", "g") as consumer:
            assert await consumer.receive(0.01) is None
            for queue in ("orders.food.eu", "orders.food.us", "orders.books.eu"):
                await producer.send(producer.create_message(queue, queue.encode()))
            found = []
            for _ in range(2):
                message = await consumer.receive(PATIENCE)
                found.append(message.data)
                await message.ack()
            assert sorted(found) == [b"orders.books.eu", b"orders.food.eu"]
            assert consumer.is_bind_queue("orders.books.eu")
            await consumer.flush()
            await manager.delete_queue("orders.books.eu")

            async def is_unbound() -> bool:
                assert await consumer.receive(0.01) is None
                return not consumer.is_bind_queue("orders.books.eu")

            await until_async(is_unbound)
        async with consumer:  # it does not make anew what is gone
            assert consumer.get_bind_queues() == {"default://orders.food.eu"}
        assert await manager.list_queues() == {"default://orders.food.eu", "default://orders.food.us"}


async def test_a_push_consumer_is_bound_and_unbound_by_pattern(memory: str) -> None:
    async with connect(memory) as access_point, access_point.create_producer() as producer:
        seen: list[str] = []
        came = Event()

        def listener(message, context) -> None:
            seen.append(message.destination)
            came.set()

        async def send(queue: str) -> None:
            came.clear()
            await producer.send(producer.create_message(queue, b""))
            assert await came.wait_within(PATIENCE)

        await access_point.resource_manager().create_queue("a.1")
        consumer = access_point.create_push_consumer("g")
        await consumer.bind_queue("a.*", listener)
        async with consumer:
            assert consumer.get_bind_queues() == {"default://a.1"}
            await send("a.1")
            await send("a.2")
            await consumer.bind_queue("b.*", listener)
            await send("b.1")
            await consumer.unbind_queue("a.*")
            assert consumer.get_bind_queues() == {"default://b.1"}
        assert seen == ["default://a.1", "default://a.2", "default://b.1"]


async def test_where_queues_cannot_be_listed_a_pattern_is_refused(memory: str) -> None:
    async with connect(memory) as access_point:
        driver = await access_point.get_driver()
        driver.capabilities = driver.capabilities - {Capability.ADMIN}
        consumer = access_point.create_pull_consumer("a.*", "g")
        with pytest.raises(OMSUnsupportException):
            await consumer.start()
