"""Clients that have forgotten their cluster, after a metadata answer without brokers, are replaced."""

import asyncio

import pytest

import openmessaging as oms
from tests.drivers.kafka.conftest import opened, receive, send
from tests.drivers.kafka.fencing import OFFSET_COMMIT, TXN_OFFSET_COMMIT, Fencing
from tests.waiting import until_async

FORGETS = {"metadata.recovery.strategy": "none", "topic.metadata.refresh.interval.ms": 200}
"""Makes certain what librdkafka otherwise does in a race."""
ATTRIBUTES = {"OPERATION_TIMEOUT": 8_000, "KAFKA_SETTINGS": FORGETS}


async def succeeds(call):
    try:
        await call
    except oms.OMSRuntimeException as failure:
        if failure.code not in (1410, 1503):
            raise
        return False
    return True


@pytest.mark.parametrize("kind", [OFFSET_COMMIT, TXN_OFFSET_COMMIT], ids=["alone", "in a transaction"])
async def test_an_app_goes_on_after_its_broker_was_fenced_during_a_commit(kafka, queue, kind):
    async with opened(kafka, queue) as direct, Fencing(kafka) as proxy:
        app, begun, may_end = oms.App(proxy.url, ATTRIBUTES), asyncio.Event(), asyncio.Event()
        once = oms.Backoff(max_delivery=1)

        @app.listener(queue, group=queue, sends_to=f"{queue}-out", retry=once, invisible_time=6)
        async def work(number: int) -> int:
            begun.set()
            await may_end.wait()
            return number

        async with app:
            await app.send(queue, 1)
            await begun.wait()
            proxy.fences_at = kind
            await send(direct, queue, b"2")  # fetching it makes a commit due
            if kind == TXN_OFFSET_COMMIT:
                may_end.set()
            await until_async(lambda: proxy.is_fenced and not app.health().ready)
            proxy.is_fenced = False
            may_end.set()
            await until_async(lambda: succeeds(app.send(queue, 3)))
            async with direct.create_pull_consumer(f"{queue}-out", group=f"{queue}-out") as consumer:
                assert sorted(each.json() for each in await receive(consumer, 3, 60)) == [1, 2, 3]
            await until_async(lambda: app.health().ready)


@pytest.mark.soak
async def test_consumers_and_readers_go_on_where_they_were(kafka, queue):
    async with (
        opened(kafka, queue) as direct,
        Fencing(kafka) as proxy,
        oms.connect(proxy.url, ATTRIBUTES) as far,
        far.create_pull_consumer(queue, group=queue, invisible_time=6) as member,
        far.create_pull_consumer(queue, broadcast=True, start="earliest") as listener,
    ):
        manager = far.resource_manager()

        async def browse():
            return [each.data async for each in manager.browse(queue)]

        await send(direct, queue, b"before")
        for consumer in (member, listener):
            await (await consumer.receive(60)).ack()
            await consumer.flush()
        assert await browse() == [b"before"]
        proxy.is_fenced = True
        await until_async(lambda: succeeds(manager.describe_queue(queue)), lambda did: not did)
        proxy.is_fenced = False
        await send(direct, queue, b"after")
        found = await asyncio.gather(member.receive(120), listener.receive(120))
        assert [each.data for each in found] == [b"after", b"after"]
        await until_async(lambda: succeeds(browse()))
        assert await browse() == [b"before", b"after"]
