"""The emulations over RocketMQ."""

import pytest

import openmessaging as oms
from openmessaging.testing.servers import Rocketmq
from tests.drivers.rocketmq.conftest import taken


def connect(server: Rocketmq, emulate: str | list[str] = "all") -> oms.AccessPoint:
    return oms.connect(server.url, server.attributes, emulate=emulate)


async def test_tables_are_refused_because_their_rows_would_vanish(server: Rocketmq, queue: str) -> None:
    with pytest.raises(oms.errors.OMSUnsupportException, match="deletes every message"):
        await connect(server, ["table"]).startup()
    async with connect(server) as mq:
        assert mq.emulated == {oms.Capability.EXPIRY, oms.Capability.PRIORITY}
        with pytest.raises(oms.errors.OMSUnsupportException, match="72 hours"):
            await mq.resource_manager().create_queue(queue, compact=True)


async def test_a_group_reads_all_priorities_and_can_be_deleted(server: Rocketmq, queue: str) -> None:
    async with connect(server) as mq:
        manager = mq.resource_manager()
        await manager.create_queue(queue, rocketmq={"message.type": "DELAY"})
        await mq.send(queue, "plain")
        await mq.send(queue, "urgent", priority=9, delay=0.1)
        async with mq.create_pull_consumer(queue, group=queue) as consumer:
            messages = [await taken(consumer), await taken(consumer)]
            await consumer.ack(messages)
        assert {each.text for each in messages} == {"plain", "urgent"}
        assert (await manager.describe_queue(f"{queue}.oms-priority-9")).config["rocketmq"]["message.type"] == "DELAY"
        await manager.delete_group(queue, queue)
        assert (await manager.describe_queue(queue)).groups == []
