"""Consumers that other programs made are used as they are, or refused."""

import asyncio

import nats.errors
import pytest

import openmessaging as oms
from openmessaging.model.errors import OMSRuntimeException
from tests.drivers.nats.conftest import connected, take


async def their_stream(js, queue):
    await js.add_stream(name=queue, subjects=[f"{queue}.>"])


@pytest.mark.parametrize(
    "config", [{"ack_policy": "all"}, {"ack_policy": "none"}, {"max_deliver": 16}, {"headers_only": True}]
)
@connected
async def test_a_consumer_that_would_lose_messages_is_refused(mq, js, queue, config) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", **config)
    with pytest.raises(OMSRuntimeException, match=f"1418.*{next(iter(config))}"):
        await mq.create_pull_consumer(queue, group="g", update=True).startup()


@connected
async def test_neither_an_app_nor_a_seek_changes_a_consumer(mq, js, queue) -> None:
    await their_stream(js, queue)
    config = {"filter_subject": f"{queue}.paid", "max_ack_pending": 1, "ack_wait": 600, "metadata": {"team": "a"}}
    await js.add_consumer(queue, name="g", durable_name="g", **config)
    before = (await js.consumers_info(queue))[0].config
    for subject in ("cancelled", "paid"):
        await js.publish(f"{queue}.{subject}", subject.encode())
    for name in (queue, f"{queue}.paid"):
        async with mq.create_pull_consumer(name, group="g", update=True) as consumer:
            assert (await take(consumer, 1))[0].text == "paid"
        await mq.resource_manager().seek_group(name, "g", "earliest")
        assert [each.config for each in await js.consumers_info(queue)] == [before]


@connected
async def test_a_lease_may_be_shorter_than_their_ack_wait(mq, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", ack_wait=600)
    await js.publish(f"{queue}.paid", b"7")
    async with mq.create_pull_consumer(queue, group="g", invisible_time=0.2, prefetch=0) as consumer:
        assert [(await consumer.receive(timeout=60)).data for _ in range(2)] == [b"7", b"7"]


@connected
async def test_no_message_vanishes_at_the_servers_limit(mq, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", max_deliver=3)
    await js.publish(f"{queue}.paid", b"7")
    theirs = await js.pull_subscribe_bind("g", queue)
    for _ in range(2):
        await (await theirs.fetch(1, timeout=30))[0].nak()
    async with (
        mq.create_pull_consumer(queue, group="g", backoff=oms.Backoff(max_delivery=2)) as consumer,
        mq.create_pull_consumer(f"{queue}.g.dead-letter", group="ops") as ops,
    ):
        receiving = asyncio.ensure_future(consumer.receive())
        assert (await take(ops, 1))[0].data == b"7"
        receiving.cancel()


@pytest.mark.parametrize("start", ["latest", "offset:4"])
@connected
async def test_a_new_groups_offset_is_its_start(mq, js, queue, start) -> None:
    await their_stream(js, queue)
    for _ in range(3):
        await js.publish(f"{queue}.paid", b"")
    async with mq.create_pull_consumer(queue, group="g", start=start) as consumer:
        assert (await mq.resource_manager().describe_group(queue, "g")).floors == [4]
        await js.publish(f"{queue}.paid", b"")
        assert await consumer.receive(timeout=30)
        assert (await mq.resource_manager().describe_group(queue, "g")).floors == [4]


@connected
async def test_a_group_moves_from_nats_py_and_back_while_messages_flow(mq, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", ack_wait=600)
    seen: list[int] = []

    async def produce() -> None:
        for at in range(300):
            await js.publish(f"{queue}.paid", b"%d" % at)

    async def with_nats_py(until: int) -> None:
        theirs = await js.pull_subscribe_bind("g", queue)
        async with asyncio.timeout(60):
            while len(seen) < until:
                try:
                    (message,) = await theirs.fetch(1, timeout=30)
                except nats.errors.TimeoutError:
                    continue
                seen.append(int(message.data))
                await message.ack_sync(timeout=30)
        await theirs.unsubscribe()

    producing = asyncio.ensure_future(produce())
    await with_nats_py(100)
    async with mq.create_pull_consumer(queue, group="g", update=True) as consumer:
        seen += [int(each.data) for each in await take(consumer, 100)]
    await with_nats_py(300)
    await producing
    assert sorted(seen) == list(range(300))


@connected
async def test_messages_do_not_wait_for_a_request_that_max_ack_pending_holds_up(mq, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", max_ack_pending=3, ack_wait=600)
    for at in range(6):
        await js.publish(f"{queue}.paid", b"%d" % at)
    await (await js.pull_subscribe_bind("g", queue)).fetch(1, timeout=30)
    async with mq.create_pull_consumer(queue, group="g") as consumer:
        assert [each.text for each in await take(consumer, 5)] == list("12345")


@connected
async def test_a_lease_may_be_longer_than_their_ack_wait(mq, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", ack_wait=1.5)
    await js.publish(f"{queue}.paid", b"7")
    async with mq.create_pull_consumer(queue, group="g", invisible_time=600) as consumer:
        message = await consumer.receive(timeout=60)
        assert await consumer.receive(timeout=2.0) is None
        await message.ack()
        await consumer.flush()


@connected
async def test_emulated_order_does_not_wait_for_what_their_filter_leaves_out(server, js, queue) -> None:
    await their_stream(js, queue)
    await js.add_consumer(queue, durable_name="g", filter_subject=f"{queue}.*.paid")
    async with oms.connect(server.url, emulate=["key-order"]) as mq:
        for subject in ("eu.created", "eu.paid", "us.created", "us.paid"):
            await mq.send(f"{queue}.{subject}", subject, key="alice")
        async with mq.create_pull_consumer(queue, group="g", order="key") as consumer:
            assert [each.text for each in await take(consumer, 2)] == ["eu.paid", "us.paid"]
