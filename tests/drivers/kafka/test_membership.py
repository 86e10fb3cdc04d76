"""A consumer's place in a group of a real Kafka."""

import asyncio
from typing import Any

import pytest
from confluent_kafka import KafkaError, KafkaException

import openmessaging as oms
from openmessaging.drivers.kafka.feed import Feed
from openmessaging.drivers.kafka.groups import committed
from openmessaging.drivers.kafka.membership import Broadcast, Membership, instance_id, member_settings
from tests.drivers.kafka.conftest import idle_overflow, opened, run, send
from tests.waiting import PATIENCE, until


class GroupMember:
    """A membership with its feed, as a member has them."""

    def __init__(self, kafka: Any, queue: str, invisible_time: float = 30.0) -> None:
        settings = {
            "bootstrap.servers": f"127.0.0.1:{kafka.port}",
            "auto.offset.reset": "earliest",
            "partition.assignment.strategy": "cooperative-sticky",
            "enable.auto.commit": False,
            "heartbeat.interval.ms": 500,
        }
        self.feed = Feed(settings, queue, lambda *_: None)
        self.failures: list[Exception] = []
        self.group = Membership(
            {**settings, "group.id": queue}, queue, {0: 3}, self.feed, self._signal, invisible_time, idle_overflow()
        )

    def _signal(self, _: bool, failure: Exception | None) -> None:
        if failure is not None:
            self.failures.append(failure)

    def close(self) -> None:
        """Leave."""
        self.group.close().result(20)
        self.feed.close().result(20)


async def made(kafka: Any, queue: str) -> None:
    async with opened(kafka, queue, 2):
        pass


def test_partitions_are_shared_and_come_back(kafka: Any, queue: str) -> None:
    run(made(kafka, queue))
    one = GroupMember(kafka, queue)
    until(lambda: len(one.feed.trackers) == 2)
    kept = dict(one.feed.trackers)
    two = GroupMember(kafka, queue)
    until(lambda: len(two.feed.trackers) == 1)
    assert len(one.feed.trackers) == 1
    assert [tracker.lost for tracker in kept.values()].count(True) == 1
    assert one.feed.trackers.keys().isdisjoint(two.feed.trackers)
    one.close()
    until(lambda: len(two.feed.trackers) == 2)
    two.close()
    assert two.group.commit().result(20) is None  # that is done


def test_a_member_that_hangs_holds_up_its_group_for_a_limited_time_and_comes_back(kafka, queue, monkeypatch):
    monkeypatch.setattr("openmessaging.drivers.kafka.membership._REBALANCE", (6.0, 300.0))
    run(made(kafka, queue))
    one = GroupMember(kafka, queue, invisible_time=6.0)
    until(lambda: len(one.feed.trackers) == 2)

    with one.group.committing():
        one.group.commit()
        two = GroupMember(kafka, queue, invisible_time=6.0)
        until(lambda: len(two.feed.trackers) == 2)

    until(lambda: len(one.feed.trackers) == len(two.feed.trackers) == 1)
    assert one.feed.trackers.keys().isdisjoint(two.feed.trackers)
    assert not one.failures
    one.close()
    two.close()


@pytest.mark.parametrize(
    ("given", "invisible_time", "milliseconds"),
    [
        ({}, 30.0, 60_000),
        ({}, 120.0, 120_000),
        ({}, 3600.0, 300_000),
        ({"session.timeout.ms": "90000"}, 30.0, 90_000),
        ({"max.poll.interval.ms": 600_000}, 30.0, 600_000),
    ],
)
def test_a_rebalance_waits_for_a_member_for_a_minute_or_its_lease(given, invisible_time, milliseconds):
    assert {each["max.poll.interval.ms"] for each in member_settings(given, invisible_time)} == {milliseconds}


def test_it_asks_until_the_coordinator_says_where_to_begin(
    kafka: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when the broker is killed between its having said which partitions are whose and that answer."""
    run(made(kafka, queue))
    refusals = [KafkaError.NOT_COORDINATOR] * 5 + [KafkaError._TIMED_OUT]

    def refusing(*asked: Any) -> Any:
        if refusals:
            raise KafkaException(KafkaError(refusals.pop()))
        return committed(*asked)

    monkeypatch.setattr("openmessaging.drivers.kafka.membership.committed", refusing)
    member = GroupMember(kafka, queue)
    until(lambda: len(member.feed.trackers) == 2)
    assert not refusals
    assert member.group.failure is None
    member.close()


def test_one_that_is_moved_goes_on_elsewhere(kafka: Any, queue: str) -> None:
    run(made(kafka, queue))
    member = GroupMember(kafka, queue)
    member.group.seek({0: 7}).result(20)
    assert member.feed.trackers.keys() == {0, 1}
    assert member.group.commit().result(20) is None
    member.close()


def test_a_broadcast_has_all_partitions_and_nothing_to_tell(kafka: Any, queue: str) -> None:
    run(made(kafka, queue))
    feed = Feed({"bootstrap.servers": f"127.0.0.1:{kafka.port}"}, queue, lambda *_: None)
    broadcast = Broadcast(2, {1: 5}, feed, lambda *_: None)
    assert feed.trackers.keys() == {0, 1}
    before = feed.trackers[0]
    broadcast.seek({0: 1}).result(PATIENCE)
    assert before.lost
    broadcast.resize(3)
    assert feed.trackers.keys() == {0, 1, 2}
    broadcast.close().result(PATIENCE)
    feed.close().result(20)


@pytest.mark.soak
def test_a_consumer_that_is_closed_while_it_joins_leaves_the_group(kafka: Any, queue: str) -> None:
    """The race is narrow, so it is tried at many moments."""

    async def join_and_move(access_point: Any, group: str, seconds: float) -> None:
        async with access_point.create_pull_consumer(queue, group) as consumer:
            await consumer.receive(seconds)
        await access_point.resource_manager().seek_group(queue, group, "latest")

    async def test() -> None:
        async with opened(kafka, queue) as access_point:
            for turn in range(8):
                await asyncio.gather(*(join_and_move(access_point, f"{queue}-{turn}-{n}", n / 50) for n in range(6)))

    run(test())


async def test_a_static_member_reads_two_queues(kafka: Any, queue: str) -> None:
    queues = [queue, f"{queue}-other"]
    async with (
        oms.connect(kafka.url, {"KAFKA_SETTINGS": {"group.instance.id": "pod-0"}}) as point,
        point.create_pull_consumer(queues, queue, invisible_time=6.0) as consumer,
    ):
        for each in queues:
            await send(point, each, each.encode())
        missing = set(queues)
        while missing:
            missing.discard((await consumer.receive(30.0)).text)


def test_an_instance_id_fits_and_differs_by_topic_and_order() -> None:
    ids = {instance_id("pod-0", "t" * 248 + last, order) for last in "ab" for order in ("key", "none")}
    assert [len(each) for each in ids] == [249] * 4
