"""Messages that RabbitMQ takes back from a consumer that is working on them."""

import asyncio
import sys
import threading
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.driver.losses import DeliveryLost
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.app.run.pool.conftest import Notes
from tests.drivers.rabbitmq.test_driver import take
from tests.drivers.rabbitmq.test_native import native
from tests.waiting import PATIENCE, until, until_async


@asynccontextmanager
async def through_proxy(rabbit, **attributes):
    async with (
        Proxy("127.0.0.1", rabbit.port) as proxy,
        oms.connect(f"rabbitmq://127.0.0.1:{proxy.port}", **attributes) as mq,
    ):
        yield proxy, mq


@pytest.mark.parametrize("order", [None, "key"])
@pytest.mark.parametrize("incident", ["cut", "deleted"])
async def test_a_lost_delivery_is_reported(rabbit, name, incident, order):
    async with through_proxy(rabbit) as (proxy, mq), native(rabbit) as channel:
        await channel.declare_queue(name, durable=True, arguments={"x-expires": 600_000})  # Its consumers stay.
        await mq.send(name, b"1")
        config = GroupConfig(order=order) if order else GroupConfig()
        subscription = await (await mq.get_driver()).subscribe(SubscriptionSpec(mq.full(name), "g", config))
        reports = asyncio.Queue()
        subscription.on_lost(reports.put_nowait)
        (delivery,) = await subscription.fetch(1, 1 << 20, PATIENCE)

        if incident == "cut":
            proxy.cut()
        else:
            await channel.queue_delete(name)

        assert await asyncio.wait_for(reports.get(), 20) == {delivery.lease_id}  # Its lease is longer.
        with pytest.raises(DeliveryLost):
            subscription.ack(delivery.lease_id, None)
        await subscription.close()


@pytest.mark.parametrize("emulate", [(), "all"])
async def test_a_listener_is_told_and_may_still_acknowledge(rabbit, name, emulate, caplog):
    calls, ended = [], []

    async def listener(message, context):
        calls.append(context)
        if len(calls) == 1:
            await until_async(lambda: context.lease_lost)
        await message.extend(30)
        await message.ack()
        ended.append((message.delivery_count, context.lease_lost))

    async with through_proxy(rabbit, emulate=emulate) as (proxy, mq):
        await mq.send(name, b"1")
        consumer = mq.create_push_consumer(group="g")
        await consumer.bind_queue(name, listener)
        async with consumer:
            await until_async(lambda: calls)
            proxy.cut()
            await until_async(lambda: len(ended) == 2)

    assert ended == [(1, True), (2, False)]
    assert caplog.text.count("has lost its lease") == 1


def test_a_listener_in_a_thread_is_told(rabbit, name):
    began, ended = threading.Event(), []

    def listener(message, context):
        if not began.is_set():
            began.set()
            until(lambda: context.lease_lost)
        ended.append(message.delivery_count)

    with Proxy("127.0.0.1", rabbit.port) as proxy, blocking.connect(f"rabbitmq://127.0.0.1:{proxy.port}") as mq:
        mq.send(name, b"1")
        consumer = mq.create_push_consumer(group="g")
        consumer.bind_queue(name, listener)
        with consumer:
            assert began.wait(PATIENCE)
            proxy.cut()
            until(lambda: ended == [1, 2])


async def test_a_pull_consumer_settles_late_without_an_error_or_a_dead_letter(rabbit, name):
    async with through_proxy(rabbit) as (proxy, mq):
        for body in (b"1", b"2", b"3", b"4"):
            await mq.send(name, body)
        async with mq.create_pull_consumer(name, group="g") as consumer:
            late = await take(consumer, 4)
            proxy.cut()
            again = await take(consumer, 4)

            await late[0].ack()
            await late[1].nack()
            await late[2].reject()
            await consumer.ack(str(late[3].receipt))
            with pytest.raises(oms.errors.OMSRuntimeException, match="connection was lost"):
                await consumer.flush()

            await consumer.ack(again)
            await consumer.flush()
        assert name + ".g.dead-letter" not in [each["name"] for each in rabbit.manage("GET", "queues")]


@pytest.mark.skipif(sys.platform != "linux", reason="local functions need children that are forks")
async def test_a_listener_in_a_child_process_is_told(rabbit, name, tmp_path):
    notes = Notes(tmp_path / "notes")
    async with Proxy("127.0.0.1", rabbit.port) as proxy:
        app = oms.App(f"rabbitmq://127.0.0.1:{proxy.port}")

        @app.listener(name, run_in="process", concurrency=1)
        def work(message: oms.Message, context: oms.ListenerContext):
            if message.delivery_count == 1:
                notes.add("began")
                until(lambda: context.lease_lost)
            notes.add(context.lease_lost)

        async with app:
            await app.send(name, "job")
            await notes.at_least(1)
            proxy.cut()
            assert await notes.at_least(3) == ["began", "True", "False"]


async def test_a_task_without_records_is_stopped(rabbit, name, caplog):
    events = []
    async with Proxy("127.0.0.1", rabbit.port) as proxy:
        app = oms.App(f"rabbitmq://127.0.0.1:{proxy.port}", tasks={"queue": name, "keep_results": None})

        @app.task(name="work")
        async def work():
            job = oms.jobs.current_job()
            events.append(job.attempt)
            try:
                if job.attempt == 1:
                    await asyncio.Event().wait()
            finally:
                events.append("stopped" if job.cancelled else "ended")

        async with app:
            await work.aenqueue()
            await until_async(lambda: events)
            proxy.cut()
            await until_async(lambda: events == [1, "stopped", 2, "ended"])

    assert caplog.text.count("has lost its lease, and is stopped") == 1
