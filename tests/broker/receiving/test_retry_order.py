"""Retries and new messages are delivered in the order in which they became ready."""

import pytest

from tests.broker.harness import QUEUE, Broker

each_group = pytest.mark.parametrize(
    "settings", [{}, {"order": "key"}, {"filter": "color = 'r'"}, {"order": "key", "filter": "color = 'r'"}], ids=str
)
each_priority = pytest.mark.parametrize("priority", [None, 9])


def receive_one(broker, group):
    entry = broker.engine.decide_receive(broker.now, group, 1, lambda _, __, end: end)
    (lease,) = broker.do(entry).leases()
    return lease


@each_group
@each_priority
def test_a_retry_comes_after_older_messages_and_before_newer_ones(settings, priority):
    broker = Broker()
    group = broker.join(**settings)
    broker.coloured("rrr", "abc", priority=priority)
    broker.nack(group, receive_one(broker, group).lease_id, delay=1)

    broker.now += 2_000
    broker.coloured("rr", "de", priority=priority)

    assert [receive_one(broker, group).start for _ in range(5)] == [1, 2, 0, 3, 4]


@each_group
@each_priority
def test_released_messages_and_those_nacked_without_delay_come_first(settings, priority):
    broker = Broker()
    group = broker.join(**settings)
    broker.coloured("rrrr", "abcd", priority=priority)
    retried, released, crashed = [receive_one(broker, group) for _ in range(3)]
    broker.nack(group, retried.lease_id, delay=1)

    broker.now += 2_000
    broker.release(group, released.lease_id)
    broker.nack(group, crashed.lease_id, delay=0)

    assert [receive_one(broker, group).start for _ in range(4)] == [1, 2, 3, 0]


@each_group
def test_retries_of_one_partition_do_not_starve_another(settings):
    broker = Broker()
    broker.do(broker.engine.decide_create_queue(broker.now, QUEUE, 2, {}))
    group = broker.join(**settings)
    broker.coloured("rrr", "abc", partition=0)
    for _ in range(3):
        broker.nack(group, receive_one(broker, group).lease_id, delay=1)
    broker.coloured("r", "d", partition=1)

    broker.now += 2_000

    assert sorted(receive_one(broker, group).attempt for _ in range(2)) == [1, 2]
