"""`max_backlog` and `max_backlog_bytes` on a real NATS server."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.tasks.definition import GROUP_RETRY
from tests.drivers.full_queues import drain, fill, outcomes_of
from tests.waiting import PATIENCE


@pytest.mark.parametrize("limit", [{"max_backlog": 5}, {"max_backlog_bytes": 2_000}])
async def test_a_full_queue_refuses_until_it_drains(server, queue, limit) -> None:
    async with oms.connect(server.url) as mq:
        await mq.resource_manager().create_queue(queue, **limit)
        assert (await mq.resource_manager().describe_queue(queue)).config.items() >= limit.items()
        stored = await fill(mq, queue)

        waiting = asyncio.create_task(mq.send(queue, "last", wait_for_room=PATIENCE))
        assert await drain(mq, queue, len(stored) + 1) == [*stored, "last"]
        await waiting


async def test_senders_that_come_together_learn_what_is_stored(server, queue) -> None:
    async with oms.connect(server.url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(queue, max_backlog=5)
        stored, _ = await outcomes_of(producer, queue, 100)

        assert (await mq.resource_manager().describe_queue(queue)).messages == len(stored)


async def test_no_confirmed_message_is_pushed_out_at_the_limit_on_bytes(server, queue) -> None:
    """Some releases of NATS underrate a message, take it, and then delete older ones."""
    async with oms.connect(server.url) as mq:
        for size in range(900, 1_100, 13):
            await mq.resource_manager().create_queue(f"{queue}-{size}", max_backlog=9, max_backlog_bytes=size)
            stored = await fill(mq, f"{queue}-{size}")
            assert (await mq.resource_manager().describe_queue(f"{queue}-{size}")).messages == len(stored)


async def test_a_refused_key_is_no_duplicate_later(server, queue) -> None:
    async with oms.connect(server.url, emulate=["unique"]) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(queue, max_backlog=1, deduplication_window=60)
        await fill(mq, queue)
        with pytest.raises(OMSRuntimeException, match="is full"):
            await producer.send_once(producer.create_message(queue, "x"), once_key="7")

        await mq.resource_manager().purge_queue(queue)
        assert not (await producer.send_once(producer.create_message(queue, "x"), once_key="7")).duplicate


async def test_a_full_queue_loses_no_retry_and_no_dead_letter(server, queue) -> None:
    retry = oms.Backoff(initial=0.01, max_delivery=3)
    async with oms.connect(server.url) as mq:
        await mq.resource_manager().create_queue(queue, max_backlog=3)
        stored = await fill(mq, queue)

        async with mq.create_pull_consumer(queue, "kitchen", retry=retry) as consumer:
            for _ in range(3 * len(stored)):
                await (await consumer.receive(PATIENCE)).nack()

        assert sorted(await drain(mq, f"{queue}.kitchen.dead-letter", len(stored))) == stored
        await mq.send(queue, "there is room again", wait_for_room=PATIENCE)


async def test_a_limit_is_raised_and_removed_without_a_loss(server, queue) -> None:
    async with oms.connect(server.url) as mq:
        manager = mq.resource_manager()
        await manager.create_queue(queue, max_backlog=3)
        await fill(mq, queue)

        await manager.update_queue(queue, max_backlog=5)
        assert len(await fill(mq, queue)) == 2

        for lower in ({"max_backlog": 2}, {"max_backlog_bytes": 10}):
            with pytest.raises(OMSRuntimeException, match="would delete"):
                await manager.update_queue(queue, **lower)

        await manager.update_queue(queue, max_backlog=None)
        await mq.send(queue, "sixth")
        info = await manager.describe_queue(queue)
        assert (info.messages, info.config.get("max_backlog")) == (6, None)


async def test_what_would_make_the_limit_wrong_is_refused_by_name(server, queue) -> None:
    async with oms.connect(server.url) as mq:
        manager = mq.resource_manager()
        for other in ({"retention": "keep"}, {"compact": True}, {"retention_bytes": 9_999}):
            with pytest.raises(OMSUnsupportException, match="max_backlog is not supported"):
                await manager.create_queue(queue, max_backlog=5, **other)

        await manager.create_queue(f"{queue}-old")
        with pytest.raises(OMSUnsupportException, match="when the queue is created"):
            await manager.update_queue(f"{queue}-old", max_backlog=5)

        await manager.create_queue(queue, max_backlog=5)
        with pytest.raises(OMSUnsupportException, match="retries and next steps"):
            await mq.create_pull_consumer(queue, "workers", retry=GROUP_RETRY).start()
