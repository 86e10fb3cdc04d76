"""Handle renewal, per-key order and release on close."""

import asyncio
import time

import pytest

from openmessaging.model.spi import Backoff
from openmessaging.testing.servers import Rocketmq
from tests.drivers.rocketmq.conftest import connect, taken


async def holding(server: Rocketmq, queue: str) -> None:
    """Longer than brokers hide a message at once, and longer than proxies remember a client that says nothing."""
    async with connect(server) as access_point, access_point.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"slow"))
        one, two = (access_point.create_pull_consumer(queue, group=queue, invisible_time=60.0) for _ in range(2))
        short = access_point.create_pull_consumer(queue, group="short", invisible_time=3.0)
        async with one, two, short:
            held = await taken(one)
            lost, begun = await taken(short), time.monotonic()
            again = await taken(short)  # it is shorter than proxies allow, and kept all the same
            assert (again.message_id, again.delivery_count) == (lost.message_id, 2)
            assert 2.0 < time.monotonic() - begun < 9.5
            await again.ack()
            assert await two.receive(timeout=35.0) is None
            await held.ack()
            await one.flush()
            await producer.send(producer.create_message(queue, b"next"))
            assert (await taken(two)).data == b"next"


@pytest.mark.soak
def test_what_is_held_stays_hidden(server: Rocketmq, queue: str) -> None:
    asyncio.run(holding(server, queue))


async def retrying(server: Rocketmq, queue: str) -> None:
    """A failed message keeps its place before those of its key, and comes again alone."""
    backoff = Backoff(initial=0.5, jitter=0.0, max_delivery=3)
    async with connect(server) as access_point, access_point.create_producer() as producer:
        await producer.send(
            [producer.create_message(queue, f"{k}{n}".encode(), message_key=k) for n in range(3) for k in "ab"]
        )
        seen: dict[str, list[tuple[bytes, int | None]]] = {"a": [], "b": []}
        async with access_point.create_pull_consumer(queue, group=queue, order="key", backoff=backoff) as consumer:
            while sum(map(len, seen.values())) < 8:
                message = await taken(consumer)
                seen[message.message_key or ""].append((message.data, message.delivery_count))
                await (message.nack() if message.data == b"a1" else message.ack())
            await consumer.flush()
        letters = access_point.create_pull_consumer(f"{queue}.{queue}.dead-letter", group="ops")
        async with letters:
            assert (await taken(letters)).data == b"a1"
    assert seen["a"] == [(b"a0", 1), (b"a1", 1), (b"a1", 2), (b"a1", 3), (b"a2", 1)]
    assert seen["b"] == [(b"b0", 1), (b"b1", 1), (b"b2", 1)]


def test_a_failed_message_keeps_its_place(server: Rocketmq, queue: str) -> None:
    asyncio.run(retrying(server, queue))
