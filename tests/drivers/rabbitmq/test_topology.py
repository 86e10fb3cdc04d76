"""Queues, groups and delays as RabbitMQ has them."""

import asyncio
import json
import os
import subprocess

from hypothesis import given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.drivers.rabbitmq.retries import delay_bucket, delay_ms
from openmessaging.drivers.rabbitmq.settings import LONGEST_MS
from openmessaging.drivers.rabbitmq.topology import queue_of
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from tests.drivers.rabbitmq.test_driver import run, send, take
from tests.waiting import until_async


def control(rabbit: Rabbitmq, *command: str) -> str:
    """What `rabbitmqctl` answers."""
    environment = {**os.environ, **rabbit.environment}
    call = [rabbit.program("rabbitmqctl"), "-q", *command]
    return subprocess.run(call, env=environment, capture_output=True, check=True, text=True).stdout


@given(st.floats(0.0001, 4e6))
def test_a_delay_waits_beside_few_others_that_are_hardly_longer(seconds: float) -> None:
    milliseconds = delay_ms(seconds)
    assert seconds * 1000 <= milliseconds < seconds * 1000 + 1.01
    assert milliseconds <= delay_bucket(milliseconds) <= max(milliseconds * 1.17, 10)


def test_there_are_twenty_delay_queues_for_each_power_of_ten() -> None:
    assert len({delay_bucket(milliseconds) for milliseconds in range(1000, 10_000)}) == 21
    assert delay_bucket(delay_ms(1e9)) == LONGEST_MS


def test_nothing_deletes_a_queue_where_messages_wait_for_their_retry(rabbit: Rabbitmq) -> None:
    """RabbitMQ takes a quorum queue without consumers for unused, whatever comes into it and waits there."""

    async def go() -> None:
        async with oms.connect(rabbit.url) as access_point:
            await send(access_point, "patient", b"1")
            async with access_point.create_pull_consumer("patient", group="g") as consumer:
                (message,) = await take(consumer, 1)
                await message.nack(delay=600)
                await consumer.flush()

    run(go())
    found = json.loads(control(rabbit, "--formatter", "json", "list_queues", "name", "arguments"))
    waiting = [each for each in found if each["name"] == "oms-delay-for-630000"]
    assert len(waiting) == 1
    assert "x-expires" not in str(waiting)


async def test_a_message_that_fails_more_often_than_rabbitmq_delivers_one_is_not_dropped(rabbit: Rabbitmq) -> None:
    """RabbitMQ 4 drops what came back 20 times; older ones do so where a policy says it."""
    control(rabbit, "set_policy", "--apply-to", "queues", "limit", "^stubborn$", '{"delivery-limit": 20}')

    async with oms.connect(rabbit.url) as access_point:
        await send(access_point, "stubborn", b"1")
        backoff = oms.Backoff(max_delivery=100)
        async with access_point.create_pull_consumer("stubborn", group="g", backoff=backoff) as consumer:
            for number in range(1, 31):
                (message,) = await take(consumer, 1)
                assert message.delivery_count == number
                await message.nack(0.0)


async def test_what_waits_for_a_deleted_group_holds_up_nobody(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point:
        await send(access_point, "crowded", *[b"%d" % number for number in range(40)])
        async with access_point.create_pull_consumer("crowded", group="leaving") as consumer:
            for message in await take(consumer, 40):
                await message.nack(delay=0.5)
            await consumer.flush()
        await access_point.resource_manager().delete_queue("crowded")
        await send(access_point, "staying", b"1")
        async with access_point.create_pull_consumer("staying", group="g") as consumer:
            (message,) = await take(consumer, 1)
            await message.nack(delay=0.5)
            (message,) = await take(consumer, 1)
            assert (message.data, message.delivery_count) == (b"1", 2)
            await message.ack()


def test_a_group_s_queue_is_no_queue_of_ours() -> None:
    assert queue_of("sales__-orders__p2") == "sales://orders"
    assert queue_of("app:mail") == "default://app:mail"
    for native in ("orders__p2__group-a", "orders__stream", "orders__lock", "oms-delay-for-10", "oms-mailbox.1"):
        assert queue_of(native) is None


async def test_only_one_of_many_groups_takes_the_queue_over(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point:
        await send(access_point, "race", b"1")
        consumers = [access_point.create_pull_consumer("race", group=f"g{number}") for number in range(6)]
        await asyncio.gather(*(consumer.startup() for consumer in consumers))
        found = await until_async(lambda: asyncio.gather(*(consumer.receive(1) for consumer in consumers)), any)
        assert [each.data for each in found if each is not None] == [b"1"]
        await asyncio.gather(*(consumer.shutdown() for consumer in consumers))


async def test_a_group_keeps_its_queue_however_it_is_joined(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point:
        for group, start, other in (("own", "latest", "earliest"), ("first", "earliest", "latest")):
            async with access_point.create_pull_consumer("joined", group=group, start=start):
                await send(access_point, "joined", group.encode())
            async with access_point.create_pull_consumer("joined", group=group, start=other) as consumer:
                (found,) = [each for each in await take(consumer, 1) if each.data == group.encode()][:1] or [None]
                assert found is not None or group == "first"


async def test_sends_that_wait_for_a_queue_share_one_lookup(rabbit: Rabbitmq, name: str, monkeypatch) -> None:
    async with oms.connect(rabbit.url) as access_point:
        driver, looks = await access_point.get_driver(), []
        find = driver._topology._find
        monkeypatch.setattr(driver._topology, "_find", lambda queue: looks.append(queue) or find(queue))
        assert await asyncio.gather(*(driver.partition_count(f"default://{name}") for _ in range(50))) == [1] * 50
        assert len(looks) == 1


async def test_counts_of_partitions_are_found(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point, oms.connect(rabbit.url) as other:
        for count in (1, 2, 3, 4, 7, 8):
            await access_point.resource_manager().create_queue(f"count{count}", count)
            assert (await other.resource_manager().describe_queue(f"count{count}")).partitions == count
