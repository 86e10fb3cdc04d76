"""Emulated features go on after a failure of their background tasks."""

import time

import pytest

import openmessaging as oms
from tests.drivers.workload import PATIENT
from tests.supervision.drivers.steps import on, take
from tests.waiting import until_async


@pytest.fixture
def mq(server):
    return oms.connect(server.url, server.attributes | PATIENT, emulate="all")


@pytest.mark.parametrize(
    "name",
    [
        on("nats", "cron-timer"),
        on("redis", "state-follower"),
        on("nats", "state-writer"),
        on("nats", "commit-watcher"),
        on("nats", "commit-claim"),
    ],
)
async def test_a_schedule_goes_on(faults, mq, queue, name):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        await mq.resource_manager().create_schedule(queue, queue, b"tick", every=0.2)
        await faults.inject(name).struck_async()

        later_ms = time.time() * 1000 + 500
        await until_async(lambda: take(consumer), lambda tick: tick.get_header("bornTimestamp") > later_ms)
        await mq.resource_manager().delete_schedule(queue)


@pytest.mark.parametrize("name", [on("nats", "route-watcher"), on("nats", "route-forwarder")])
async def test_a_route_goes_on(faults, mq, queue, name):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        await mq.resource_manager().create_routing(queue, f"{queue}-in", [queue], start="earliest")
        await faults.inject(name, times=2).struck_async(2)

        await mq.send(f"{queue}-in", "routed")
        assert (await take(consumer)).text == "routed"
        await mq.resource_manager().delete_routing(queue)


@pytest.mark.parametrize(
    ("name", "headers"),
    [
        on("redis", "side-queue-watcher", {"priority": 9}),
        on("nats", "priority-join", {"priority": 9}),
        on("redis", "delayed-lease-renewal", {"delay": 5}),
        on("redis", "delay-mover", {"delay": 31}),
    ],
)
async def test_another_clients_message_arrives_as_its_first_delivery(faults, server, mq, queue, name, headers):
    sender = oms.connect(server.url, server.attributes, emulate="all")
    async with mq, sender, mq.create_pull_consumer(queue, group=queue, invisible_time=3) as consumer:
        fault = faults.inject(name)
        await sender.send(queue, "special", **headers)

        message = await take(consumer)
        assert (message.text, message.delivery_count) == ("special", 1)
        await fault.struck_async()


@pytest.mark.parametrize(
    "name", [on("nats", "order-progress"), on("redis", "order-idle-release"), on("redis", "held-lease-renewal")]
)
async def test_another_consumer_continues_a_key_in_order(faults, mq, queue, name):
    async with mq, mq.create_pull_consumer(queue, group=queue, order="key") as first:
        fault = faults.inject(name)
        for text in ("1", "2"):
            await mq.send(queue, text, key="k")
        await (await take(first)).ack()
        await fault.struck_async()

        async with mq.create_pull_consumer(queue, group=queue, order="key") as second:
            assert (await take(second)).text == "2"


@pytest.mark.system("nats")
async def test_transactions_still_acknowledge(faults, mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer, mq.create_producer() as producer:
        fault = faults.inject("receipt-confirmation")
        for text in ("during", "after"):
            await mq.send(queue, text)
            async with producer.transaction() as transaction:
                await transaction.ack(await take(consumer))
                await transaction.send(f"{queue}-out", text)
            await fault.struck_async()

        await consumer.flush()
        assert (await mq.resource_manager().describe_group(queue, queue)).lag == 0
        assert (await mq.resource_manager().describe_queue(f"{queue}-out")).messages == 2
