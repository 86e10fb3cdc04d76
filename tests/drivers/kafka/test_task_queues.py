"""Queues of tasks: their partitions, and their jobs in a rebalance."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, closing

import pytest
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient
from hypothesis import given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.drivers.kafka import source
from openmessaging.drivers.kafka.task_queues import PARTITIONS, first_turn, order_of
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from openmessaging.tasks.store.queues import expect_jobs
from tests.drivers.kafka.conftest import native, opened, send
from tests.drivers.kafka.test_overflow import committed
from tests.tasks.portable_shop import shop_on
from tests.waiting import ENDLESS, PATIENCE, until_async


@given(st.integers(1, 100))
def test_each_partition_gets_one_job_in_a_round(count):
    assert sorted(order_of(count)) == list(range(count))


def test_a_new_sender_begins_with_the_partition_that_has_waited_longest():
    assert order_of(4)[first_turn([40, 20, 30, 10])] == 3


async def described(kafka, queue):
    async with oms.connect(kafka.url) as point:
        return await point.resource_manager().describe_queue(queue)


def members_of(shop):
    return [each for each in shop.app.access_point._opened().inner._members.values() if each._is_worker]


def partitions_of(shop):
    return sum(len(member._feed.trackers) for member in members_of(shop))


@pytest.mark.parametrize("first_use", ["enqueue", "delay", "worker", "schedule"])
async def test_a_new_task_queue_has_partitions_and_other_queues_have_one(kafka, queue, first_use):
    shop = shop_on(kafka.url, queue)
    if first_use == "schedule":
        shop.app.schedule(queue, shop.double.step(1), cron="0 3 1 1 *")

    async with shop.app.sending() if first_use in ("enqueue", "delay") else shop.app:
        await shop.double.using(delay=60 if first_use == "delay" else 0).aenqueue(1)
        await shop.app.send(f"{queue}-plain", 1)

    assert (await described(kafka, queue)).partitions == PARTITIONS
    assert (await described(kafka, f"{queue}-plain")).partitions == 1


async def test_the_partitions_in_the_url_apply_to_task_queues(kafka, queue):
    async with shop_on(f"{kafka.url}?partitions=2", queue).app:
        assert (await described(kafka, queue)).partitions == 2


async def test_jobs_that_are_sent_together_are_spread(kafka, queue):
    shop = shop_on(kafka.url, queue, keep_results=None)
    async with shop.app.sending():
        await asyncio.gather(*map(shop.double.aenqueue, range(2 * PARTITIONS)))

    assert (await described(kafka, queue)).offsets == [(0, 2)] * PARTITIONS


async def test_two_workers_share_a_new_queue(kafka, queue):
    one, two = shop_on(kafka.url, queue), shop_on(kafka.url, queue)
    async with one.app, two.app:
        await until_async(lambda: partitions_of(one) == partitions_of(two) == PARTITIONS // 2)
        await asyncio.gather(*map(one.held.aenqueue, range(PARTITIONS)))

        await until_async(lambda: len(one.calls) == len(two.calls) == PARTITIONS // 2)
        one.gate.set()
        two.gate.set()


async def test_an_existing_topic_is_kept_and_its_idle_worker_says_why(kafka, queue, caplog, monkeypatch):
    monkeypatch.setattr(source, "_LOG_STANDBY_AFTER", 0.0)
    one, two = shop_on(kafka.url, queue), shop_on(kafka.url, queue)
    async with opened(kafka, queue), one.app, two.app:
        await until_async(lambda: f"this worker gets no jobs of {queue}" in caplog.text)

    assert f"kafka-topics.sh --alter --topic {queue} --partitions 12" in caplog.text
    assert (await described(kafka, queue)).partitions == 1


async def test_a_worker_that_waits_for_a_rebalance_does_not_ask_for_more_partitions(kafka, queue, caplog, monkeypatch):
    monkeypatch.setattr(source, "_LOG_STANDBY_AFTER", 0.0)
    eager = {"partition.assignment.strategy": "range"}
    slow, waiting = (shop_on(kafka.url, queue, {"KAFKA_SETTINGS": eager}) for _ in range(2))
    async with slow.app, waiting.app:
        await until_async(lambda: partitions_of(slow) == partitions_of(waiting) == PARTITIONS // 2)
        [slow_member], [waiting_member] = members_of(slow), members_of(waiting)
        settings = {"bootstrap.servers": f"127.0.0.1:{kafka.port}", "group.id": queue, **eager}

        with closing(Consumer(settings)) as newcomer, slow_member.group.committing():
            newcomer.subscribe([queue])
            await until_async(lambda: partitions_of(waiting) == 0)
            waiting_member.check()
            waiting_member.check()

    assert "gets no jobs" not in caplog.text


@pytest.mark.parametrize("kind", ["new", "existing", "declared"])
async def test_the_check_warns_of_a_single_partition(kafka, queue, kind):
    shop = shop_on(kafka.url, queue)
    if kind == "declared":
        shop.app.queue(queue, retention="keep")
    if kind == "existing":
        async with opened(kafka, queue):
            pass

    warnings = [each for each in await shop.app.check() if "has one partition" in each.reason]
    assert [each.fatal for each in warnings] == ([] if kind == "new" else [False])


async def test_a_worker_that_joins_doubles_no_running_job(kafka, queue):
    one, two = shop_on(kafka.url, queue), shop_on(kafka.url, queue)
    async with opened(kafka, queue, partitions=4), one.app:
        handles = [await one.held.aenqueue(number) for number in range(4)]
        await until_async(lambda: len(one.calls) == 4)

        async with two.app:
            (worker,) = two.app.running.consumers.values()
            await until_async(lambda: len(worker._services.slots.aside) == 2)

            one.gate.set()
            for handle in handles:
                await handle.aresult(PATIENCE)
            await until_async(lambda: not worker.is_busy())

    assert Counter(one.calls + two.calls) == dict.fromkeys(range(4), 1)


@asynccontextmanager
async def joined(kafka, queue, lease=ENDLESS):
    async with oms.connect(kafka.url) as point:
        driver = await point.get_driver()
        expect_jobs(driver, point.full(queue), has_records=True)
        subscription = await driver.subscribe(
            SubscriptionSpec(point.full(queue), queue, GroupConfig(invisible_time=lease))
        )
        try:
            yield subscription
        finally:
            await subscription.close()


async def test_a_job_counts_as_delivered_before_it_is_handed_out(kafka, queue):
    async with opened(kafka, queue) as point:
        await send(point, queue, b"job")

    async with joined(kafka, queue) as subscription:
        (delivery,) = await subscription.fetch(1, 1000, PATIENCE)
        assert committed(kafka, queue).begun == 1
        subscription.release(delivery.lease_id, None)

    async with joined(kafka, queue) as subscription:
        (delivery,) = await subscription.fetch(1, 1000, PATIENCE)
        assert delivery.attempt == 1
        assert committed(kafka, queue).attempts.get(0, 1) == 1


async def test_only_the_deliveries_of_a_revoked_partition_are_reported_lost(kafka, queue):
    async with opened(kafka, queue, partitions=2) as point:
        await send(point, queue, b"0", b"1")

    async with joined(kafka, queue) as first:
        reports = asyncio.Queue()
        first.on_lost(reports.put_nowait)
        leases = {}
        while len(leases) < 2:
            leases |= {each.partition: each.lease_id for each in await first.fetch(2, 1000, PATIENCE)}

        async with joined(kafka, queue) as second:
            (again,) = await second.fetch(2, 1000, PATIENCE)
            assert again.attempt == 2
            assert await asyncio.wait_for(reports.get(), PATIENCE) == {leases[again.partition]}

            with pytest.raises(OMSRuntimeException) as refused:
                first.ack(leases[again.partition], None)
            assert refused.value.kind is ErrorKind.REBALANCED

            first.ack(leases[1 - again.partition], None)
            await first.flush()


async def test_a_worker_without_partitions_leaves_its_group_when_it_stops(kafka, queue):
    """Otherwise the next deploy would wait for the end of its session."""
    one, two = shop_on(kafka.url, queue), shop_on(kafka.url, queue)
    async with opened(kafka, queue), one.app:
        await until_async(lambda: partitions_of(one) == 1)
        async with two.app:
            await until_async(lambda: members_of(two)[0].group.joined)
            assert partitions_of(two) == 0

    admin = AdminClient(native(kafka))
    assert admin.describe_consumer_groups([queue])[queue].result(PATIENCE).members == []
