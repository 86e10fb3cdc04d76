"""Restarts, long delays, and RocketMQ's own dead-letter queue."""

import pytest

import openmessaging as oms
from openmessaging.model.spi import Backoff
from openmessaging.testing.servers import Rocketmq
from openmessaging.testing.servers.rocketmq.requests import update_group
from tests.drivers.rocketmq.conftest import connect, make_topic, taken
from tests.waiting import until_async


async def test_the_last_poll_of_a_program_takes_nothing_from_the_next(server: Rocketmq, queue: str) -> None:
    async with connect(server) as first:
        assert [message async for message in first.receive(queue, group=queue, timeout=0.1)] == []
    async with connect(server) as second:
        await second.send(queue, b"x")
        async with second.create_pull_consumer(queue, group=queue, invisible_time=86_400.0, prefetch=0) as consumer:
            message = await taken(consumer)
            assert message.delivery_count == 1
            with pytest.raises(oms.OMSRuntimeException, match="12 hours"):
                await message.nack(delay=50_000.0)


@pytest.mark.parametrize("order", ["key", pytest.param("none", marks=pytest.mark.soak)])
async def test_restarts_make_no_dead_letters(server: Rocketmq, queue: str, order: str) -> None:
    async with connect(server) as mq, mq.create_producer() as producer:
        await producer.send([producer.create_message(queue, b"%d" % at, message_key="k") for at in range(5)])
        seen = set()
        for _ in range(5):
            backoff = Backoff(max_delivery=1)
            async with mq.create_pull_consumer(queue, group=queue, order=order, backoff=backoff) as consumer:
                message = await taken(consumer)
                seen.add(int(message.data))
                await message.ack()
        assert seen == set(range(5))


@pytest.mark.parametrize("attributes", [{"native_dead_letters": "true"}, {"name_server": ""}], ids=str)
async def test_dead_letters_in_its_own_queue(server: Rocketmq, queue: str, attributes: dict[str, str]) -> None:
    await make_topic(server, queue, "NORMAL")
    update_group(server.broker_port, queue)
    async with connect(server, **attributes) as mq, connect(server, native_dead_letters=True) as operator:
        sent = await mq.send(queue, b"x", properties={"n": 1})
        async with mq.create_pull_consumer(queue, group=queue, prefetch=0) as consumer:
            await (await taken(consumer)).reject("broken")
            await consumer.flush()
            manager = operator.resource_manager()
            assert (await manager.describe_group(queue, queue)).dead_letter_queue.endswith(f"%DLQ%{queue}")
            (letter,) = await until_async(lambda: manager.dead_letters(queue, queue))
            assert (letter.message_id, letter.properties["n"]) == (sent.message_id, 1)
            assert letter.properties["dead-letter.queue"] == f"default://{queue}"
            if "name_server" not in attributes:
                assert (await manager.redrive(queue, queue)).redriven == 1
                assert (await taken(consumer)).message_id == sent.message_id
