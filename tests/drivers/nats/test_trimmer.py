"""Deleting what every group has acknowledged."""

import pytest

import openmessaging as oms
from openmessaging.drivers.nats.trimmer import KEPT_BYTES, first_needed
from tests.drivers.nats.conftest import connected, take
from tests.waiting import until_async

STATE = {"messages": 1_000, "bytes": 10 * KEPT_BYTES, "last_seq": 1_000}


def consumer(floor: int, pending: int, **config):
    config = {"durable_name": "g", **config}
    return {"config": config, "ack_floor": {"stream_seq": floor}, "num_pending": pending, "num_ack_pending": 0}


@pytest.mark.parametrize(
    ("consumers", "first"),
    [
        ([], 0),
        ([consumer(1_000, 0, inactive_threshold=1)], 0),
        ([consumer(1_000, 0)], 901),
        ([consumer(0, 0)], 901),
        ([consumer(1_000, 0), consumer(40, 960)], 41),
        ([consumer(1_000, 0), consumer(0, 1_000, durable_name=None)], 1),
    ],
)
def test_the_slowest_consumer_and_the_newest_messages_decide(consumers, first) -> None:
    assert first_needed(STATE, consumers) == first


@connected
async def test_a_queue_does_not_grow_for_ever(server, mq, queue) -> None:
    body, manager = bytes(KEPT_BYTES // 70), mq.resource_manager()
    for _ in range(80):
        await mq.send(queue, body)
    async with mq.create_pull_consumer(queue, group="slow", prefetch=0) as slow:
        await take(slow, 3)
    async with (
        oms.connect(server.url) as other,
        other.create_pull_consumer(queue, group="fast", start="offset:79") as fast,
    ):
        await take(fast, 1)
        await until_async(lambda: manager.describe_queue(queue), lambda info: info.offsets == [(4, 81)])
    await manager.delete_queue(queue)
