"""Idle consumers share one blocking read, and miss nothing."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import redis.asyncio as redis

import openmessaging as oms
from tests.waiting import ENDLESS, PATIENCE, until_async


async def until_idle(client):
    """Wait until no consumer has a connection of its own, and return the number of the others' connections."""

    def is_idle(clients):
        blocked = [each["cmd"] for each in clients if "b" in each["flags"]]
        return blocked == ["xread"] and len(clients) <= 4

    return len(await until_async(client.client_list, is_idle)) - 1


@asynccontextmanager
async def waiting(consumer, client):
    """A receive of a consumer that has fallen idle."""
    receiving = asyncio.ensure_future(consumer.receive(ENDLESS))
    try:
        await until_idle(client)
        async with asyncio.timeout(PATIENCE):
            yield receiving
    finally:
        receiving.cancel()


@pytest.mark.parametrize(("options", "queues"), [("", 1), ("", 12), ("?emulate=all", 1)])
async def test_an_idle_worker_with_many_tasks_costs_little(server, queue, options, queues):
    async def echo(number):
        return number

    async def commands_during(seconds):
        await client.config_resetstat()
        await asyncio.sleep(seconds)  # The idle time is what is measured.
        stats = await client.info("commandstats")
        return sum(each["calls"] for name, each in stats.items() if name != "cmdstat_info")

    app = oms.App(server.url + options)
    tasks = [app.task(name=f"t{number}", queue=f"{queue}-{number % queues}")(echo) for number in range(118)]
    async with app, redis.Redis(port=server.port) as client:
        assert await (await tasks[0].aenqueue(0)).aresult(PATIENCE) == 0
        assert await until_idle(client) <= 5
        await until_async(lambda: commands_during(3), lambda count: count <= 20)
        assert app.health().ready
        assert await (await tasks[-1].aenqueue(1)).aresult(PATIENCE) == 1


async def test_a_retry_and_the_lease_of_a_dead_consumer_reach_an_idle_one(server, queue):
    async with oms.connect(server.url) as mq, redis.Redis(port=server.port) as client:
        await mq.send(queue, b"retried")
        async with mq.create_pull_consumer(queue, group="g") as consumer:
            await (await consumer.receive(PATIENCE)).nack(6)
        async with mq.create_pull_consumer(queue, group="g", prefetch=0) as consumer:
            await (await consumer.receive(PATIENCE)).ack()
            async with waiting(consumer, client) as receiving:
                taking = client.pipeline().xadd(queue, {"body": "lost"})
                await taking.xreadgroup("g", "oms-4000-dead", {queue: ">"}).execute()
                message = await receiving
            assert (message.data, message.delivery_count) == (b"lost", 2)


async def test_an_idle_consumer_notices_a_pause_a_seek_a_lost_connection_and_a_deletion(server, queue):
    async with (
        oms.connect(server.url) as mq,
        redis.Redis(port=server.port) as client,
        mq.create_pull_consumer(queue, group="g", prefetch=0) as consumer,
    ):
        manager = mq.resource_manager()
        await manager.update_queue(queue, retention="keep")
        async with waiting(consumer, client) as receiving:
            await manager.pause_group(queue, "g")
            await mq.send(queue, b"a")
            assert not (await asyncio.wait([receiving], timeout=0.5))[0]
            await manager.resume_group(queue, "g")
            await (await receiving).ack()
        async with waiting(consumer, client) as receiving:
            await client.xgroup_setid(queue, "g", "0")
            await (await receiving).ack()
        async with waiting(consumer, client) as receiving:
            await client.client_kill_filter(_type="normal", skipme=True)
            await mq.send(queue, b"b")
            await (await receiving).ack()
        async with waiting(consumer, client) as receiving:
            await manager.delete_group(queue, "g")
            with pytest.raises(oms.OMSDestinationException):
                await receiving


async def test_an_account_without_scripts_falls_idle_and_a_poll_sees_what_was_just_sent(server, queue):
    async with redis.Redis(port=server.port) as client:
        await client.execute_command("ACL", "SETUSER", queue, "on", ">secret", f"~{queue}*", "+@stream")
        async with (
            oms.connect(f"redis://{queue}@127.0.0.1:{server.port}", {"ACCOUNT_KEY": "secret"}) as mq,
            mq.create_pull_consumer(queue, group="g", prefetch=0) as consumer,
        ):
            idle = asyncio.create_task(until_idle(client))
            while not idle.done():
                assert await consumer.receive(0.3) is None
            await idle
            assert await consumer.receive(0) is None
            await mq.send(queue, b"a")
            assert (await consumer.receive(0)).data == b"a"
