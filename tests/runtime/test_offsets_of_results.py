"""The result of a send names the message's own place, or none."""

import pytest

import openmessaging.blocking as oms

HOUR = 3600


@pytest.fixture
def producer(url):
    with oms.connect(url) as mq, mq.create_producer() as producer:
        mq.resource_manager().create_queue("orders", partitions=2, deduplication_window=60)
        yield producer


def place_of(result):
    return result.partition, result.offset


def test_a_delayed_message_has_its_partition_and_no_offset(producer):
    result = producer.send("orders", "salad", partition=1, delay=HOUR)

    assert place_of(result) == (1, -1)


def test_only_the_delayed_messages_of_a_list_have_no_offset(producer):
    delays = [0, HOUR, HOUR, 0, HOUR]
    messages = [producer.create_message("orders", "pizza", partition=0, delay=delay) for delay in delays]

    results = producer.send(messages)

    assert [each.offset for each in results] == [0, -1, -1, 1, -1]
    assert [each.offset for each in messages] == [0, None, None, 1, None]


@pytest.mark.parametrize(("options", "place"), [({"delay": HOUR}, (1, -1)), ({"priority": 9}, (2, 0))])
def test_a_duplicate_has_the_place_of_the_original_that_created_a_partition(producer, options, place):
    messages = [producer.create_message("orders", "salad", partition=1, **options) for _ in range(2)]

    first, again = [producer.send_once(message, once_key="a") for message in messages]

    assert again.duplicate
    assert place_of(first) == place_of(again) == place
