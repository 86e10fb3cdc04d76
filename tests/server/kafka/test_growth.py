"""One Kafka request takes no more work in a large group, or beside many transactions, than in a small one."""

import asyncio

import pytest
from msgspec.structs import replace

from openmessaging.broker.kafka.membership import classic
from openmessaging.broker.kafka.membership.classic import ClassicGroup
from openmessaging.broker.kafka.membership.consumer import ConsumerGroup, Member, ShareGroup, Subscription
from openmessaging.server.kafka.coordinator import Coordinator
from openmessaging.server.kafka.topics import Topics
from tests.broker.lock_work import assert_bounded, work_of
from tests.broker.stores import QUEUE, open_client, simulated
from tests.waiting import ENDLESS


def assert_bounded_steps(scenario, *arguments):
    """Run a scenario for two numbers of members, and compare the work of each step that it yields."""

    async def measure(count):
        client = open_client("/store", disk=simulated())
        coordinator = Coordinator(Topics(client.runner))
        try:
            return [work_of(step) for step in scenario(coordinator, count, *arguments)]
        finally:
            coordinator.close()
            client.close()

    for small, large in zip(asyncio.run(measure(20)), asyncio.run(measure(300)), strict=True):
        assert_bounded(small, large)


def heartbeats(coordinator, count, kind):
    partitions = count if kind is ConsumerGroup else 2  # A member of a share group gets them all.
    subscription = Subscription(["orders"], "", "", ENDLESS, ENDLESS, frozenset([QUEUE]), {1: partitions})
    first, second, third, *_ = members = [Member(str(n), f"pod-{n}", subscription=subscription) for n in range(count)]
    with coordinator.changing("g", kind) as group:
        for member in members:
            group.join(coordinator.now(), member)

    def beat(member):
        with coordinator.changing("g", kind):
            group.update(coordinator.now(), member, subscription, member.assigned)

    yield lambda: beat(second)  # Its partition is still the first member's.
    beat(first)
    beat(first)
    yield lambda: beat(second)
    assert second.assigned

    subscription = replace(subscription, partitions={1: 2 * partitions})
    beat(first)  # The first to notice new partitions has them assigned to all.
    yield lambda: beat(third)
    assert len(third.assigned) > 1


@pytest.mark.parametrize("kind", [ConsumerGroup, ShareGroup])
def test_the_heartbeat_of_an_unsettled_member(kind):
    assert_bounded_steps(heartbeats, kind)


def classic_rebalance(coordinator, count):
    def join(name):
        member = classic.Member(name, f"pod-{name}", {"range": b""}, ENDLESS, ENDLESS, on_joined=id)
        with coordinator.changing("g", ClassicGroup) as group:
            group.join(coordinator.now(), member, "consumer", new=True)

    def sync(name):
        with coordinator.changing("g", ClassicGroup) as group:
            group.sync(coordinator.now(), group.members[name], {}, id)

    coordinator.now = lambda: 0.0
    for number in range(count):
        join(str(number))
    yield lambda: join("last")

    coordinator.group("g").expire(classic.INITIAL_DELAY)
    yield lambda: sync("1")
    sync("0")
    yield lambda: sync("2")
    assert len(coordinator.topics.engine.memberships["g"]) == count + 2


def test_the_join_and_the_sync_of_a_classic_member():
    assert_bounded_steps(classic_rebalance)
