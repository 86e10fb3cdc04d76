"""Kafka's producers and queues that have reached a limit on their backlog."""

import asyncio

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer

from openmessaging.model.kafka.errors import Error
from tests.server.kafka.wire import batch
from tests.waiting import PATIENCE, until

BODIES = [b"%d" % number for number in range(6)]


@pytest.fixture
def manager(native):
    """The resource manager of a server with the full queue `orders`."""
    native.resource_manager().create_queue("orders", max_backlog=1)
    native.send("orders", "first")
    return native.resource_manager()


def make_room_after_a_refusal(manager):
    until(lambda: manager.describe_queue("orders").backlog.refused)
    manager.update_queue("orders", max_backlog=None)


def stored(manager):
    return [message.data for message in manager.browse("orders")][1:]


def test_a_plain_producer_learns_at_once_why_its_record_is_refused(address, manager):
    failures = []
    producer = Producer({"bootstrap.servers": address})
    producer.produce("orders", b"x", on_delivery=lambda failure, _: failures.append(failure.name()))
    assert producer.flush(PATIENCE) == 0
    producer.close()

    assert failures == ["POLICY_VIOLATION"]
    assert manager.describe_queue("orders").backlog.refused == 1


def test_an_idempotent_librdkafka_waits_and_keeps_its_order(address, manager):
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "batch.num.messages": 1})
    for body in BODIES:
        producer.produce("orders", body)

    make_room_after_a_refusal(manager)
    assert producer.flush(PATIENCE) == 0
    producer.close()
    assert stored(manager) == BODIES


async def test_an_idempotent_aiokafka_waits_and_keeps_its_order(address, manager):
    async with AIOKafkaProducer(bootstrap_servers=address, enable_idempotence=True) as producer:
        making_room = asyncio.create_task(asyncio.to_thread(make_room_after_a_refusal, manager))
        for body in BODIES:
            await producer.send_and_wait("orders", body)
        await making_room

    assert stored(manager) == BODIES


def test_no_batch_overtakes_the_first_of_a_producer_when_that_was_refused(wire, manager):
    def send(sequence):
        return wire.produce("orders", batch(BODIES[sequence], producer_id=7, epoch=0, sequence=sequence)).error_code

    assert send(0) == Error.NOT_ENOUGH_REPLICAS
    manager.update_queue("orders", max_backlog=None)

    assert [send(1), send(0), send(1)] == [Error.OUT_OF_ORDER_SEQUENCE_NUMBER, 0, 0]
    assert stored(manager) == BODIES[:2]
