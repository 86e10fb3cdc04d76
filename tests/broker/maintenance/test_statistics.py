"""How many bytes queues hold: what was sent, without what all groups have consumed, whatever happened in between."""

import uuid

import openmessaging.blocking as oms
from openmessaging.broker.maintenance.statistics import QueueTotals, totals
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.model.access_point import parse
from tests.broker.harness import QUEUE, Broker
from tests.waiting import PATIENCE

ORDERS = "default://orders"


def test_it_counts_what_is_needed_and_goes_on_from_there() -> None:
    url = f"oms:memory:{uuid.uuid4().hex}"
    with oms.connect(url) as access_point, access_point.create_producer() as producer:
        driver = embedded.open_blocking(parse(url), {})
        counted = driver.runner.live

        def of(name: str) -> int:
            return counted.of(lambda queue: queue == name)

        assert of(ORDERS) == 0
        for _ in range(10):
            producer.send(producer.create_message("orders", b"x" * 1000))
            producer.send(producer.create_message("other", b"y" * 10))
        assert 10_000 < of(ORDERS) < 12_000
        assert 100 < of("default://other") < 1_500
        assert counted.of(lambda _: True) == of(ORDERS) + of("default://other")
        with access_point.create_pull_consumer("orders", group="kitchen") as consumer:
            for _ in range(4):
                message = consumer.receive(timeout=PATIENCE)
                assert message is not None
                message.ack()
            consumer.flush()
        assert 6_000 < of(ORDERS) < 7_000
        access_point.resource_manager().seek_group("orders", "kitchen", "earliest")
        assert 10_000 < of(ORDERS) < 12_000
        producer.send(producer.create_message("orders", b"z" * 5000, delay=3600))
        assert 15_000 < of(ORDERS) < 17_000
        access_point.resource_manager().purge_queue("orders")
        assert of(ORDERS) < 6_000
        access_point.resource_manager().delete_queue("orders")
        assert of(ORDERS) == 0
        driver.close()


def test_stored_settled_and_waiting_over_partitions_and_groups():
    broker = Broker()
    broker.do(broker.engine.decide_create_queue(0, QUEUE, 2, {}))
    broker.send("0", "1", partition=0)
    broker.send("2", partition=1)
    assert totals(broker.engine.queues.values()) == [QueueTotals(QUEUE, 3, 3, 0, 0, 3, 0)]
    group = broker.join()
    for lease in broker.receive(group):
        if lease.partition_id == 2:
            broker.ack(group, lease.lease_id)
    assert totals(broker.engine.queues.values()) == [QueueTotals(QUEUE, 3, 3, 0, 1, 2, 2)]
    assert (group.lag(), group.in_flight()) == (2, 2)
    for lease_id in list(broker.engine.leases):
        broker.nack(group, lease_id)
    (found,) = totals(broker.engine.queues.values())
    assert (found.lag, found.in_flight) == (group.lag(), group.in_flight()) == (2, 0)

    broker.do(broker.engine.decide_purge(broker.now, QUEUE))
    (found,) = totals(broker.engine.queues.values())
    assert (found.settled, found.lag) == (1, 0)
