"""Deliveries that a worker holds on a real system, by extending their leases."""

import asyncio
import secrets

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests.waiting import PATIENCE


def on(fixture, system):
    return pytest.param(fixture, marks=pytest.mark.system(system))


@pytest.fixture
def server(request):
    return request.getfixturevalue(f"{request.param}_server")


async def subscribe(mq, queue):
    spec = SubscriptionSpec(mq.full(queue), "g", GroupConfig(invisible_time=3600))
    return await (await mq.get_driver()).subscribe(spec)


@pytest.mark.parametrize("server", [on("rabbitmq", "rabbitmq"), on("nats", "nats"), on("sqs", "sqs")], indirect=True)
async def test_a_consumer_that_holds_many_messages_still_receives(server):
    queue = f"q{secrets.token_hex(4)}"
    async with oms.connect(server.url, server.attributes) as mq:
        for _ in range(101):
            await mq.send(queue, b"job")
        subscription = await subscribe(mq, queue)
        lost = []
        subscription.on_lost(lost.extend)

        held = []
        for _ in range(101):
            held += await subscription.fetch(1, 1 << 20, PATIENCE)
            subscription.extend(held[-1].lease_id, 3600)
        for delivery in held:
            subscription.ack(delivery.lease_id, None)
        await subscription.flush()
        await subscription.close()

    assert [each.attempt for each in held] == [1] * 101
    assert not lost


async def test_redis_reports_a_message_that_another_consumer_has_claimed(redis_server):
    queue = f"q{secrets.token_hex(4)}"
    async with oms.connect(redis_server.url) as mq, redis.Redis(host="127.0.0.1", port=redis_server.port) as client:
        await mq.send(queue, b"job")
        subscription = await subscribe(mq, queue)
        reports = asyncio.Queue()
        subscription.on_lost(reports.put_nowait)
        (delivery,) = await subscription.fetch(1, 1 << 20, PATIENCE)

        subscription.extend(delivery.lease_id, 3600)
        await subscription.flush()
        assert reports.empty()

        await client.xautoclaim(queue, "g", "another", 0)
        subscription.extend(delivery.lease_id, 3600)
        assert await asyncio.wait_for(reports.get(), PATIENCE) == {delivery.lease_id}
        await subscription.close()
