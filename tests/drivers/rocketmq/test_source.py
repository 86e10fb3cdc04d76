"""Handle renewal, per-key order and release on close."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from typing import Any
from unittest import mock

import pytest

import openmessaging as oms
from openmessaging.drivers.rocketmq.source import SHORTEST_LEASE, Handle
from openmessaging.model.spi import Backoff
from openmessaging.testing.servers import Rocketmq
from openmessaging.testing.servers.rocketmq.node import RocketmqStock
from tests.drivers.rocketmq.conftest import connect, taken
from tests.waiting import ENDLESS, until_async


@pytest.fixture(scope="module")
def stock() -> Iterator[Rocketmq]:
    """A broker that keeps checkpoints in its revive topic. The session's keeps them in RocksDB, by other keys."""
    with RocketmqStock() as server:
        yield server


@pytest.mark.parametrize(
    ("answered", "kept"),
    [
        pytest.param("3 2000 10000 1 0 a 0 5 0 900", "5 2000 10000 1 0 a 0 5 900", id="local mode"),
        pytest.param("5 2000 10000 1 0 a 0 5 900", "5 2000 10000 1 0 a 0 5 900", id="cluster mode"),
        pytest.param("opaque", "opaque", id="unknown format"),
    ],
)
def test_a_changed_handle_names_its_own_checkpoint_and_message(answered: str, kept: str) -> None:
    client: Any = None
    handle = Handle("id", "3 1000 10000 1 0 a 0 5 900", 5, 11.0, client, "a", 0)
    handle.replace(answered, 12.0)
    assert (handle.text, handle.until) == (kept, 12.0)


@pytest.mark.soak
@pytest.mark.system("rocketmq")
async def test_a_slow_listener_gets_each_message_once(stock: Rocketmq, queue: str) -> None:
    seen: list[int] = []

    async def listener(message: oms.ReceivedMessage, _: object) -> None:
        if message.data == b"4":
            await asyncio.sleep(2.7 * SHORTEST_LEASE)  # several renewals, also of those behind it
        seen.append(int(message.data))

    async with connect(stock) as mq:
        for number in range(10):
            await mq.send(queue, b"%d" % number)
        one, two = (mq.create_push_consumer(group=queue, invisible_time=SHORTEST_LEASE) for _ in range(2))
        for consumer in (one, two):
            await consumer.bind_queue(queue, listener)
        async with one, two:
            await until_async(lambda: set(seen) == set(range(10)))
        assert sorted(seen) == list(range(10))
        async with mq.create_pull_consumer(queue, group=queue) as late:
            assert await late.receive(timeout=2 * SHORTEST_LEASE) is None


@pytest.mark.soak
@pytest.mark.system("rocketmq")
async def test_a_renewed_message_becomes_its_own_dead_letter(stock: Rocketmq, queue: str) -> None:
    async with connect(stock, native_dead_letters=True) as mq:
        await mq.send(queue, b"fine")
        sent = await mq.send(queue, b"broken")
        async with mq.create_pull_consumer(queue, group=queue, invisible_time=SHORTEST_LEASE) as consumer:
            await (await taken(consumer)).ack()
            message = await taken(consumer)
            await message.extend(60.0)
            assert await consumer.receive(timeout=SHORTEST_LEASE) is None
            await message.reject("broken")
            await consumer.flush()
        (letter,) = await until_async(lambda: mq.resource_manager().dead_letters(queue, queue))
        assert letter.message_id == sent.message_id


async def holding(server: Rocketmq, queue: str) -> None:
    """Longer than brokers hide a message at once, and longer than proxies remember a client that says nothing."""
    async with connect(server) as access_point, access_point.create_producer() as producer:
        await producer.send(producer.create_message(queue, b"slow"))
        one, two = (access_point.create_pull_consumer(queue, group=queue, invisible_time=60.0) for _ in range(2))
        short = access_point.create_pull_consumer(queue, group="short", invisible_time=3.0)
        async with one, two, AsyncExitStack() as stack:
            # The broker would hide it for good, so only the end of the short lease brings it again.
            with mock.patch("openmessaging.drivers.rocketmq.source.SHORTEST_LEASE", ENDLESS):
                await stack.enter_async_context(short)
            held = await taken(one)
            lost, begun = await taken(short), time.monotonic()
            again = await taken(short)  # it is shorter than proxies allow, and kept all the same
            assert (again.message_id, again.delivery_count) == (lost.message_id, 2)
            assert time.monotonic() - begun > 2.0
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
