import pytest

from openmessaging.broker.group import MAX_BACKOFF_MS, Cursor, Group, HeldLease
from openmessaging.broker.queue import Partition, Queue
from tests.broker.harness import QUEUE, Broker, config


def group(**settings) -> Group:
    return Group(1, "g", Queue(1, QUEUE, {}), config(**settings), [])


@pytest.mark.parametrize(
    ("attempt", "drawn", "expected"),
    [(1, 0.5, 1_000), (2, 0.5, 3_000), (3, 0.5, 9_000), (4, 0.5, 10_000), (2, 0.0, 1_500), (2, 1.0, 4_500)],
)
def test_backoff_grows_to_its_maximum_and_varies(attempt, drawn, expected):
    assert group(initial=1.0, factor=3.0, maximum=10.0, jitter=0.5).backoff_ms(attempt, drawn) == expected


def test_backoff_of_a_huge_attempt_is_the_maximum():
    assert group(factor=1e6, maximum=7.0).backoff_ms(10_000, 0.5) == 7_000
    assert group(initial=1e12, maximum=1e12).backoff_ms(1, 0.5) == MAX_BACKOFF_MS == 366 * 86_400_000


def test_counts():
    broker = Broker()
    broker.send("0", "1", "2", "3", "4")
    group = broker.join()
    (lease,) = broker.receive(group, 4)
    broker.nack(group, lease.lease_id, [0, 1], 60.0)
    broker.release(group, lease.lease_id, [2])
    assert (group.lag(), group.in_flight(), group.retrying()) == (5, 1, 2)
    assert group.dead_letter_queue == f"{QUEUE}.g.dead-letter"


def cursor() -> Cursor:
    return Cursor(Partition(1, 0, None, 0, 100), 5)


def test_floor_is_the_lowest_of_the_three_places():
    here = cursor()
    assert here.floor() == 5
    here.deliver(8, 20)
    assert (here.next, here.floor(), list(here.pending.ranges())) == (20, 5, [(5, 8)])
    here.pending.add(10, 12)
    here.pending.add(15, 16)
    here.deliver(5, 8)
    assert (here.next, here.floor(), list(here.pending.ranges())) == (20, 10, [(10, 12), (15, 16)])
    here.pending.add(17, 18)
    assert (here.floor(), list(here.pending.ranges())) == (10, [(10, 12), (15, 16), (17, 18)])


def test_passed_over_messages_wait_undelivered():
    here = cursor()
    here.deliver(6, 7)
    assert [(span.start, span.end, span.attempt, span.visible_ms) for span in here.waiting] == [(5, 6, 0, 0)]


def lease(*left: int) -> HeldLease:
    return HeldLease(1, None, None, list(left), 1, 0)


def test_one_by_one_in_order():
    held = lease(0, 3)
    for offset in range(3):
        assert held.take([(offset, offset + 1)]) == [(offset, offset + 1)]
    assert held.left == []


def test_all_that_is_left():
    held = lease(0, 2, 5, 6)
    assert held.take(None) == [(0, 2), (5, 6)]
    assert held.left == []


def test_out_of_order_leaves_gaps():
    held = lease(0, 10)
    assert held.take([(3, 4), (0, 1), (8, 12)]) == [(3, 4), (0, 1), (8, 10)]
    assert held.left == [1, 3, 4, 8]
    assert held.take([(0, 20)]) == [(1, 3), (4, 8)]
    assert held.left == []
