"""Reading the partitions that a consumer was given, from a real Kafka."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

from confluent_kafka import KafkaError, Message

from openmessaging.drivers.consuming import Received
from openmessaging.drivers.kafka.feed import Feed
from openmessaging.drivers.kafka.progress import decode_metadata
from tests.drivers.kafka.conftest import opened, run, send


def taken(feed: Feed, arrived: threading.Event, count: int) -> list[Received]:
    """So many messages, as the loop takes them."""
    found: list[Received] = []
    while len(found) < count:
        arrived.clear()
        some = feed.take(2)
        found += some
        if not some:
            feed.listen()
            assert arrived.wait(20)
    return found


async def filled(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue, 2) as point:
        for partition in (0, 1):
            for number in range(5):
                await send(point, queue, b"%d" % number, partition=partition)


@contextmanager
def reading(kafka: Any, queue: str) -> Iterator[tuple[Feed, threading.Event]]:
    """A feed of a queue with messages, and what is set when it has some or is changed."""
    run(filled(kafka, queue))
    arrived = threading.Event()
    settings = {"bootstrap.servers": f"127.0.0.1:{kafka.port}", "auto.offset.reset": "earliest"}
    feed = Feed(settings, queue, lambda *_: arrived.set())
    try:
        yield feed, arrived
    finally:
        feed.close().result(20)


def test_partitions_are_read_from_where_they_begin_until_they_end(kafka: Any, queue: str) -> None:
    with reading(kafka, queue) as (feed, arrived):
        feed.begin(1, 2)
        found = taken(feed, arrived, 3)
        assert [(each.partition, each.record.data) for each in found] == [(1, b"2"), (1, b"3"), (1, b"4")]
        assert feed.take(2) == []
        feed.begin(0, 4)
        feed.begin(1, 3)  # once more
        again = taken(feed, arrived, 3)
        assert sorted((each.partition, each.record.data) for each in again) == [(0, b"4"), (1, b"3"), (1, b"4")]
        assert found[0].receipt.lost
        feed.end([0, 1])
        assert all(each.receipt.lost for each in again)
        assert feed.take(2) == []


def test_rights_on_a_group_that_is_never_joined_are_not_needed(kafka: Any, queue: str) -> None:
    problems: list[object] = []
    feed = Feed({"bootstrap.servers": f"127.0.0.1:{kafka.port}"}, queue, lambda _, failure: problems.append(failure))
    # What a client gets in the place of a message when its account may not use the group that it names.
    feed._polled.append(Message(error=KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED)))
    assert feed.take(1) == problems == []
    feed.close().result(20)


def test_a_fetched_message_is_taken_although_the_ends_of_other_partitions_came_first(kafka, queue):
    with reading(kafka, queue) as (feed, _):
        feed.begin(0, 4)
        feed._change()
        message = feed._consumer.poll(20)

        ends = [Message(partition=1, offset=5, error=KafkaError(KafkaError._PARTITION_EOF))] * 3
        fetched = [*ends, message]
        client, feed._consumer = feed._consumer, SimpleNamespace(consume=lambda *_: [fetched.pop(0)])
        found = feed.take(1)
        feed._consumer = client

    assert [each.record.data for each in found] == [b"4"]


def test_what_was_settled_before_is_passed_over(kafka: Any, queue: str) -> None:
    with reading(kafka, queue) as (feed, arrived):
        feed.begin(0, 1, decode_metadata(1, "oms1 d3 s1 a0:2"))
        found = taken(feed, arrived, 3)
        assert [(each.record.data, each.attempt) for each in found] == [(b"1", 3), (b"3", 2), (b"4", 1)]
