"""Prefetching between pulls."""

import asyncio

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.rabbitmq.source import PAUSE_AFTER
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from tests.drivers.rabbitmq.test_driver import send, take
from tests.drivers.rabbitmq.test_native import native
from tests.waiting import until_async

SPEC = SubscriptionSpec("default://credit", "g", GroupConfig())


async def test_one_that_fetched_and_works_gets_nothing_that_another_could_have(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point, oms.connect(rabbit.url) as elsewhere:
        await send(access_point, "credit", b"first")
        busy = await (await elsewhere.get_driver()).subscribe(SPEC)
        (held,) = await busy.fetch(100, 1 << 20, 30.0)
        await until_async(lambda: not busy._source._consumers)  # what comes before they have ended is pushed to it
        async with access_point.create_pull_consumer("credit", group="g") as idle:
            await send(access_point, "credit", *(b"%d" % number for number in range(50)))
            found = await take(idle, 50)
            assert {each.delivery_count for each in found} == {1}
            await idle.ack(found)
        busy.ack(held.lease_id, None)
        await busy.flush()
        assert await busy.fetch(100, 1 << 20, 0.1) == []
        await busy.close()


async def test_a_group_without_a_limit_of_attempts_finds_what_was_pushed_and_not_pulled_in_its_place(
    rabbit: Rabbitmq,
) -> None:
    async with oms.connect(rabbit.url) as access_point, oms.connect(rabbit.url) as elsewhere:
        await send(access_point, "surplus", *(b"%d" % number for number in range(20)))
        driver, endless = await elsewhere.get_driver(), GroupConfig(backoff=oms.Backoff(max_delivery=10**9))
        greedy = await driver.subscribe(SubscriptionSpec("default://surplus", "g", endless))
        taken = 0
        while taken < 2:  # what RabbitMQ pushes beyond is more than is asked for
            for delivery in await greedy.fetch(2 - taken, 1 << 20, 30.0):
                taken += delivery.last - delivery.first
                greedy.ack(delivery.lease_id, None)
        await greedy.close()
        async with access_point.create_pull_consumer("surplus", group="g") as other:
            found = await take(other, 18)
            assert [each.data for each in found] == [b"%d" % number for number in range(2, 20)]
            await other.ack(found)


async def test_what_a_cancelled_consumer_held_is_copied_after_a_change_of_node_and_comes_once(
    rabbit: Rabbitmq, name: str
) -> None:
    """One node behind two addresses. It gives the original back at once, as a dead one would when it is back."""
    async with Proxy("127.0.0.1", rabbit.port) as proxy, oms.connect(rabbit.url) as sender:
        await send(sender, name, b"held")
        async with oms.connect(f"rabbitmq://127.0.0.1:{proxy.port},127.0.0.1:{rabbit.port}") as access_point:
            driver = await access_point.get_driver()
            subscription = await driver.subscribe(SubscriptionSpec(f"default://{name}", "g", GroupConfig()))
            source = subscription._source
            await source.pull(1, 60.0)
            await until_async(lambda: not source._consumers)
            proxy.refuse()
            await until_async(lambda: source._stranded)
            found = await until_async(lambda: source.pull(10, 1.0))
            assert [(each.record.data, each.attempt) for each in found] == [(b"held", 2)]
            while source._rescued:
                assert not await source.pull(10, 0.05)
            await subscription.close()


async def test_a_pull_that_does_not_wait_gets_what_is_there(rabbit: Rabbitmq) -> None:
    async with oms.connect(rabbit.url) as access_point:
        await send(access_point, "now", b"1")
        subscription = await (await access_point.get_driver()).subscribe(
            SubscriptionSpec("default://now", "g", GroupConfig())
        )
        (found,) = await subscription.fetch(1, 1 << 20, 0.0)
        subscription.ack(found.lease_id, None)
        await subscription.flush()
        assert await subscription.fetch(1, 1 << 20, 0.0) == []
        await subscription.close()


async def test_messages_that_arrive_while_others_are_handled_keep_their_order(rabbit: Rabbitmq) -> None:
    """Each pause is longer than consumers wait for a pull: each may end one while messages are on their way to it."""
    count = 600

    async with oms.connect(rabbit.url) as access_point, oms.connect(rabbit.url) as elsewhere:
        found: list[oms.Message] = []

        async def handle(consumer: oms.PullConsumer) -> None:
            while len(found) < count:
                some = await consumer.batch_receive(200, timeout=30)
                assert some
                found.extend(some)
                await asyncio.sleep(PAUSE_AFTER * 1.2)  # that is what they are handled by
                await consumer.ack(some)

        async with (
            elsewhere.create_pull_consumer("flow", group="g", prefetch=200) as consumer,
            access_point.create_producer() as producer,
        ):
            handling = asyncio.create_task(handle(consumer))
            for number in range(count):
                await producer.send(producer.create_message("flow", b"%d" % number))
            await handling
        assert [each.data for each in found] == [b"%d" % number for number in range(count)]
        assert {each.delivery_count for each in found} == {1}


async def test_a_broadcast_consumer_that_does_not_fetch_keeps_its_queue(rabbit: Rabbitmq) -> None:
    """RabbitMQ deletes such a queue when it had no consumer for a minute."""

    async with oms.connect(rabbit.url) as access_point, native(rabbit) as channel:
        driver = await access_point.get_driver()
        spec = SubscriptionSpec("default://everyone", "b", GroupConfig(start="latest"), broadcast=True)
        subscription = await driver.subscribe(spec)
        for number in range(3):
            await send(access_point, "everyone", b"%d" % number)
            (found,) = await subscription.fetch(1, 1 << 20, 30.0)
            subscription.ack(found.lease_id, None)
            await subscription.flush()
            await asyncio.sleep(PAUSE_AFTER * 2)  # the idleness after which other consumers are cancelled
            theirs = await channel.declare_queue("everyone__group-b", passive=True)
            assert theirs.declaration_result.consumer_count == 1
        await subscription.close()
