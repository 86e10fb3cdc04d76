"""Messages that a consumer holds through RabbitMQ's consumer timeout and through lost connections."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.drivers.queues import COUNTS_ITSELF
from openmessaging.jobs import current_job
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.tasks.definition import GROUP_RETRY
from tests.drivers.rabbitmq.test_losses import through_proxy
from tests.drivers.rabbitmq.test_topology import control
from tests.waiting import PATIENCE, until_async


async def subscribe(mq, name):
    """Join a group as a worker does, with leases that outlast the test."""
    config = GroupConfig(invisible_time=3600, backoff=GROUP_RETRY)
    return await (await mq.get_driver()).subscribe(SubscriptionSpec(mq.full(name), "g", config))


async def fetch_one(subscription):
    (delivery,) = await subscription.fetch(1, 1 << 20, PATIENCE)
    return delivery


@asynccontextmanager
async def consumer_timeout(rabbit, seconds):
    """Give the channels that are opened within the block a short consumer timeout. Yields a function to change it."""

    async def set_to(seconds, tick_ms=100):
        settings = {"consumer_timeout": seconds * 1000, "channel_tick_interval": tick_ms}
        calls = ", ".join(f"application:set_env(rabbit, {name}, {value})" for name, value in settings.items())
        await asyncio.to_thread(control, rabbit, "eval", f"{calls}.")

    await set_to(seconds)
    try:
        yield set_to
    finally:
        await set_to(1800, 60_000)


def test_the_driver_recognizes_the_group_of_a_task():
    assert GROUP_RETRY.max_delivery == COUNTS_ITSELF


@pytest.mark.parametrize(("limit", "is_visible"), [(3, False), (3, True), (5, True), (20, False)])
async def test_lost_connections_do_not_use_up_the_delivery_limit(rabbit, name, limit, is_visible):
    policy = {"pattern": f"^{name}$", "definition": {"delivery-limit": limit}}
    rabbit.manage("PUT", "policies", "/", name, body=policy)

    async with through_proxy(rabbit, attributes=rabbit.attributes if is_visible else {}) as (proxy, mq):
        await mq.send(name, b"job")
        await until_async(lambda: rabbit.manage("GET", "queues", "/", name).get("effective_policy_definition"))
        subscription = await subscribe(mq, name)

        for attempt in range(1, limit + 4):
            assert (await fetch_one(subscription)).attempt >= attempt
            proxy.cut()
            await until_async(lambda: not any(lease.left for lease in subscription._leases.values()))

        # Nor does the limit end the retries that the job has left.
        subscription.nack((await fetch_one(subscription)).lease_id, None, 0.0, "failed")
        await fetch_one(subscription)
        await subscription.close()


async def test_consumer_timeouts_do_not_use_up_the_delivery_limit(rabbit, name):
    rabbit.manage("PUT", "policies", "/", name, body={"pattern": f"^{name}$", "definition": {"delivery-limit": 3}})

    async with consumer_timeout(rabbit, 1), oms.connect(rabbit.url) as mq:
        await mq.send(name, b"job")
        subscription = await subscribe(mq, name)
        reports = asyncio.Queue()
        subscription.on_lost(reports.put_nowait)

        for attempt in range(1, 7):
            delivery = await fetch_one(subscription)
            assert delivery.attempt >= attempt
            assert await asyncio.wait_for(reports.get(), PATIENCE) == {delivery.lease_id}
        await subscription.close()


async def test_the_timeout_of_one_message_spares_those_that_came_later(rabbit, name):
    async with consumer_timeout(rabbit, 8) as set_timeout, oms.connect(rabbit.url) as mq:
        await mq.send(name, b"long")
        subscription = await subscribe(mq, name)
        source = subscription._source
        reports = asyncio.Queue()
        subscription.on_lost(reports.put_nowait)

        async def has_retired():
            await subscription.fetch(1, 1 << 20, 0.0)
            return len(source._channels) == 2 or not reports.empty()

        long = await fetch_one(subscription)
        await set_timeout(1800)  # The later message stands for one that has been held for a short time only.
        source.retire_after = 0.0
        await until_async(has_retired)
        source.retire_after = 3600.0

        await mq.send(name, b"later")
        later = await fetch_one(subscription)

        assert await asyncio.wait_for(reports.get(), PATIENCE) == {long.lease_id}
        subscription.ack(later.lease_id, None)
        await subscription.flush()
        assert (await fetch_one(subscription)).attempt == 2
        await subscription.close()


async def test_a_retired_channel_settles_its_messages_and_closes(rabbit, name):
    async with oms.connect(rabbit.url) as mq:
        subscription = await subscribe(mq, name)
        source = subscription._source
        source.retire_after = 0.0
        held = []
        for _ in range(4):
            await mq.send(name, b"job")
            held.append(await fetch_one(subscription))
            assert await subscription.fetch(1, 1 << 20, 0.0) == []
        assert len(source._channels) > 2

        subscription.ack(held[2].lease_id, None)
        subscription.ack(held[0].lease_id, None)
        subscription.nack(held[1].lease_id, None, 0.01, "failed")
        subscription.reject(held[3].lease_id, None, "failed")
        await subscription.flush()
        assert len(source._channels) == 1

        assert (await fetch_one(subscription)).attempt == 2
        assert await subscription.fetch(1, 1 << 20, 0.0) == []
        await subscription.close()


@pytest.mark.parametrize("is_visible", [False, True])
async def test_long_jobs_outlast_the_delivery_limit_and_leave_room_for_others(rabbit, redis_server, name, is_visible):
    rabbit.manage("PUT", "policies", "/", name, body={"pattern": f"^{name}$", "definition": {"delivery-limit": 5}})
    may_end = asyncio.Event()
    attempts = []

    def new_app(concurrency):
        url = f"rabbitmq://127.0.0.1:{rabbit.port}"
        if is_visible:
            url += f"?management={rabbit.attributes['management']}"
        retry = oms.Backoff(initial=0.1, max_delivery=2)
        app = oms.App(url, state_url=redis_server.url, concurrency=concurrency, tasks={"queue": name, "retry": retry})

        @app.task(name="long")
        async def long():
            attempts.append(current_job().attempt)
            await may_end.wait()
            if current_job().attempt == 1:  # Its retry needs the message that RabbitMQ could have dropped.
                raise ValueError("failed")

        @app.task(name="quick")
        async def quick():
            return "done"

        return app, long, quick

    def timeouts():
        log = (rabbit.folder / "logs" / f"{rabbit.node}.log").read_text()
        return log.count("has timed out waiting for")

    web, long, quick = new_app(1)
    worker, _, _ = new_app(21)
    async with consumer_timeout(rabbit, 1), web.sending():
        handles = [await long.aenqueue() for _ in range(20)]
        await until_async(lambda: rabbit.manage("GET", "queues", "/", name).get("effective_policy_definition"))

        async with worker:
            await until_async(lambda: len(attempts) == 20)
            before = timeouts()
            await until_async(lambda: timeouts() >= before + 10)
            assert await (await quick.aenqueue()).aresult(PATIENCE) == "done"

            may_end.set()
            for handle in handles:
                await handle.aresult(PATIENCE)

    assert attempts == [1] * 20 + [2] * 20
