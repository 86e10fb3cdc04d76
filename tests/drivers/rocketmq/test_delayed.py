"""Recall of delayed messages, by another access point than the one that sent them."""

import pytest

import openmessaging as oms
from openmessaging.testing.servers import Rocketmq
from tests.drivers.rocketmq.conftest import connect, taken
from tests.waiting import until_async


async def test_messages_are_listed_cancelled_and_moved(server: Rocketmq, queue: str) -> None:
    async with connect(server) as sender, connect(server) as mq, mq.create_producer() as producer:
        ids = [(await sender.send(queue, b"%d" % at, key="k", delay=3600.0 + at)).message_id for at in range(2)]
        manager = mq.resource_manager()
        listed = await until_async(lambda: manager.list_delayed(queue), lambda found: len(found) == 2)
        assert [(each.message_id, each.message_key) for each in listed] == [(ids[0], "k"), (ids[1], "k")]
        await until_async(lambda: producer.cancel(queue, ids[0]))
        assert not await producer.cancel(queue, ids[0])
        with pytest.raises(oms.OMSRuntimeException, match="not a message id"):
            await producer.cancel(queue, "x")

        await until_async(lambda: producer.reschedule(queue, ids[1], deliver_at=listed[1].due_ms / 1000))
        assert [each.due_ms for each in await manager.list_delayed(queue)] == [pytest.approx(listed[1].due_ms, abs=1)]
        assert await producer.reschedule(queue, ids[1], delay=0.1)
        async with mq.create_pull_consumer(queue, group=queue, prefetch=0) as consumer:
            message = await taken(consumer)
            assert (message.message_id, message.data, message.key) == (ids[1], b"1", "k")
        assert await manager.list_delayed(queue) == []
