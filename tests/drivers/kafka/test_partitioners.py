"""Keys go where Kafka's own clients put them, or where an earlier release did."""

import asyncio

import pytest
from confluent_kafka import Producer

import openmessaging as oms
from openmessaging.drivers.kafka.partitioners import Stated, in_use
from openmessaging.mirror import Mirror
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.keys import key_of_bytes, partition_of_key
from tests.drivers.kafka.conftest import native, opened, receive

KEYS = [b"a", b"ab", b"abc", b"abcd", b"customer-17", "ü".encode(), b"\0\0\0\7", b"\0\0\0\xc8", b"\xff" * 9, b"a\nb"]
HOUR = 3_600_000


def test_crc32c_stays_while_it_is_written():
    assert in_use([]) == in_use([(5, False)]) == in_use([(5, True), (2 * HOUR, False)]) == "murmur2"
    assert in_use([(5, True)]) == in_use([(5, True), (HOUR, False)]) == "crc32c"


def test_a_partitioner_is_stated_for_all_topics_or_for_one():
    stated = Stated("fnv1a", {"orders": "crc32c"})
    assert (stated.of("orders"), stated.of("other"), Stated(None, {}).of("orders")) == ("crc32c", "fnv1a", None)
    for wrong in (("sticky", {}), (None, {"orders": 1}), (None, "crc32c")):
        with pytest.raises(OMSRuntimeException, match="partitioner"):
            Stated(*wrong)


async def places(url, queue, attributes=None):
    async with oms.connect(url, attributes) as point:
        return [(await point.send(queue, b"", key=key_of_bytes(key))).partition for key in KEYS]


@pytest.mark.parametrize("stated", [None, "consistent_random", "fnv1a"])
async def test_keys_go_where_those_of_other_clients_do(kafka, queue, stated):
    theirs = {}
    async with opened(kafka, queue, 7):
        producer = Producer(native(kafka, partitioner=stated or "murmur2_random"))
        for key in KEYS:
            producer.produce(queue, b"", key, on_delivery=lambda _, sent: theirs.update({sent.key(): sent.partition()}))
        assert await asyncio.to_thread(producer.flush, 60) == 0
    attributes = {"KAFKA_SETTINGS": {"partitioner": stated}} if stated else {}
    for _ in range(2):
        assert await places(kafka.url, queue, attributes) == [theirs[key] for key in KEYS]


async def test_a_topic_with_crc32c_keeps_it(kafka, queue):
    async with opened(kafka, queue, 7):
        expected = [partition_of_key(key_of_bytes(key), 7) for key in KEYS]
        assert await places(kafka.url, queue, {"partitioners": {queue: "crc32c"}}) == expected
        assert await places(kafka.url, queue) == expected


async def test_a_mirror_puts_keys_where_later_sends_go_and_keeps_them(kafka, queue, tmp_path):
    async with oms.connect(f"memory://{queue}") as source, oms.connect(kafka.url) as target:
        await source.resource_manager().create_queue(queue, partitions=7, retention="keep")
        for key in KEYS:
            await source.send(queue, b"", key=key_of_bytes(key))
        mirror = Mirror(source, target, name="m", state=tmp_path / "state")
        await mirror.run(await mirror.plan([queue]), lambda *_: None)
        async with target.create_pull_consumer(queue, queue) as consumer:
            copied = {message.key_bytes: message.partition for message in await receive(consumer, len(KEYS))}
        assert await places(kafka.url, queue) == [copied[key] for key in KEYS]
        assert (await target.resource_manager().describe_queue(queue)).config["retention_age"] is None
