"""Messages are renewed, released and settled after a failure of the task that does it."""

from unittest import mock

import pytest

import openmessaging as oms
from openmessaging.system import supervisor
from tests.drivers.clock import hurried
from tests.drivers.test_consuming import Fixture
from tests.supervision.drivers.steps import on, pass_message, take
from tests.supervision.faults import InjectedError
from tests.waiting import PATIENCE, until_async


@pytest.mark.system("rabbitmq")
async def test_a_lease_still_expires(faults, mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue, invisible_time=1) as consumer:
        fault = faults.inject("lease-expiry")
        await mq.send(queue, "forgotten")
        await take(consumer)

        await fault.struck_async()
        assert (await take(consumer)).delivery_count == 2


@pytest.mark.parametrize(
    ("name", "lease", "order"),
    [on("nats", "nats-lease-renewal", 3, "none"), on("rocketmq", "rocketmq-lease-renewal", 10, "key")],
)
async def test_an_extended_lease_is_still_renewed(faults, mq, queue, name, lease, order):
    async with mq, mq.create_pull_consumer(queue, group=queue, invisible_time=lease, order=order) as consumer:
        await mq.send(queue, "slow", key="k")
        message = await take(consumer)
        await message.extend(PATIENCE)
        await faults.inject(name).struck_async()

        assert await consumer.receive(timeout=1.5 * lease) is None
        await message.ack()
        await consumer.flush()


@pytest.mark.parametrize("name", [on("rabbitmq", "idle-release"), on("artemis", "idle-release")])
async def test_an_idle_consumer_still_leaves_messages_to_others(faults, mq, queue, name):
    async with mq, mq.create_pull_consumer(queue, group=queue) as idle:
        fault = faults.inject(name)
        assert await idle.receive(timeout=0.2) is None
        await fault.struck_async()
        await mq.send(queue, "unwanted")

        async with mq.create_pull_consumer(queue, group=queue) as other:
            assert (await take(other)).text == "unwanted"


async def test_a_refused_dead_letter_is_still_stored(faults):
    system = Fixture(redelivers=False)
    system.no_grave = True
    system.arrive(1)
    (delivery,) = await system.subscription.fetch(1, 1 << 20, PATIENCE)
    system.subscription.reject(delivery.lease_id, None, "invalid")
    await faults.inject("dead-letter-retry").struck_async()

    system.no_grave = False
    await hurried(until_async(lambda: system.buried))
    assert system.subscription.obstacle() is None
    await system.subscription.close()


@pytest.mark.system("pulsar")
async def test_an_unconfirmed_pulsar_ack_fails_the_flush(faults, mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        faults.inject("pulsar-ack-confirmation")
        with pytest.raises(oms.OMSRuntimeException, match="InjectedError"):
            await pass_message(mq, consumer, queue, "unconfirmed")

        await pass_message(mq, consumer, queue, "after")


@pytest.mark.system("pulsar")
async def test_an_ordered_pulsar_consumer_still_checks_its_connections(faults, mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue, order="key") as consumer:
        await mq.send(queue, "held", key="k")
        held = await take(consumer)
        await faults.inject("pulsar-connection-check", times=2).struck_async(2)

        await held.ack()
        await pass_message(mq, consumer, queue, "after", key="k")


@pytest.mark.system("rabbitmq")
async def test_a_failed_background_settlement_returns_its_messages_to_rabbitmq(mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue, invisible_time=600) as consumer:
        await mq.send(queue, "held")
        with mock.patch("openmessaging.drivers.rabbitmq.source.RabbitmqSource._rest", side_effect=InjectedError):
            await take(consumer)
            await until_async(lambda: "rabbitmq-settlement" in supervisor.failure_counts())

        assert (await take(consumer)).text == "held"


@pytest.mark.system("rabbitmq")
async def test_a_rabbitmq_queue_is_still_given_back_to_its_returning_holder(faults, server, mq, queue):
    from tests.drivers.rabbitmq.test_outages import abandoned, native, ordered  # They need RabbitMQ's clients.

    lock = f"{queue}{ordered.KEY_ORDER}__lock"
    async with mq, native(server) as cut_off, native(server) as returned:
        await cut_off.declare_queue(lock, exclusive=True)
        await mq.send(queue, "held", key="k")
        heir = mq.create_pull_consumer(queue, group="g", order="key", invisible_time=600)
        async with abandoned(server, lock):
            await heir.startup()
            await take(heir)
            await faults.inject("rabbitmq-lock-guard").struck_async()

        await returned.declare_queue(lock, exclusive=True)
        theirs = await returned.declare_queue(queue, passive=True)
        await until_async(lambda: theirs.get(no_ack=True, fail=False), lambda found: found is not None)
        await heir.shutdown()
