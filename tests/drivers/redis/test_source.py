"""Leases over streams: settling, attempts, redelivery, several consumers."""

import asyncio
import time
from functools import partial

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.drivers.redis.names import WAITING
from openmessaging.testing.servers import Server
from tests.drivers.redis.test_driver import run
from tests.waiting import ENDLESS, PATIENCE, until_async


async def send(access_point: oms.AccessPoint, queue: str, count: int) -> None:
    async with access_point.create_producer() as producer:
        await producer.send([producer.create_message(queue, b"%d" % at) for at in range(count)])


def test_attempts_delays_and_dead_letters(server: Server, queue: str) -> None:
    backoff = oms.Backoff(initial=0.05, factor=1.0, jitter=0.0, max_delivery=3)

    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, 3)
        async with access_point.create_pull_consumer(queue, group="g", backoff=backoff, prefetch=1) as consumer:
            failing, released, rejected = await consumer.batch_receive(3, 30)
            began = time.monotonic()
            await failing.nack(0.4)
            released.lease.release((released.leased_offset,))
            await rejected.reject("never")
            await consumer.flush()
            first = await consumer.receive(30)
            assert first is not None
            assert (first.data, first.delivery_count) == (released.data, 1), "released: the attempt does not count"
            await first.ack()
            for attempt in (2, 3):
                again = await consumer.receive(30)
                assert again is not None
                assert (again.data, again.delivery_count) == (failing.data, attempt)
                if attempt == 2:
                    assert time.monotonic() - began > 0.39
                await again.nack(reason="broken")
            await consumer.flush()
            assert await consumer.receive(0.3) is None
            info = await access_point.resource_manager().describe_group(queue, "g")
            assert (info.lag, info.in_flight, info.retrying) == (0, 0, 0)
        async with access_point.create_pull_consumer(f"{queue}.g.dead-letter", group="look") as consumer:
            dead = {message.data: message for message in await consumer.batch_receive(2, 30)}
            assert dead[b"0"].properties["dead-letter.reason"] == "broken"
            assert dead[b"0"].properties["dead-letter.delivery-count"] == 3
            assert dead[b"2"].properties["dead-letter.reason"] == "never"
            assert dead[b"0"].header.message_id == failing.header.message_id

    run(server, work)


def test_what_waits_is_seen_and_survives_its_consumer(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, 2)
        manager = access_point.resource_manager()
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            one, two = await consumer.batch_receive(2, 30)
            await one.nack(3.0)
            await consumer.flush()
            info = await manager.describe_group(queue, "g")
            assert (info.lag, info.in_flight, info.retrying) == (2, 1, 1)
            client = redis.Redis(port=server.port)
            assert {WAITING.encode()} < {each["name"] for each in await client.xinfo_consumers(queue, "g")}
            await client.aclose()
            await two.ack()
            await consumer.flush()
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            again = await consumer.receive(30)
            assert again is not None
            assert (again.data, again.delivery_count) == (one.data, 2)

    run(server, work)


def test_a_lease_ends_at_its_time_and_lasts_longer_when_extended(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, 2)
        async with (
            access_point.create_pull_consumer(queue, group="g", invisible_time=3, prefetch=1) as owner,
            access_point.create_pull_consumer(queue, group="g", invisible_time=30, prefetch=1) as other,
        ):
            kept, lost = [await owner.receive(30), await owner.receive(30)]
            assert kept is not None
            assert lost is not None
            began = time.monotonic()
            await kept.extend(6.0)
            await owner.flush()
            again = await other.receive(30)
            assert again is not None
            assert (again.data, again.delivery_count) == (lost.data, 2)
            assert time.monotonic() - began > 0.5
            await again.ack()
            again = await other.receive(30)
            assert again is not None
            assert (again.data, again.delivery_count) == (kept.data, 2)
            assert time.monotonic() - began > 5.9
            await again.ack()
            await other.flush()

    run(server, work)


def test_two_consumers_share_and_a_dead_ones_messages_go_to_the_other(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        manager = access_point.resource_manager()
        await manager.create_queue(queue, 3)
        await send(access_point, queue, 60)
        crashing = oms.connect(server.url)
        await crashing.startup()
        dying = crashing.create_pull_consumer(queue, group="g", invisible_time=3, prefetch=1)
        await dying.startup()
        held = await dying.batch_receive(20, 30)
        assert 1 <= len(held) <= 20
        driver = await crashing.get_driver()
        dying._buffer._keeper.stop()  # nobody renews its leases any more, as if its process had died
        seen: dict[bytes, int] = {}
        async with access_point.create_pull_consumer(queue, group="g", prefetch=1) as living:
            while len(seen) < 60:
                messages = await living.batch_receive(20, 30)
                assert messages, f"only {len(seen)}"
                for message in messages:
                    assert message.data not in seen
                    seen[message.data] = message.delivery_count or 0
                await living.ack(messages)
            await living.flush()
        counts = sorted({seen[message.data] for message in held})
        assert counts == [2], "the dead one's attempt counts"
        assert (await manager.describe_group(queue, "g")).lag == 0
        await driver.close()

    run(server, work)


def test_each_broadcast_consumer_gets_everything_and_leaves_nothing(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        manager = access_point.resource_manager()
        await manager.create_queue(queue)
        async with (
            access_point.create_pull_consumer(queue, group="g", broadcast=True) as one,
            access_point.create_pull_consumer(queue, group="g", broadcast=True) as two,
        ):
            assert len((await manager.describe_queue(queue)).groups) == 2
            await send(access_point, queue, 5)
            for consumer in (one, two):
                messages = await consumer.batch_receive(5, 30)
                assert [message.data for message in messages] == [b"0", b"1", b"2", b"3", b"4"]
                await consumer.ack(messages)
        assert (await manager.describe_queue(queue)).groups == []

    run(server, work)


def test_a_deleted_group_is_an_error_of_the_next_receive(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, 1)
        async with access_point.create_pull_consumer(queue, group="g", prefetch=1) as consumer:
            message = await consumer.receive(30)
            assert message is not None
            await access_point.resource_manager().delete_group(queue, "g")
            failure = None
            try:
                await asyncio.wait_for(consumer.receive(30), 60)
            except oms.OMSRuntimeException as caught:
                failure = caught
            assert failure is not None
            assert failure.code == 1404

    run(server, work)


async def test_one_consumer_of_a_large_group_searches_expired_leases_for_all(server: Server, queue: str) -> None:
    async with oms.connect(server.url) as mq, redis.Redis(port=server.port) as client:
        await send(mq, queue, 30)
        await client.xgroup_create(queue, "g", "0")
        for number in range(30):
            await client.xreadgroup("g", f"oms-{1 if number == 29 else 600_000}-{number}", {queue: ">"}, count=1)
        async with mq.create_pull_consumer(queue, group="g") as consumer:
            assert (await consumer.receive(30)).data == b"29"
            assert await consumer.receive(0.3) is None
        assert await client.hexists(f"__oms:groups/{queue}", "g/sweep")


async def test_a_group_is_joined_and_drained_on_a_full_server(server: Server, queue: str) -> None:
    async with redis.Redis(port=server.port) as client:
        async with oms.connect(server.url) as mq, mq.create_pull_consumer(queue, group="g", prefetch=0):
            await send(mq, queue, 1)
        await client.config_set("maxmemory", 1)
        try:
            async with oms.connect(server.url) as mq:
                async with mq.create_pull_consumer(queue, group="g", invisible_time=90, update=True) as consumer:
                    await (await consumer.receive(PATIENCE)).nack(0)
                    await (await consumer.receive(PATIENCE)).ack()
                    await consumer.flush()
                with pytest.raises(oms.OMSRuntimeException, match="1502"):
                    await mq.create_pull_consumer(queue, group="new").startup()
        finally:
            await client.config_set("maxmemory", 0)


async def test_a_redriven_field_map_has_its_fields(server: Server, queue: str) -> None:
    fields = {b"blob": b"\xff\x00\x80", b"number": b"7", b"key": b"alice"}
    async with redis.Redis(port=server.port) as client, oms.connect(server.url) as mq:
        await client.xadd(queue, fields)
        async with mq.create_pull_consumer(queue, group="g") as consumer:
            first = await consumer.receive(PATIENCE)
            await first.reject("no")
            await consumer.flush()
            await mq.resource_manager().redrive(queue, "g")
            again = await consumer.receive(PATIENCE)
        assert (again.data, again.key) == (first.data, "alice")
        _, stored = (await client.xrange(queue))[-1]
        assert {name: value for name, value in stored.items() if not name.startswith(b"oms-")} == fields


def test_a_listener_that_turns_slow_hands_back_in_order_and_uncounted(server: Server, queue: str) -> None:
    count, slow = 3_000, 2_100  # By then, the driver receives a fetch in advance.
    seen: list[tuple[int, int]] = []
    over = asyncio.Event()

    async def listener(message: oms.Message, _: object) -> None:
        seen.append((int(message.data), message.delivery_count))
        if int(message.data) == slow:
            await over.wait()

    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, count)
        describe = partial(access_point.resource_manager().describe_group, queue, "g")
        async with access_point.create_push_consumer(group="g", invisible_time=ENDLESS) as consumer:
            await consumer.bind_queue(queue, listener)
            await until_async(describe, lambda group: (group.lag, group.in_flight) == (count - slow, 1))
            over.set()
            await until_async(lambda: len(seen) >= count)

    run(server, work)
    assert seen == [(number, 1) for number in range(count)]


def test_expired_entries_come_back_a_few_at_a_time_and_before_new_ones(server: Server, queue: str) -> None:
    async def work(access_point: oms.AccessPoint) -> None:
        await send(access_point, queue, 110)
        client = redis.Redis(port=server.port)
        await client.xgroup_create(queue, "g", "0")
        await client.xreadgroup("g", "oms-0-crashed", {queue: ">"}, count=100)
        await client.aclose()

        batches = []
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            while sum(map(len, batches)) < 110:
                batches.append(await consumer.batch_receive(500, PATIENCE))
                await consumer.ack(batches[-1])
                await consumer.flush()

        assert [len(batch) for batch in batches] == [32, 32, 32, 4, 10]
        assert [int(message.data) for batch in batches for message in batch] == list(range(110))

    run(server, work)
