"""Sending to a real Kafka: order, places, sizes, lists that are stored whole."""

import asyncio
from typing import Any

import pytest
from confluent_kafka import KafkaError

from openmessaging.drivers.kafka.sender import PendingBatch
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Durability
from tests.drivers.kafka.conftest import opened, receive, run


class Report:
    def __init__(self, offset: int) -> None:
        self._offset = offset

    def offset(self) -> int:
        return self._offset

    def timestamp(self) -> tuple[int, int]:
        return 1, 77


def on_delivery(*offsets: int | None) -> PendingBatch:
    finished: list[PendingBatch] = []
    pending = PendingBatch(len(offsets), 3, Durability.FSYNC, finished.append)
    for offset in offsets:
        failure = KafkaError(KafkaError._MSG_TIMED_OUT) if offset is None else None
        pending.on_delivery(failure, Report(offset or 0))
    assert finished == [pending]
    return pending


def test_a_batch_has_a_place_where_its_messages_lie_together() -> None:
    together = on_delivery(5, 6, 7).placement
    assert together is not None
    assert (together.partition, together.base_offset, together.store_ms) == (3, 5, 77)
    apart = on_delivery(5, 6, 9).placement
    assert apart is not None
    assert apart.base_offset == -1
    assert on_delivery(5, None, 6).placement is None


def test_what_the_client_does_not_take_fails_the_batch() -> None:
    finished: list[PendingBatch] = []
    pending = PendingBatch(3, 0, Durability.MEMORY, finished.append)
    pending.refuse(KafkaError(KafkaError._QUEUE_FULL), 2)
    assert finished == []
    pending.on_delivery(None, Report(1))
    assert finished == [pending]
    assert pending.failure is not None


async def many(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue, 3) as point:
        async with point.create_producer() as producer:
            sends = []
            for number in range(3000):
                message = producer.create_message(queue, b"%d" % number, message_key=f"k{number % 7}")
                sends.append(producer.send(message))
                if number % 50 == 0:
                    await asyncio.sleep(0)
            results = await asyncio.gather(*sends)
        assert len({(result.partition, result.offset) for result in results}) == 3000
        async with point.create_pull_consumer(queue, group=queue) as consumer:
            seen: dict[str, list[int]] = {}
            for message in await receive(consumer, 3000):
                seen.setdefault(message.message_key, []).append(int(message.data))
        assert seen == {f"k{key}": list(range(key, 3000, 7)) for key in range(7)}


def test_messages_of_a_key_keep_their_order(kafka: Any, queue: str) -> None:
    run(many(kafka, queue))


async def heaping(kafka: Any, queue: str) -> None:
    """Few and many by turns: each of the two producers has its turn, and the order stays."""
    async with opened(kafka, queue) as point, point.create_producer() as producer:
        sent = []
        for number in range(3000):
            sent.append(producer.send_async(producer.create_message(queue, b"%d" % number)))
            if number % 1000 in (0, 1, 700):
                await asyncio.sleep(0)
            if number % 1000 == 999:
                await producer.flush()
        assert [each.result().offset for each in sent] == list(range(3000))


def test_heaps_and_single_messages_keep_their_order(kafka: Any, queue: str) -> None:
    run(heaping(kafka, queue))


async def sizes(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue) as point:
        largest = point.max_body_bytes
        assert 1_000_000 < largest < 1 << 20
        async with point.create_producer() as producer:
            await producer.send(producer.create_message(queue, b"x" * largest))
            with pytest.raises(OMSRuntimeException) as over:
                await producer.send(producer.create_message(queue, b"x" * (largest + 1)))
            assert over.value.code == 1413
            wide = {f"p{number}": "y" * 10_000 for number in range(5)}  # over what is left beside the body
            with pytest.raises(OMSRuntimeException) as over:
                await producer.send(producer.create_message(queue, b"x" * largest, properties=wide))
            assert over.value.code == 1413
            assert over.value.next_step
            await producer.send(producer.create_message(queue, b"small"))


def test_what_is_too_large_is_refused(kafka: Any, queue: str) -> None:
    run(sizes(kafka, queue))


async def whole(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue, 2) as point:
        other = f"{queue}-other"
        await point.resource_manager().create_queue(other)
        async with point.create_producer() as producer:
            messages = [producer.create_message(queue, b"%d" % number, message_key=str(number)) for number in range(20)]
            results = await producer.send([*messages, producer.create_message(other, b"last")])
            assert len(results) == 21
            too_wide = {f"p{number}": "y" * 10_000 for number in range(5)}
            bad = producer.create_message(other, b"x" * point.max_body_bytes, properties=too_wide)
            with pytest.raises(OMSRuntimeException) as refused:
                await producer.send([producer.create_message(queue, b"never"), bad])
            assert refused.value.code == 1413
            await producer.send([producer.create_message(queue, b"then"), producer.create_message(other, b"then")])
        async with point.create_pull_consumer(queue, group=queue) as consumer:
            bodies = [message.data for message in await receive(consumer, 21)]
            assert sorted(bodies) == sorted([*[b"%d" % number for number in range(20)], b"then"])
            assert await consumer.receive(timeout=0.5) is None
        async with point.create_pull_consumer(other, group=queue) as consumer:
            assert [message.data for message in await receive(consumer, 2)] == [b"last", b"then"]


def test_a_list_over_queues_and_partitions_is_stored_whole_or_not_at_all(kafka: Any, queue: str) -> None:
    run(whole(kafka, queue))


async def test_a_message_without_a_key_fails_alone_on_a_compacted_topic(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue, 2, compact=True) as point:
        await point.send(queue, b"first", key="k")
        sends = [point.send(queue, b"x", key=key) for key in ("a", "b", None, "c")]
        outcomes = await asyncio.gather(*sends, return_exceptions=True)
        assert [getattr(each, "code", None) for each in outcomes] == [None, None, 1400, None]
