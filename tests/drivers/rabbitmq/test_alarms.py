"""Consuming while a memory alarm blocks everything that publishes."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

import openmessaging as oms
from openmessaging.jobs import current_job
from tests.drivers.rabbitmq.test_driver import send, take
from tests.drivers.rabbitmq.test_native import native
from tests.drivers.rabbitmq.test_topology import control
from tests.waiting import until_async


@asynccontextmanager
async def alarm(rabbit):
    await asyncio.to_thread(control, rabbit, "set_vm_memory_high_watermark", "absolute", "1MB")
    try:
        await until_async(lambda: asyncio.to_thread(control, rabbit, "eval", "rabbit_alarm:get_alarms()."), is_raised)
        yield
    finally:
        await asyncio.to_thread(control, rabbit, "set_vm_memory_high_watermark", "absolute", "400MB")


def is_raised(alarms):
    return "memory" in alarms


async def ready_in(rabbit, queue):
    async with native(rabbit) as channel:
        return (await channel.declare_queue(queue, passive=True)).declaration_result.message_count


async def is_flushed(consumer):
    with suppress(oms.OMSRuntimeException):
        await consumer.flush()
        return True
    return False


@pytest.mark.parametrize("first", ["retry", "dead letter"])
async def test_settlements_wait_for_no_alarm_and_take_effect_once(rabbit, name, first):
    """The first message to be published is written before RabbitMQ announces the alarm."""
    async with oms.connect(rabbit.url) as sender:
        await sender.resource_manager().create_queue(f"{name}.g.dead-letter")
        await send(sender, name, *(b"%d" % number for number in range(30)))

    async with oms.connect(rabbit.url, {"OPERATION_TIMEOUT": 5000}) as mq:
        consumer = mq.create_pull_consumer(name, group="g", prefetch=0)
        async with alarm(rabbit):
            await consumer.startup()
            for number in range(30):
                (message,) = await take(consumer, 1)
                if number % 3 == 2:
                    await message.ack()
                elif (number % 3 == 0) == (first == "retry"):
                    await message.nack(8)
                else:
                    await message.reject()

            # The delay is longer than a publication may take. A retry that was written waits for the end of the alarm.
            waiting = 9 if first == "retry" else 10
            retries = await take(consumer, waiting)
            await consumer.ack(retries)
            source = next(iter((await mq.get_driver())._sources))
            await until_async(lambda: source.settled == 10 + waiting)

        retries += await take(consumer, 10 - waiting)
        await consumer.ack(retries)
        await until_async(lambda: is_flushed(consumer))  # The consumer hears of the end a moment later.
        await consumer.shutdown()

    assert len({each.data for each in retries}) == 10
    assert {each.delivery_count for each in retries} == {2}
    assert await ready_in(rabbit, name) == 0
    assert await ready_in(rabbit, f"{name}.g.dead-letter") == 10


async def test_retries_go_to_rabbitmq_when_the_alarm_ends(rabbit, name):
    async with oms.connect(rabbit.url) as mq, mq.create_pull_consumer(name, group="g") as consumer:
        await send(mq, name, b"1", b"2", b"3")
        source = next(iter((await mq.get_driver())._sources))
        async with alarm(rabbit):
            for message in await take(consumer, 3):
                await message.nack(3600)
            await consumer.flush()
            assert source.unsettled == 3

        await until_async(lambda: source.settled == 3)
        assert await consumer.receive(timeout=0) is None


async def test_a_consumer_that_stops_during_an_alarm_loses_nothing(rabbit, name):
    async with oms.connect(rabbit.url) as mq:
        await send(mq, name, *(b"%d" % number for number in range(6)))
        async with alarm(rabbit):
            consumer = mq.create_pull_consumer(name, group="g")
            await consumer.startup()
            messages = await take(consumer, 6)
            for message in messages[:3]:
                await message.nack(3600)
            for message in messages[3:]:
                await message.reject()
            with pytest.raises(oms.OMSRuntimeException, match="takes no messages"):
                await consumer.shutdown()

            await until_async(lambda: ready_in(rabbit, name), lambda count: count == 6)


async def test_sends_that_are_repeated_during_an_alarm_do_not_pile_up(rabbit, name):
    async with oms.connect(rabbit.url, {"OPERATION_TIMEOUT": 3000}) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(name)
        async with alarm(rabbit):
            for _ in range(3):
                with pytest.raises(oms.OMSTimeOutException):
                    await producer.send(producer.create_message(name, b"repeated"))

        await producer.send(producer.create_message(name, b"last"))
        assert await ready_in(rabbit, name) <= 2  # The first was written before RabbitMQ announced the alarm.


async def test_workers_drain_the_queue_during_an_alarm(rabbit, redis_server, name):
    runs = Counter()

    def new_app():
        retry = oms.Backoff(initial=1, max_delivery=2)
        app = oms.App(rabbit.url, state_url=redis_server.url, tasks={"queue": name, "retry": retry})

        @app.task(name="ship")
        async def ship(number):
            runs["ship", number] += 1

        @app.task(name="work")
        async def work(number):
            runs[current_job().attempt, number] += 1
            if number % 10 == 0 or (number % 10 == 1 and current_job().attempt == 1):
                raise ValueError("failed")

        return app, work, ship

    web, work, ship = new_app()
    worker, _, _ = new_app()
    async with web.sending():
        handles = [await work.aenqueue(number) for number in range(300) if number % 3 or number % 10 < 2]
        chained = [number for number in range(300) if not number % 3 and number % 10 >= 2]
        handles += [await work.step(number).then(ship.step(number)).aenqueue() for number in chained]

        async def have_ended():
            states = [(await each.ajob()).state for each in handles]
            return set(states) <= {"done", "failed"}

        async with AsyncExitStack() as running:
            async with alarm(rabbit):
                await running.enter_async_context(worker)
                await until_async(lambda: sum(kind == 1 for kind, _ in runs), lambda count: count == 300)

            await until_async(have_ended)
            await until_async(lambda: ready_in(rabbit, f"{name}.default.dead-letter"), lambda count: count >= 30)

    assert set(runs.values()) == {1}
    assert Counter(kind for kind, _ in runs) == {1: 300, 2: 60, "ship": len(chained)}
    assert await ready_in(rabbit, name) == 0
    assert await ready_in(rabbit, f"{name}.default.dead-letter") == 30
