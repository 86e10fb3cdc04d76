"""Names, databases and groups that others made, and what the releases made."""

import asyncio
import textwrap

import pytest
import redis.asyncio as redis

import openmessaging as oms
from tests import released
from tests.waiting import PATIENCE


@pytest.mark.parametrize("name", ["{shop}:%s", "shop__%s", "shop %s é"])
async def test_a_stream_and_a_group_are_used_under_their_own_names(server, queue, name):
    stream = name % queue
    async with oms.connect(server.url) as mq, redis.Redis(port=server.port, decode_responses=True) as client:
        await client.xadd(stream, {"body": "done"})
        await client.xgroup_create(stream, "billing@eu", "$")
        await client.xgroup_createconsumer(stream, "billing@eu", "theirs")
        await mq.send(stream, b"waiting")
        async with mq.create_pull_consumer(stream, group="billing@eu") as consumer:
            assert (await consumer.receive(PATIENCE)).data == b"waiting"
        manager = mq.resource_manager()
        assert f"default://{stream}" in await manager.list_queues()
        assert [group.name for group in await manager.list_groups(stream)] == ["billing@eu"]
        assert [key async for key in client.scan_iter(f"*{queue}*", _type="stream")] == [stream]
        await manager.create_queue(f"{stream}2", 2)
        assert await client.exists(f"{stream}2__p0", f"{stream}2__p1") == 2
        assert not any("__p" in each for each in await manager.list_queues())


async def test_a_database_by_its_number(server, queue):
    url = f"redis://127.0.0.1:{server.port}"
    async with oms.connect(f"{url}/3") as mq, redis.Redis(port=server.port, db=3) as client:
        await mq.send(queue, b"x")
        assert await client.xlen(queue) == 1
    for wrong in ({"database": 99}, {"database": "three"}, {"wait_replicas": -1}, {"master_name": "main"}):
        with pytest.raises(oms.OMSRuntimeException) as caught:
            await oms.connect(url, wrong).startup()
        assert (caught.value.code, caught.value.field) == (1418, *wrong)


async def test_a_group_moves_from_redis_py_to_ours_and_back_while_messages_flow(server, queue):
    handled = []
    async with oms.connect(server.url) as mq, redis.Redis(port=server.port) as client:
        await client.xgroup_create(queue, "g", "0", mkstream=True)

        async def produce():
            for number in range(300):
                await client.xadd(queue, {"body": number})

        async def theirs(until):
            while len(handled) < until:
                for _, entries in await client.xreadgroup("g", "theirs", {queue: ">"}, count=10, block=50):
                    handled.extend(int(fields[b"body"]) for _, fields in entries)
                    await client.xack(queue, "g", *[entry for entry, _ in entries])
                _, entries, _ = await client.xautoclaim(queue, "g", "theirs", 0)
                for entry, fields in entries:
                    handled.append(int(fields[b"body"]))
                    await client.xack(queue, "g", entry)

        async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as tasks:
            tasks.create_task(produce())
            await theirs(100)
            async with mq.create_pull_consumer(queue, group="g") as consumer:
                while len(handled) < 200:
                    message = await consumer.receive(PATIENCE)
                    handled.append(int(message.data))
                    await message.ack()
            await theirs(300)
    assert sorted(handled) == list(range(300))


RELEASED = textwrap.dedent("""
    import asyncio, sys, openmessaging as oms
    async def main(url, queue, step):
        async with oms.connect(url) as mq, mq.create_producer() as producer:
            manager = mq.resource_manager()
            if step == "begin":
                await manager.create_queue(queue, 3)
            for number in range(6):
                await producer.send(producer.create_message(queue, step.encode(), message_key=f"k{number}"))
            async with mq.create_pull_consumer(queue, group="billing@eu", prefetch=1) as consumer:
                message = await consumer.receive(60)
                await message.nack(0)
            print((await manager.describe_queue(queue)).messages, len(await manager.list_queues("default")) > 0)
    asyncio.run(main(*sys.argv[1:]))
""")


@pytest.mark.parametrize("release", released.RELEASES)
async def test_a_queue_and_a_group_of_a_release_go_on_also_side_by_side(server, queue, release):
    name, sources = f"{{shop}} {queue}", released.released(release)

    async def old(step):
        return await asyncio.to_thread(released.run, sources, "-c", RELEASED, server.url, name, step)

    assert await old("begin") == "6 True\n"
    async with oms.connect(server.url) as mq:
        manager = mq.resource_manager()
        await manager.update_queue(name, retention="keep", deduplication_window=60, redis={"maxlen": 1000})
        await manager.create_queue(f"{name} new")
        for number in range(6):
            await mq.send(name, b"today", key=f"k{number}")
        assert await old("beside") == "18 True\n"
        async with mq.create_pull_consumer(name, group="billing@eu") as consumer:
            messages = [await consumer.receive(PATIENCE) for _ in range(18)]
        assert [group.name for group in await manager.list_groups(name)] == ["billing@eu"]
    for number in range(6):
        own = sorted((each for each in messages if each.key == f"k{number}"), key=lambda each: each.offset)
        assert [each.data for each in own] == [b"begin", b"today", b"beside"]
        assert len({each.partition for each in own}) == 1
