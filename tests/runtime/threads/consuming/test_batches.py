# Generated from tests/runtime/aio/consuming/test_batches.py by scripts/unasync.py: change that file instead.
"""Batches of messages that were sent one by one, as web requests send them."""

import pytest

from openmessaging.model.spi import Backoff
from openmessaging.runtime.threads.primitives import Event, sleep
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until


def send_singly(access_point, numbers, keys=None) -> None:
    for number in numbers:
        key = None if keys is None else f"key-{number % keys}"
        access_point.send("rows", str(number), key=key)


def numbers_of(*batches) -> list[int]:
    return [int(message.text) for batch in batches for message in batch]


def until_settled(access_point) -> None:
    manager = access_point.resource_manager()
    until(lambda: manager.describe_group("rows", "g"), lambda group: group.lag == 0)


def consume(access_point, **options) -> list:
    """Work off the queue, and return the batches."""
    batches = []

    def listener(messages, context) -> None:
        batches.append(messages)
        if options.get("ack") == "manual":
            context.ack()

    with access_point.create_push_consumer("g", **options) as consumer:
        consumer.bind_queue("rows", listener, batch=True)
        until_settled(access_point)
    return batches


@pytest.mark.parametrize("options", [{}, {"prefetch": 0}, {"concurrency": 3}, {"ack": "manual"}], ids=str)
def test_a_backlog_comes_in_full_batches(url, options) -> None:
    with connect(url) as access_point:
        send_singly(access_point, range(25))
        batches = consume(access_point, batch=10, **options)

    assert sorted(map(numbers_of, batches)) == [[*range(10)], [*range(10, 20)], [*range(20, 25)]]


def test_a_pull_consumer_gets_a_full_batch(url) -> None:
    with connect(url) as access_point:
        send_singly(access_point, range(12))
        with access_point.create_pull_consumer("rows") as consumer:
            assert numbers_of(consumer.batch_receive(10, PATIENCE)) == [*range(10)]


def test_a_batch_is_filled_across_what_a_filter_skips(memory) -> None:
    with connect(memory) as access_point:
        for number in range(20):
            access_point.send("rows", str(number), properties={"odd": number % 2})
        batches = consume(access_point, batch=10, filter="odd = 1")

    assert list(map(numbers_of, batches)) == [[*range(1, 20, 2)]]


@pytest.mark.parametrize("order", ["none", "key"])
def test_batches_keep_to_one_partition_and_keys_in_order(memory, order) -> None:
    with connect(memory) as access_point:
        access_point.resource_manager().create_queue("rows", 3)
        send_singly(access_point, range(180), keys=60)
        batches = consume(access_point, batch=10, order=order)

    assert len(batches) <= 45
    assert all(len({message.partition for message in batch}) == 1 for batch in batches)
    for key in range(60):
        assert [number for number in numbers_of(*batches) if number % 60 == key] == [key, key + 60, key + 120]


def test_a_short_batch_does_not_shorten_the_following_ones(memory) -> None:
    sizes = []
    backlog_is_sent = Event()

    def listener(messages, context) -> None:
        sizes.append(len(messages))
        backlog_is_sent.wait_within(PATIENCE)
        sleep(0.01)  # the fault is a fetch during a call

    with connect(memory) as access_point:
        send_singly(access_point, [0])
        with access_point.create_push_consumer("g", batch=10, prefetch=0) as consumer:
            consumer.bind_queue("rows", listener, batch=True)
            until(lambda: sizes)
            send_singly(access_point, range(30))
            backlog_is_sent.set()
            until_settled(access_point)

    assert sizes == [1, 10, 10, 10]


def test_only_the_bad_message_of_a_batch_is_delivered_again(url) -> None:
    handled = []
    failed = []

    def listener(messages, context) -> None:
        counts = [message.delivery_count for message in messages]
        if 3 in numbers_of(messages):
            failed.append(counts)
            raise ValueError("bad row")
        handled.extend(zip(numbers_of(messages), counts, strict=True))

    with connect(url) as access_point:
        send_singly(access_point, range(4))
        with access_point.create_push_consumer("g", retry=Backoff(initial=0.01, max_delivery=2)) as consumer:
            consumer.bind_queue("rows", listener, batch=True)
            until_settled(access_point)

    assert handled == [(0, 1), (1, 1), (2, 1)]
    assert failed == [[1, 1, 1, 1], [1, 1], [1], [2]]


@pytest.mark.parametrize(("max_delivery", "retries"), [(16, [[2, 2, 2]]), (2, [[2], [2], [2]])])
def test_retries_share_a_batch_until_half_their_deliveries_are_used(memory, max_delivery, retries) -> None:
    retry = Backoff(max_delivery=max_delivery)
    with connect(memory) as access_point:
        send_singly(access_point, range(3))
        with access_point.create_pull_consumer("rows", "g", retry=retry) as consumer:
            for message in consumer.batch_receive(3, PATIENCE):
                message.nack(0)
        send_singly(access_point, range(2))
        batches = consume(access_point, retry=retry)

    assert sorted([message.delivery_count for message in batch] for batch in batches) == [[1, 1], *retries]
