"""Waiting retries: any number of them, with due times that outlast their consumer, also beside release 0.5.0."""

import asyncio
import json
import random
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest
from confluent_kafka import Consumer, TopicPartition

import openmessaging as oms
from openmessaging.drivers.kafka import source
from openmessaging.drivers.kafka.progress import decode_metadata
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from tests import released
from tests.drivers.kafka.conftest import native, opened, receive
from tests.drivers.kafka.managed import Service
from tests.waiting import ENDLESS, PATIENCE, until_async

MANY = 16_000
"""If half of so many messages wait, the metadata of an offset has no room for the gaps."""

EARLIER_READER = """
import json, sys, openmessaging.blocking as oms
found = {}
with oms.connect(sys.argv[1]) as mq, mq.create_pull_consumer(sys.argv[2], group=sys.argv[2]) as consumer:
    mq.send(sys.argv[2], b"-1")
    while -1 not in found:
        batch = consumer.batch_receive(timeout=60)
        found.update((int(each.data), each.delivery_count) for each in batch)
        consumer.ack(batch)
del found[-1]
print(json.dumps(list(found.items())))
"""
EARLIER_MEMBER = """
import sys, openmessaging.blocking as oms
with oms.connect(sys.argv[1]) as mq, mq.create_pull_consumer(sys.argv[2], group=sys.argv[2]):
    sys.stdin.read()
"""


def failing(count):
    return set(random.Random(count).sample(range(1, count), count // 2)) | {0}


async def fill(point, queue, count):
    async with point.create_producer() as producer:
        await producer.send([producer.create_message(queue, b"%d" % number) for number in range(count)])


async def work(point, consumer, count, results=None):
    """Let half of the messages wait for an hour, and acknowledge the others, in transactions if they have results."""
    fails = failing(count)
    seen = 0
    async with point.create_producer() as producer:
        while seen < count:
            batch = await consumer.batch_receive(timeout=PATIENCE)
            assert batch
            seen += len(batch)

            for message in batch:
                if int(message.data) in fails:
                    await message.nack(ENDLESS)

            done = [message for message in batch if int(message.data) not in fails]
            if results is None:
                await consumer.ack(done)
            elif done:
                async with producer.transaction() as transaction:
                    await transaction.send(results, b"done")
                    await transaction.ack(done)
            await consumer.flush()


async def available(url, queue):
    """Return what the group's next consumer gets before a message that is sent now."""
    async with oms.connect(url) as point, point.create_pull_consumer(queue, queue) as consumer:
        await point.send(queue, b"-1")
        found = []
        while -1 not in found:
            batch = await consumer.batch_receive(timeout=PATIENCE)
            assert batch
            found += [int(message.data) for message in batch]
            await consumer.ack(batch)
    return found[:-1]


def committed(kafka, queue):
    client = Consumer(native(kafka, group_id=queue))
    try:
        (place,) = client.committed([TopicPartition(queue, 0)], PATIENCE)
    finally:
        client.close()
    return decode_metadata(place.offset, place.metadata)


async def read_as_earlier_release(kafka, queue):
    sources = released.released(released.FIFTH)
    printed = await asyncio.to_thread(released.run, sources, "-c", EARLIER_READER, kafka.url, queue)
    return dict(json.loads(printed))


def census_of(point):
    (member,) = point._opened().inner._members.values()
    return member.group.overflow.census


@asynccontextmanager
async def earlier_member(kafka, queue):
    environment = released.environment(released.released(released.FIFTH))
    command = [sys.executable, "-P", "-c", EARLIER_MEMBER, kafka.url, queue]
    process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, env=environment)
    try:
        yield
    finally:
        await process.communicate(b"")


async def test_a_retry_waits_through_restarts_and_comes_as_the_next_attempt(kafka, queue):
    async with opened(kafka, queue) as point:
        await fill(point, queue, 3)
        async with point.create_pull_consumer(queue, queue) as consumer:
            late, done, soon = await receive(consumer, 3)
            await late.nack(ENDLESS)
            await done.ack()
            await soon.nack(5)

        async with point.create_pull_consumer(queue, queue) as consumer:
            again = await consumer.receive(PATIENCE)
            assert (again.data, again.delivery_count) == (b"2", 2)
            await again.ack()

    for _ in range(2):
        assert await available(kafka.url, queue) == []
    assert committed(kafka, queue).attempts == {0: 1}


@pytest.mark.parametrize("has_results", [False, True])
async def test_any_number_of_retries_wait_and_nothing_is_repeated(kafka, queue, has_results):
    async with opened(kafka, queue) as point:
        await fill(point, queue, MANY)
        async with point.create_pull_consumer(queue, queue) as consumer:
            await work(point, consumer, MANY, f"{queue}-out" if has_results else None)

            # This is what a crash would leave.
            manager = point.resource_manager()
            waiting = len(failing(MANY))
            await until_async(lambda: manager.describe_group(queue, queue), lambda group: group.retrying == waiting)

        snapshots = await manager.describe_queue(f"{queue}.{queue}.oms-progress")
        assert snapshots.config["compact"]

    for _ in range(2):
        assert await available(kafka.url, queue) == []


async def test_large_messages_wait_in_kafka_and_not_in_memory(kafka, queue, monkeypatch):
    monkeypatch.setattr(source, "MAX_BYTES", 5_000)
    bodies = [b"%04d" % number * 500 for number in range(250)]
    async with opened(kafka, queue) as point, point.create_pull_consumer(queue, queue) as consumer:
        async with point.create_producer() as producer:
            await producer.send([producer.create_message(queue, body) for body in bodies])
        for message in await receive(consumer, len(bodies)):
            await message.nack(0.5)

        again = await receive(consumer, len(bodies))
        assert sorted(message.data for message in again) == bodies
        assert {message.delivery_count for message in again} == {2}


class WithoutSideTopics(Service):
    def admit(self, topic):
        return "Ask the platform team" if topic.name.endswith(".oms-progress") else None


async def test_without_the_side_topic_nothing_is_lost_and_the_log_says_why(kafka, managed, queue, caplog):
    url, _ = managed(WithoutSideTopics())
    async with oms.connect(url) as point:
        await fill(point, queue, MANY)
        async with point.create_pull_consumer(queue, queue) as consumer:
            await work(point, consumer, MANY)

    assert caplog.text.count(f"The topic {queue}.{queue}.oms-progress would prevent that") == 1
    progress = committed(kafka, queue)
    assert 0 in progress.attempts
    assert not any(map(progress.is_settled, failing(MANY)))


async def test_without_the_side_topic_no_result_is_doubled(managed, queue):
    url, _ = managed(WithoutSideTopics())
    async with oms.connect(url) as point:
        await fill(point, queue, MANY)
        async with point.create_pull_consumer(queue, queue) as consumer:
            with pytest.raises(OMSRuntimeException, match="Create that topic") as refused:
                await work(point, consumer, MANY, f"{queue}-out")
    assert refused.value.kind is ErrorKind.BUSY


@pytest.mark.slow
async def test_an_earlier_release_reads_the_attempts_beside_due_times(kafka, queue):
    async with opened(kafka, queue) as point:
        await fill(point, queue, 20)
        async with point.create_pull_consumer(queue, queue) as consumer:
            await work(point, consumer, 20)

    assert await read_as_earlier_release(kafka, queue) == dict.fromkeys(failing(20), 2)


@pytest.mark.slow
async def test_an_earlier_release_takes_over_from_a_snapshot_and_loses_nothing(kafka, queue):
    async with opened(kafka, queue) as point:
        await fill(point, queue, MANY)
        async with point.create_pull_consumer(queue, queue) as consumer:
            await work(point, consumer, MANY)

    assert committed(kafka, queue).snapshot is not None
    found = await read_as_earlier_release(kafka, queue)

    assert found.keys() >= failing(MANY)
    assert set(found.values()) == {2}
    assert min(found.keys() - failing(MANY)) > 4_000  # It repeats only what its own metadata would have no room for.


@pytest.mark.slow
async def test_no_snapshot_is_used_until_all_members_are_upgraded(kafka, queue, caplog):
    async with opened(kafka, queue) as point, point.create_pull_consumer(queue, queue) as consumer:
        await point.send(queue, b"first")
        await (await consumer.receive(PATIENCE)).ack()  # The partition stays with the member that has it.

        async with earlier_member(kafka, queue):
            await until_async(census_of(point).has_earlier_members)
            await fill(point, queue, MANY)
            await work(point, consumer, MANY)

            assert committed(kafka, queue).snapshot is None
            assert "Upgrade all its consumers" in caplog.text

        await until_async(lambda: asyncio.to_thread(lambda: committed(kafka, queue).snapshot))
