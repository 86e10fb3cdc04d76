"""Queues that keep what is sent to them, on a real RabbitMQ."""

import asyncio
import time
from itertools import pairwise
from typing import Any

import aio_pika
import pytest
from aiormq import ChannelPreconditionFailed

import openmessaging as oms
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.model.errors import Code
from openmessaging.runtime import clock
from openmessaging.runtime.positions import messages_of
from openmessaging.testing.servers.rabbitmq import Rabbitmq
from tests.drivers.rabbitmq.test_driver import connected, queue, send, take
from tests.waiting import until_async

__all__ = ["queue"]


async def texts(access_point: Any, queue: str, **bounds: Any) -> list[str]:
    return [message.data.decode() async for message in access_point.resource_manager().browse(queue, **bounds)]


async def test_what_a_group_has_settled_can_still_be_read(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit, streams=True) as access_point:
        assert oms.Capability.BROWSE in access_point.capabilities
        await send(access_point, queue, *[str(number).encode() for number in range(5)], message_key="k")
        async with access_point.create_pull_consumer(queue, group="g") as consumer:
            await consumer.ack(await take(consumer, 5))
            await consumer.flush()
        assert await texts(access_point, queue) == ["0", "1", "2", "3", "4"]
        assert await texts(access_point, queue, start="offset:1", end="offset:3", key="k") == ["1", "2"]
        info = await access_point.resource_manager().describe_queue(queue)
        assert (info.messages, info.offsets) == (0, [(0, 5)])


def refuse_reads(monkeypatch, times):
    """Make the next reads of streams fail with the error that RabbitMQ gives just after a node has restarted."""
    consume = Channel.consume
    refusals = iter(range(times))

    async def consume_or_refuse(channel, stream, *arguments, **named):
        if stream.endswith("__stream") and next(refusals, None) is not None:
            reason = f"stream queue '{stream}' in vhost '/' does not have a running replica on the local node"
            raise ChannelPreconditionFailed(f"PRECONDITION_FAILED - {reason}")
        return await consume(channel, stream, *arguments, **named)

    monkeypatch.setattr(Channel, "consume", consume_or_refuse)


async def test_a_read_waits_for_the_replica_of_a_restarted_node(rabbit, queue, monkeypatch):
    async with connected(rabbit, streams=True) as access_point:
        await send(access_point, queue, b"kept")
        refuse_reads(monkeypatch, 3)

        assert await texts(access_point, queue) == ["kept"]


async def test_a_node_without_a_replica_is_unavailable(rabbit, queue, monkeypatch):
    async with connected(rabbit, streams=True) as access_point:
        await send(access_point, queue, b"kept")
        refuse_reads(monkeypatch, 1_000)
        monkeypatch.setattr("openmessaging.drivers.rabbitmq.reader._REPLICA_TIMEOUT", 0.1)

        with pytest.raises(oms.OMSRuntimeException, match="add a replica") as caught:
            await texts(access_point, queue)
        assert caught.value.code == Code.SERVICE_NOT_AVAILABLE


async def test_more_than_a_read_brings_in_one_batch(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit, streams=True, partitions=2) as access_point, access_point.create_producer() as out:
        for part in (range(2_500), range(2_500, 5_000)):
            await out.send([out.create_message(queue, str(number).encode()) for number in part])
        info = await access_point.resource_manager().describe_queue(queue)
        assert info.offsets == [(0, 2_500)] * 2
        assert sorted(map(int, await texts(access_point, queue))) == list(range(5_000))


async def test_times_between_messages_of_a_second(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit, streams=True) as access_point:
        times = []
        for number in range(4):
            times.append(time.time_ns() // 1_000_000)
            await send(access_point, queue, str(number).encode())
            await asyncio.sleep(0.05)  # so that their times differ
        for number, then in enumerate(times):
            assert (await texts(access_point, queue, start=f"ts:{then}"))[0] == str(number)
        assert await texts(access_point, queue, start=f"ts:{times[-1] + 60_000}") == []


async def test_a_time_after_messages_that_were_long_under_way(
    rabbit: Rabbitmq, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first send to a queue waits until it is made, which takes seconds on a busy server."""
    async with connected(rabbit, streams=True) as access_point:
        monkeypatch.setattr(clock, "time_ns", lambda: time.time_ns() - 5_000_000_000)
        times = []
        for number in range(4):
            times.append(time.time_ns() // 1_000_000)
            await send(access_point, queue, str(number).encode())
            await asyncio.sleep(0.05)  # so that their times differ
        for number, then in enumerate(times):
            assert (await texts(access_point, queue, start=f"ts:{then}"))[0] == str(number)


async def test_a_queue_that_was_made_without_a_stream(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit) as access_point:
        await send(access_point, queue, b"1")
    async with connected(rabbit, streams=True) as access_point:
        assert (await access_point.resource_manager().describe_queue(queue)).messages == 1
        with pytest.raises(oms.OMSUnsupportException, match="streams"):
            await (await access_point.get_driver()).read(f"default://{queue}", 0, 0, 1)


async def test_rabbitmq_keeps_as_much_as_was_asked_for_and_its_clients_read_it(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit, streams=True) as access_point:
        manager = access_point.resource_manager()
        await manager.create_queue(queue, retention="keep", retention_age=3_600, retention_bytes=10**9)
        await send(access_point, queue, b"for all")
        async with await aio_pika.connect(f"amqp://guest:guest@127.0.0.1:{rabbit.port}/") as connection:
            channel = await connection.channel()
            await channel.set_qos(prefetch_count=10)
            arguments = {"x-queue-type": "stream", "x-max-age": "3600s", "x-max-length-bytes": 10**9}
            arguments["x-stream-max-segment-size-bytes"] = 20_000_000
            stream = await channel.declare_queue(f"{queue}__stream", durable=True, arguments=arguments)
            came: asyncio.Queue[Any] = asyncio.Queue()
            await stream.consume(came.put, arguments={"x-stream-offset": "first"})
            assert (await asyncio.wait_for(came.get(), 30)).body == b"for all"
        await manager.delete_queue(queue)
        with pytest.raises(oms.OMSDestinationException):
            await manager.describe_queue(queue)


async def test_a_stream_that_is_being_written_never_seems_empty(rabbit: Rabbitmq, queue: str) -> None:
    async with connected(rabbit, streams=True) as access_point, connected(rabbit, streams=True) as other:
        await send(access_point, queue, b"first")
        driver = await access_point.get_driver()

        async def read() -> None:
            for _ in range(50):
                assert await driver.read(f"default://{queue}", 0, 0, 1)

        reading = asyncio.gather(*(read() for _ in range(6)))
        async with other.create_producer() as producer:
            while not reading.done():
                await producer.send(producer.create_message(queue, b"more"))
        await reading


async def test_reads_share_a_channel_and_leave_no_consumer_behind(rabbit, queue, monkeypatch):
    """RabbitMQ 3.10.8 leaks memory for each channel that reads a stream, so reads must reuse their channels."""
    async with connected(rabbit, streams=True) as access_point:
        await send(access_point, queue, b"a", b"b", b"c")
        driver = await access_point.get_driver()
        assert await driver.read(f"default://{queue}", 0, 0, 1)

        channels = set()
        consume = Channel.consume

        async def note_channel(channel, *arguments, **options):
            channels.add(channel)
            return await consume(channel, *arguments, **options)

        monkeypatch.setattr(Channel, "consume", note_channel)
        for offset in [0, 1, 2, 3] * 10:
            found = await driver.read(f"default://{queue}", 0, offset, 1)
            assert [message.offset for message in messages_of(found)] == ([offset] if offset < 3 else [])

        [channel] = channels
        assert not channel.consumers

        def count_on_server():
            listed = rabbit.manage("GET", "channels")
            return [
                (each.get("consumer_count"), each.get("messages_unacknowledged"))
                for each in listed
                if each["number"] == channel.number and each.get("message_stats", {}).get("deliver", 0) >= 30
            ]

        await until_async(lambda: count_on_server() == [(0, 0)])


async def test_a_reader_follows_a_queue_that_was_made_anew(rabbit, queue):
    async with connected(rabbit, streams=True) as reading, connected(rabbit, streams=True) as writing:
        for body in ("old", "new", "newest"):
            await send(writing, queue, body.encode())
            assert await texts(reading, queue) == [body]
            await writing.resource_manager().delete_queue(queue)


async def test_offsets_stay_right_across_the_gap_between_two_segments(rabbit, queue):
    """RabbitMQ starts each segment file with a record of its own, which leaves a gap in the messages' offsets."""
    async with connected(rabbit, streams=True) as access_point:
        await access_point.resource_manager().create_queue(queue, retention="keep", retention_bytes=400_000)
        for number in range(24):
            await send(access_point, queue, bytes([number]) * 10_000)
        driver = await access_point.get_driver()
        name = f"default://{queue}"

        singly = [messages_of(await driver.read(name, 0, 0, 1))[0]]
        while found := await driver.read(name, 0, singly[-1].offset + 1, 1):
            singly += messages_of(found)
        offsets = [message.offset for message in singly]
        assert len(offsets) == 24 < offsets[-1] + 1

        together = messages_of(await driver.read(name, 0, 0, 24))
        assert [(each.offset, each.data[0]) for each in together] == list(zip(offsets, range(24), strict=True))

        for earlier, later in pairwise(offsets):
            assert (await driver.read_before(name, 0, later)).base_offset == earlier
        assert await driver.read_before(name, 0, 0) is None
