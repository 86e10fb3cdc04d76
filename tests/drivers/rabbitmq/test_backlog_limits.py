"""`max_backlog` and `max_backlog_bytes` on a real RabbitMQ."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.errors import ErrorKind, OMSRuntimeException, OMSUnsupportException
from openmessaging.tasks.definition import GROUP_RETRY
from tests.drivers.full_queues import drain, fill, outcomes_of
from tests.waiting import PATIENCE


@pytest.mark.parametrize("limit", [{"max_backlog": 5}, {"max_backlog_bytes": 15}])
async def test_a_full_queue_refuses_until_it_drains(rabbit, name, limit) -> None:
    async with oms.connect(rabbit.url) as mq:
        await mq.resource_manager().create_queue(name, **limit)
        await mq.resource_manager().update_queue(name, **limit)  # An app does so whenever it starts.
        stored = await fill(mq, name)

        waiting = asyncio.create_task(mq.send(name, "last", wait_for_room=PATIENCE))
        assert await drain(mq, name, len(stored) + 1) == [*stored, "last"]
        await waiting


async def test_each_of_many_senders_learns_its_own_outcome(rabbit, name) -> None:
    async with oms.connect(rabbit.url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(name, max_backlog=5)
        stored, refused = await outcomes_of(producer, name, 2_000)

        assert stored
        assert refused
        assert (await mq.resource_manager().describe_queue(name)).messages == len(stored)
        assert await drain(mq, name, len(stored)) == stored


@pytest.mark.parametrize("delay", [0.0, 0.02])
async def test_a_full_queue_loses_no_retry_and_no_dead_letter(rabbit, name, delay) -> None:
    retry = oms.Backoff(initial=delay, factor=1, jitter=0, max_delivery=25)  # RabbitMQ 4 would drop it after 20.
    async with oms.connect(rabbit.url) as mq:
        await mq.resource_manager().create_queue(name, max_backlog=3)
        stored = await fill(mq, name)

        async with mq.create_pull_consumer(name, "kitchen", retry=retry, prefetch=1) as consumer:
            for _ in range(25 * len(stored)):
                await (await consumer.receive(PATIENCE)).nack()

        assert sorted(await drain(mq, f"{name}.kitchen.dead-letter", len(stored))) == sorted(stored)


async def test_what_would_make_the_limit_wrong_is_refused_by_name(rabbit, name) -> None:
    async with oms.connect(rabbit.url) as mq:
        manager = mq.resource_manager()
        for other in ({"partitions": 2}, {"retention": "keep"}, {"retention_bytes": 9}):
            with pytest.raises(OMSUnsupportException, match="max_backlog is not supported with"):
                await manager.create_queue(name, max_backlog=5, **other)

        await manager.create_queue(name, max_backlog=5)
        for change in ({"max_backlog": 6}, {"max_backlog": None}, {"max_backlog_bytes": 9}, {"retention": "keep"}):
            with pytest.raises(OMSUnsupportException, match="max_backlog"):
                await manager.update_queue(name, **change)

        with pytest.raises(OMSUnsupportException, match="retries and next steps"):
            await mq.create_pull_consumer(name, "first", retry=GROUP_RETRY).start()
        for further in ({"group": "second"}, {"broadcast": True}):
            with pytest.raises(OMSUnsupportException, match="cannot have the further group"):
                await mq.create_pull_consumer(name, **further).start()


async def test_a_limit_on_one_of_several_groups_is_not_reported_as_a_full_queue(rabbit, name) -> None:
    """The other groups do get the message, so a sender that waits for room would give it to them again and again."""
    async with oms.connect(rabbit.url) as mq:
        await mq.resource_manager().create_queue(name, rabbitmq={"x-max-length": 1, "x-overflow": "reject-publish"})
        with pytest.raises(OMSRuntimeException) as refusal:
            await fill(mq, name)

        assert refusal.value.kind == ErrorKind.BUSY
