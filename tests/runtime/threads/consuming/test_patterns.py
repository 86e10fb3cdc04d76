# Generated from tests/runtime/aio/consuming/test_patterns.py by scripts/unasync.py: change that file instead.
"""Consumers that are bound to all queues of a name."""

import pytest

from openmessaging.model.errors import OMSUnsupportException
from openmessaging.model.spi import Capability
from openmessaging.runtime.threads.consuming.consumer import matches
from openmessaging.runtime.threads.primitives import Event
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until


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


def test_a_pull_consumer_gets_what_comes_to_queues_that_are_made_later(url: str) -> None:
    with connect(url) as access_point, access_point.create_producer() as producer:
        manager = access_point.resource_manager()
        with access_point.create_pull_consumer("orders.*.eu", "g") as consumer:
            assert consumer.receive(0.01) is None
            for queue in ("orders.food.eu", "orders.food.us", "orders.books.eu"):
                producer.send(producer.create_message(queue, queue.encode()))
            found = []
            for _ in range(2):
                message = consumer.receive(PATIENCE)
                found.append(message.data)
                message.ack()
            assert sorted(found) == [b"orders.books.eu", b"orders.food.eu"]
            assert consumer.is_bind_queue("orders.books.eu")
            consumer.flush()
            manager.delete_queue("orders.books.eu")

            def is_unbound() -> bool:
                assert consumer.receive(0.01) is None
                return not consumer.is_bind_queue("orders.books.eu")

            until(is_unbound)
        with consumer:  # it does not make anew what is gone
            assert consumer.get_bind_queues() == {"default://orders.food.eu"}
        assert manager.list_queues() == {"default://orders.food.eu", "default://orders.food.us"}


def test_a_push_consumer_is_bound_and_unbound_by_pattern(memory: str) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        seen: list[str] = []
        came = Event()

        def listener(message, context) -> None:
            seen.append(message.destination)
            came.set()

        def send(queue: str) -> None:
            came.clear()
            producer.send(producer.create_message(queue, b""))
            assert came.wait_within(PATIENCE)

        access_point.resource_manager().create_queue("a.1")
        consumer = access_point.create_push_consumer("g")
        consumer.bind_queue("a.*", listener)
        with consumer:
            assert consumer.get_bind_queues() == {"default://a.1"}
            send("a.1")
            send("a.2")
            consumer.bind_queue("b.*", listener)
            send("b.1")
            consumer.unbind_queue("a.*")
            assert consumer.get_bind_queues() == {"default://b.1"}
        assert seen == ["default://a.1", "default://a.2", "default://b.1"]


def test_where_queues_cannot_be_listed_a_pattern_is_refused(memory: str) -> None:
    with connect(memory) as access_point:
        driver = access_point.get_driver()
        driver.capabilities = driver.capabilities - {Capability.ADMIN}
        consumer = access_point.create_pull_consumer("a.*", "g")
        with pytest.raises(OMSUnsupportException):
            consumer.start()
