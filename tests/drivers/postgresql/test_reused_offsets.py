"""Settling a message whose offset another one has by now, as after a failover to a standby that lagged."""

from contextlib import suppress

import pytest

import openmessaging as oms
from tests.waiting import ENDLESS, PATIENCE

LOSE_ALL_MESSAGES = """
    DELETE FROM messages; DELETE FROM deliveries;
    UPDATE partitions SET end_offset = 0, end_bytes = 0; UPDATE cursors SET next_offset = 0
"""


async def commit(mq, message):
    async with mq.create_producer() as producer, producer.transaction() as transaction:
        await transaction.send(producer.create_message("results", b"result"))
        await transaction.ack(message)


SETTLEMENTS = {
    "ack": lambda mq, message: message.ack(),
    "reject": lambda mq, message: message.reject("bad"),
    "last nack": lambda mq, message: message.nack(),
    "extend": lambda mq, message: message.extend(60),
    "commit": commit,
}


@pytest.mark.parametrize("settlement", SETTLEMENTS)
async def test_settling_a_lost_message_leaves_its_successor_alone(url, sql, settlement):
    options = {"invisible_time": ENDLESS, "retry": oms.Backoff(max_delivery=1)}
    async with oms.connect(url) as mq, mq.create_pull_consumer("orders", "g", **options) as consumer:
        await mq.send("orders", "old")
        old = await consumer.receive(PATIENCE)
        sql(LOSE_ALL_MESSAGES)
        await mq.send("orders", "new")
        new = await consumer.receive(PATIENCE)
        assert new.offset == old.offset
        leases = sql("SELECT * FROM deliveries")

        with suppress(oms.OMSRuntimeException):
            await SETTLEMENTS[settlement](mq, old)
            await consumer.flush()

        assert sql("SELECT * FROM deliveries") == leases
        assert sql("SELECT convert_from(body, 'UTF8') FROM messages") == [("new",)]


async def test_a_late_rejection_leaves_the_message_to_its_new_consumer(url, sql):
    async with (
        oms.connect(url) as mq,
        mq.create_pull_consumer("orders", "g", invisible_time=ENDLESS) as slow,
        mq.create_pull_consumer("orders", "g", invisible_time=ENDLESS) as other,
    ):
        await mq.send("orders", "order")
        stale = await slow.receive(PATIENCE)
        sql("UPDATE deliveries SET visible_ms = 0; UPDATE cursors SET due_ms = 0")
        current = await other.receive(PATIENCE)

        await stale.reject("too late")
        await slow.flush()
        await commit(mq, current)

        assert sql("SELECT name FROM queues WHERE name ~ 'dead-letter'") == []


@pytest.mark.parametrize("selector", [None, "kind = 'order'"])
async def test_the_receipt_of_an_earlier_consumer_settles_no_other_message(url, sql, selector):
    options = {"invisible_time": ENDLESS, "filter": selector}
    async with oms.connect(f"{url}&emulate=filter" if selector else url) as mq:
        await mq.send("orders", "old", properties={"kind": "order"})
        async with mq.create_pull_consumer("orders", "g", **options) as consumer:
            receipt = str((await consumer.receive(PATIENCE)).receipt)

        await mq.send("orders", "new", properties={"kind": "order"})
        async with mq.create_pull_consumer("orders", "g", **options) as consumer:
            assert (await consumer.receive(PATIENCE)).text == "new"
            with pytest.raises(oms.OMSRuntimeException, match="is over"):
                await consumer.ack(receipt)

        assert sql("SELECT count(*) FROM deliveries") == [(2,)]
