"""A producer with a name fences the earlier ones, and never takes the name back by itself."""

import asyncio
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewPartitions

import openmessaging as oms
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.model.message import Record
from openmessaging.model.spi import Capability, OutgoingBatch, Unique
from tests.drivers.kafka.conftest import native, opened
from tests.waiting import until_async


async def writer(point, queue):
    """Open the name `queue`, and return a function that commits a body in that epoch and returns the error's code."""
    driver = await point.get_driver()
    unique = Unique(queue, (await driver.open_producer(queue)).epoch)

    async def write(body, partition=0):
        now_ms = time.time_ns() // 1_000_000  # Kafka's retention goes by it, also in an open transaction
        batch = OutgoingBatch(point.full(queue), partition, encode_own([Record(body)], now_ms), unique=unique)
        try:
            await driver.commit([batch], ())
        except OMSRuntimeException as failure:
            return failure.code
        return None

    return write


async def assert_stored(point, queue, bodies):
    assert [each.data async for each in point.resource_manager().browse(queue)] == bodies


@pytest.mark.parametrize("has_written", [True, False])
async def test_the_older_of_two_drivers_stores_nothing_until_it_opens_the_name_again(kafka, queue, has_written):
    async with opened(kafka, queue) as one, oms.connect(kafka.url) as other:
        older = await writer(one, queue)
        if has_written:
            assert await older(b"0") is None
        newer = await writer(other, queue)
        assert [await older(b"stale"), await older(b"stale"), await newer(b"1")] == [1409, 1409, None]
        newest = await writer(one, queue)
        assert [await older(b"stale"), await newer(b"stale"), await newest(b"2")] == [1409, 1409, None]
        await assert_stored(one, queue, [b"0"] * has_written + [b"1", b"2"])


async def test_opening_a_name_ends_its_open_transaction(kafka, queue):
    async with opened(kafka, queue) as point:
        dead = Producer(native(kafka, transactional_id=f"oms-{queue}", transaction_timeout_ms=600_000))
        dead.init_transactions(30)
        dead.begin_transaction()
        dead.produce(queue, b"stale")
        assert dead.flush(30) == 0
        write = await writer(point, queue)
        assert await write(b"new") is None
        await assert_stored(point, queue, [b"new"])


async def test_after_a_failure_the_name_must_be_opened_again(kafka, queue):
    async with opened(kafka, queue, kafka={"max.message.bytes": 2_000}) as point:
        write = await writer(point, queue)
        assert [await write(b"0"), await write(b"x" * 5_000), await write(b"stale")] == [None, 1503, 1503]
        write = await writer(point, queue)
        assert [await write(b"1"), await write(b"x" * 5_000), await write(b"stale")] == [None, 1413, 1503]
        await assert_stored(point, queue, [b"0", b"1"])


async def test_a_named_producer_follows_added_partitions(kafka, queue):
    async with opened(kafka, queue) as point:
        write, driver = await writer(point, queue), await point.get_driver()
        assert await write(b"0") is None
        admin = AdminClient(native(kafka))
        await asyncio.wrap_future(admin.create_partitions([NewPartitions(queue, 2)])[queue])
        await until_async(lambda: driver.partition_count(point.full(queue)), lambda count: count == 2)
        assert await write(b"1", partition=1) is None


async def test_fencing_is_not_deduplication(kafka, queue):
    async with oms.connect(kafka.url) as point:
        driver = await point.get_driver()
        assert driver.fences
        assert Capability.UNIQUE not in driver.capabilities
        with pytest.raises(OMSUnsupportException):
            async with point.create_producer(name=queue):
                pass
