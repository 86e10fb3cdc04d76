"""Transactions, deduplication, and the settings that a send applies."""

import asyncio
import dataclasses

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.model.spi import Unique
from tests.drivers.redis.test_driver import batch, driver_of
from tests.waiting import PATIENCE, until_async


async def bodies(server, stream):
    async with redis.Redis(port=server.port) as client:
        return [fields[b"body"] for _, fields in await client.xrange(stream)]


async def test_a_transaction_whose_answer_is_lost_takes_effect_once(server, queue):
    async with (
        Proxy("127.0.0.1", server.port) as proxy,
        oms.connect(f"redis://127.0.0.1:{proxy.port}") as mq,
        mq.create_producer() as producer,
        mq.create_pull_consumer(queue, group="g", prefetch=0, invisible_time=600) as consumer,
    ):
        await mq.send(queue, b"in")
        await mq.send(f"{queue}-out", b"first")
        message = await consumer.receive(PATIENCE)

        async def transact():
            async with producer.transaction() as transaction:
                await transaction.send(producer.create_message(f"{queue}-out", b"out"))
                await transaction.ack(message)

        proxy.drops_responses = True
        committing = asyncio.ensure_future(transact())
        await until_async(lambda: bodies(server, f"{queue}-out"), lambda found: len(found) == 2)
        proxy.drops_responses = False
        proxy.cut()
        await committing
        assert await bodies(server, f"{queue}-out") == [b"first", b"out"]
        assert (await mq.resource_manager().describe_group(queue, "g")).lag == 0


async def test_a_transaction_is_refused_whole_if_another_consumer_has_its_message(server, queue):
    async with (
        oms.connect(server.url) as mq,
        mq.create_producer() as producer,
        mq.create_pull_consumer(queue, group="g", prefetch=0) as consumer,
        redis.Redis(port=server.port) as client,
    ):
        await mq.send(queue, b"in")
        message = await consumer.receive(PATIENCE)
        await client.xautoclaim(queue, "g", "theirs", 0)

        async def transact():
            async with producer.transaction() as transaction:
                await transaction.send(producer.create_message(f"{queue}-out", b"out"))
                await transaction.ack(message)

        with pytest.raises(oms.OMSRuntimeException, match=r"1418.*lease"):
            await transact()
        assert await bodies(server, f"{queue}-out") == []
        assert (await client.xpending(queue, "g"))["pending"] == 1


async def test_the_numbers_of_a_named_producer_are_stored_once(server, queue):
    base = 1 << 60  # a mirror's numbers are offsets

    def numbered(epoch, sequence, *data):
        outgoing = batch(queue, *data)
        outgoing.unique = Unique(queue, epoch, base + sequence)
        return [outgoing]

    async with oms.connect(server.url) as mq, oms.connect(server.url) as other:
        driver, successor = await driver_of(mq), await driver_of(other)
        assert (await driver.open_producer(queue)).sequences == {}
        (first,) = await driver.commit(numbered(1, 0, b"a", b"b"), ())
        (again,) = await driver.commit(numbered(1, 1, b"b"), ())
        assert (first.original, again.base_offset, again.original[2]) == (None, first.base_offset + 1, 1)
        with pytest.raises(oms.OMSRuntimeException, match="only some of the sequence numbers"):
            await driver.commit(numbered(1, 1, b"b", b"c"), ())
        await asyncio.gather(*[driver.commit(numbered(1, at, b"%d" % at), ()) for at in range(2, 300)])
        (forgotten,) = await driver.commit(numbered(1, 0, b"a"), ())
        assert (forgotten.base_offset, forgotten.original is None) == (-1, False)
        assert await bodies(server, queue) == [b"a", b"b", *[b"%d" % at for at in range(2, 300)]]
        opened = await successor.open_producer(queue)
        assert (opened.epoch, opened.sequences) == (2, {f"default://{queue}": base + 299})
        elsewhere = batch(f"{queue}-new", b"x")
        elsewhere.unique = Unique(queue, 1, 0)
        for late in (numbered(1, 300, b"x"), [elsewhere]):
            with pytest.raises(oms.OMSRuntimeException, match="1409"):
                await driver.commit(late, ())


async def test_a_key_is_stored_once_within_a_window_that_another_client_sets(server, queue):
    async with oms.connect(server.url) as mq, mq.create_producer() as producer, oms.connect(server.url) as other:

        async def is_duplicate():
            return (await producer.send_once(producer.create_message(queue, b"x"), key="invoice")).duplicate

        with pytest.raises(oms.OMSRuntimeException, match="no deduplication window"):
            await is_duplicate()
        await other.resource_manager().update_queue(queue, deduplication_window=600)
        assert sorted(await asyncio.gather(is_duplicate(), is_duplicate())) == [False, True]
        await other.resource_manager().update_queue(queue, deduplication_window=0.001)
        await until_async(is_duplicate, lambda duplicate: not duplicate)
        assert await bodies(server, queue) == [b"x", b"x"]


async def test_maxlen_also_binds_a_client_that_knew_the_queue_before(server, queue):
    async with oms.connect(server.url) as mq, oms.connect(server.url) as other:
        await mq.send(queue, b"a")
        manager = other.resource_manager()
        await manager.update_queue(queue, redis={"maxlen": "2"})
        for body in (b"b", b"c"):
            await mq.send(queue, body)
        assert await bodies(server, queue) == [b"b", b"c"]
        assert (await manager.describe_queue(queue)).config["redis"] == {"maxlen": 2}
        for wrong in ({"maxlen": 0}, {"max_len": 5}):
            with pytest.raises(oms.OMSRuntimeException, match=r"1418.*max"):
                await manager.update_queue(queue, redis=wrong)


async def test_a_compacted_queue_keeps_the_newest_message_of_each_key(server, queue):
    async with oms.connect(server.url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(queue, compact=True)
        await producer.send(
            [producer.create_message(queue, body, message_key=body[:1].decode()) for body in (b"a1", b"b1", b"a2")]
        )
        await mq.send(queue, b"b2", key="b")
        assert await bodies(server, queue) == [b"a2", b"b2"]
        with pytest.raises(oms.OMSRuntimeException, match=r"1418.*key"):
            await mq.send(queue, b"c")
        await mq.send(queue, b"", key="a")
        assert await bodies(server, queue) == [b"b2", b""]
        await mq.resource_manager().update_queue(queue, tombstone_age=0.001)

        async def after_a_send():
            await mq.send(queue, b"b3", key="b")
            return await bodies(server, queue)

        await until_async(after_a_send, lambda found: found == [b"b3"])


@dataclasses.dataclass
class Order:
    number: int
    postcode: str
    paid: bool
    items: list[str]
    note: str | None


async def test_a_typed_listener_reads_and_writes_field_maps(server, queue):
    app = oms.App(server.url)
    app.queue(f"{queue}-out", redis={"fields": True})

    @app.listener(queue, sends_to=f"{queue}-out")
    async def pay(order: Order) -> Order:
        assert order == Order(7, "01234", False, ["tea"], None)
        return dataclasses.replace(order, paid=True)

    async with redis.Redis(port=server.port, decode_responses=True) as client:
        await client.xadd(queue, {"number": 7, "postcode": "01234", "paid": 0, "items": '["tea"]'})
        async with app:
            ((_, fields),) = await until_async(lambda: client.xrange(f"{queue}-out"))
    theirs = {name: value for name, value in fields.items() if not name.startswith("oms-")}
    assert theirs == {"number": "7", "postcode": "01234", "paid": "true", "items": '["tea"]'}
