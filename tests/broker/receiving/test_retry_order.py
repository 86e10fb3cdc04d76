"""Fetches alternate between due retries and new messages."""

import pytest

from openmessaging.broker.entry import Entry, Retry
from tests.broker.harness import QUEUE, Broker

each_group = pytest.mark.parametrize(
    "settings", [{}, {"order": "key"}, {"filter": "color = 'r'"}, {"order": "key", "filter": "color = 'r'"}], ids=str
)
each_priority = pytest.mark.parametrize("priority", [None, 9])
with_and_without_peeks = pytest.mark.parametrize("peek", [False, True])


def unbounded(_partition, _start, end):
    return end


def receive(broker, group, count, peek=False):
    """Fetch `count` single messages, and return their leases."""
    leases = []
    for _ in range(count):
        if peek:
            broker.engine.decide_peek(broker.now, group, 100, unbounded)
        (lease,) = broker.do(broker.engine.decide_receive(broker.now, group, 1, unbounded)).leases()
        leases.append(lease)
    return leases


def fail(broker, group, count):
    for lease in receive(broker, group, count):
        broker.nack(group, lease.lease_id, delay=1)


@each_group
@each_priority
@with_and_without_peeks
@pytest.mark.parametrize("counted", [True, False])
def test_retries_and_new_messages_take_turns(settings, priority, peek, counted):
    broker = Broker()
    group = broker.join(**settings)
    broker.coloured("r" * 8, "abcdefgh", priority=priority)
    for lease in receive(broker, group, 3):
        broker.do(Entry(broker.now, [Retry(lease.lease_id, None, broker.now + 1_000, counted=counted)]))

    broker.now += 2_000

    assert [lease.start for lease in receive(broker, group, 8, peek)] == [0, 3, 1, 4, 2, 5, 6, 7]


@each_group
@each_priority
@with_and_without_peeks
def test_released_messages_and_those_nacked_without_delay_come_first(settings, priority, peek):
    broker = Broker()
    group = broker.join(**settings)
    broker.coloured("rrrr", "abcd", priority=priority)
    retried, released, crashed = receive(broker, group, 3)
    broker.nack(group, retried.lease_id, delay=1)

    broker.now += 2_000
    broker.release(group, released.lease_id)
    broker.nack(group, crashed.lease_id, delay=0)

    assert [lease.start for lease in receive(broker, group, 4, peek)] == [1, 2, 0, 3]


@each_group
@each_priority
def test_each_partition_gets_turns_of_both_kinds(settings, priority):
    broker = Broker()
    broker.do(broker.engine.decide_create_queue(broker.now, QUEUE, 2, {}))
    group = broker.join(**settings)
    broker.coloured("r" * 6, "abcdef", partition=0, priority=priority)
    broker.coloured("r" * 6, "ghijkl", partition=1, priority=priority)
    fail(broker, group, 6)

    broker.now += 2_000
    leases = receive(broker, group, 4)

    assert [lease.attempt for lease in leases] == [2, 1, 2, 1]
    assert len({(lease.partition_id, lease.attempt) for lease in leases}) == 4


def test_a_low_priority_has_turns_of_its_own():
    broker = Broker()
    group = broker.join()
    broker.coloured("r" * 8, "a" * 8)
    fail(broker, group, 4)
    broker.coloured("r" * 100, "b" * 100, priority=9)

    broker.now += 2_000
    low = group.cursors[0].partition.id

    assert [lease.attempt for lease in receive(broker, group, 85) if lease.partition_id == low] == [2, 1, 2, 1]


def test_a_retry_does_not_wait_for_a_backlog_that_the_filter_skips(monkeypatch):
    monkeypatch.setattr("openmessaging.broker.receiving.filter_scan.MAX_SCANNED", 1)
    broker = Broker()
    group = broker.join(filter="color = 'r'")
    broker.coloured("rr", "ab")
    fail(broker, group, 2)
    for _ in range(50):
        broker.coloured("g", "c")

    broker.now += 2_000
    entries = [broker.do(broker.engine.decide_receive(broker.now, group, 1, unbounded)) for _ in range(3)]

    assert [lease.start for entry in entries for lease in entry.leases()] == [0, 1]
