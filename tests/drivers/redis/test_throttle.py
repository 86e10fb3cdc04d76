"""Pauses and rate limits, which a script on the server enforces."""

import asyncio
import time

import openmessaging as oms
from openmessaging.testing.servers import Server
from tests.drivers.redis.test_driver import run
from tests.waiting import PATIENCE


def test_consumers_share_a_limit_over_partitions_and_retries(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        manager = access_point.resource_manager()
        await manager.create_queue(queue, partitions=3)
        async with access_point.create_pull_consumer(queue, group="g"):
            assert (await manager.limit_group(queue, "g", "50/s")).rate_limit == 50
        for at in range(20):
            await access_point.send(queue, b"%d" % at)
        done = set()

        async def consume() -> None:
            async with access_point.create_pull_consumer(queue, group="g", update=True) as consumer:
                while len(done) < 20:
                    if (message := await consumer.receive(0.1)) is None:
                        continue
                    if message.delivery_count == 1:
                        await message.nack(0)
                    else:
                        done.add(message.data)
                        await message.ack()

        began = time.monotonic()
        await asyncio.wait_for(asyncio.gather(consume(), consume()), PATIENCE)
        assert time.monotonic() - began >= (40 - 7) / 50

    run(server, work)


def test_a_pause_holds_back_retries_and_ends_with_its_group(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        manager = access_point.resource_manager()
        await access_point.send(queue, b"a")
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            message = await consumer.receive(PATIENCE)
            assert (await manager.pause_group(queue, "g")).paused
            await message.nack(0)
            await consumer.flush()
            assert await consumer.receive(0.3) is None
        assert [(info.name, info.paused) for info in await manager.list_groups(queue)] == [("g", True)]
        await manager.delete_group(queue, "g")
        async with access_point.create_pull_consumer(queue, group="g"):
            assert not (await manager.describe_group(queue, "g")).paused

    run(server, work)
