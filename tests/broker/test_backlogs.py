"""No step under the store's lock grows with what has piled up in a queue: each pile and each step, at two sizes."""

from __future__ import annotations

import random
from contextlib import closing
from dataclasses import replace
from functools import cache, partial

import pytest

from openmessaging.broker import snapshot
from openmessaging.broker.entry import (
    AddToTransaction,
    Entry,
    Extend,
    InitTransactions,
    Lease,
    OpenProducer,
    RecordDeduplication,
    RecordSequence,
    Retry,
    SetBack,
    Settle,
    Skip,
    Trim,
)
from openmessaging.broker.maintenance.backups import BackupAdmin
from openmessaging.broker.maintenance.figures import StoreFigures
from openmessaging.broker.receiving import downtime
from openmessaging.broker.runner import STALL_MS
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.lock_work import Work, assert_bounded, lock_work
from tests.broker.stores import QUEUE, Client, code_of, open_client, simulated

SIZES = SMALL, LARGE = 600, 2_400
HOUR_MS = 3_600_000
OPTIONS = {"flush": "never", "segment_bytes": 4 << 20}
"""Only reclaiming fills a segment. Beginning the next one would look like growth."""
OTHER = "default://other"


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    """Make the bounded steps small, so that small piles take several."""
    for name, value in [
        ("holes.READ_AT_ONCE", 50),
        ("maintenance.rewrite._COPY_BATCHES", 4),
        ("offset_set.PAGE", 512),
        ("receiving.deadlines.AT_ONCE", 20),
        ("receiving.deadlines._SLACK", 0),
        ("receiving.filter_scan.MAX_SCANNED", 100),
        ("receiving.key_order.LOOK_AHEAD", 100),
        ("receiving.key_order.REBUILT_AT_ONCE", 100),
    ]:
        monkeypatch.setattr(f"openmessaging.broker.{name}", value)
    monkeypatch.setattr("openmessaging.storage.log.BLOCK_BYTES", 4_096)


def group_of(client: Client):
    return client.runner.engine.group(QUEUE, "g")


def apply(client: Client, operations: list) -> None:
    for at in range(0, len(operations), 500):
        client.runner.change(lambda _, now_ms, at=at: Entry(now_ms, operations[at : at + 500]))


# ---- what piles up ---------------------------------------------------------------------------------------------------


def unread(client: Client, count: int, key=str, priority=None, **settings) -> None:
    client.join(**settings)
    for first in range(0, count, 100):
        records = [Record(bytes(60), key(number)) for number in range(first, first + 100)]
        client.runner.send([OutgoingBatch(QUEUE, None, client.batch(*records), priority)])


def leases(client: Client, count: int, **settings) -> None:
    unread(client, count, **settings)
    group, deadline_ms = group_of(client), client.runner.clock.now_ms() + HOUR_MS
    place = group.id, group.cursors[-1].partition.id
    apply(client, [Lease(n + 1, *place, n, n + 1, 1, deadline_ms, remote=True, holder=2) for n in range(count)])


def retries(client: Client, count: int, every: int = 1, **settings) -> None:
    leases(client, count * every, **settings)
    due_ms, chance = client.runner.clock.now_ms() + HOUR_MS, random.Random(1)
    ids = range(1, count * every + 1)
    apply(client, [Settle(n, None) if n % every else Retry(n, None, due_ms + chance.randrange(9_000)) for n in ids])


def holes_between_acks(client: Client, count: int) -> None:
    leases(client, 2 * count)
    apply(client, [Settle(lease_id, None) for lease_id in range(1, 2 * count, 2)])


def two_groups(client: Client, count: int) -> None:
    retries(client, count, every=2)
    client.fetch(client.join("second", invisible_time=86_400))


def paused(client: Client, count: int) -> None:
    retries(client, count)
    client.admin.pause_group(QUEUE, "g", True)


def blocked_behind_a_key(client: Client, count: int) -> None:
    unread(client, count, key=lambda _: "same", order="key", invisible_time=3_600)
    client.fetch(group_of(client))


def redriven_dead_letters(client: Client, count: int) -> None:
    unread(client, 2 * count)
    client.join("second")
    group = group_of(client)
    apply(client, [Skip(group.id, group.cursors[0].partition.id, [], (2 * n, 2 * n + 1)) for n in range(count)])


def behind_in_a_table(client: Client, count: int) -> None:
    client.admin.create_queue(QUEUE, 1, {"compact": True})
    unread(client, 2 * count, key=lambda number: str(number // 2))
    client.receive(group_of(client), 5)
    client.rest()
    assert group_of(client).cursors[0].partition.holes == count - 1


PILES = {
    "unread": unread,
    "unmatched": partial(unread, filter="color = 'red'"),
    "leases": leases,
    "last attempts": partial(leases, max_delivery=1),
    "holes between acks": holes_between_acks,
    "adjacent retries": retries,
    "scattered retries": partial(retries, every=4),
    "retries with keys": partial(retries, order="key"),
    "retries with a priority": partial(retries, priority=9),
    "retries with a filter": partial(retries, filter="color IS NULL"),
    "two groups": two_groups,
    "paused": paused,
    "blocked behind a key": blocked_behind_a_key,
    "redriven dead letters": redriven_dead_letters,
    "behind in a table": behind_in_a_table,
}


# ---- the steps -------------------------------------------------------------------------------------------------------


def describe(client: Client) -> None:
    client.admin.describe_group(QUEUE, "g")
    client.admin.list_groups()
    client.admin.describe_queue(QUEUE)
    client.admin.totals()


def scrape(client: Client) -> None:
    figures = StoreFigures(client.runner)
    figures.holders()
    list(figures.groups(lambda counts: counts, None))


def back_up(client: Client) -> None:
    admin = BackupAdmin()
    admin.runner = client.runner
    admin.begin_backup()


def consume(client: Client) -> None:
    group = group_of(client)
    for settle in (client.ack, client.nack, client.reject):
        for delivery in client.fetch(group, 1):
            settle(group, delivery)


def reclaim(client: Client) -> None:
    other = client.join(queue=OTHER)
    for _ in range(300):
        client.send(bytes(30_000), queue=OTHER)
        client.receive(other)
    client.rest()
    assert client.runner.storage.min_index() > 0


def tick_until_idle(client: Client) -> None:
    runner = client.runner
    while (due_ms := runner.next_due_ms()) is not None and due_ms <= runner.clock.now_ms():
        runner.read(lambda _: None)


def stall(client: Client) -> None:
    runner = client.runner
    held = len(runner.engine.leases)
    runner.on_stall = partial(downtime.extend_after_stall_locked, runner)
    runner.clock.advance(60)
    runner.read(lambda _: None)
    tick_until_idle(client)
    runner.on_stall = None
    assert len(runner.engine.leases) == held


def fall_due(client: Client) -> None:
    client.runner.clock.advance(7_200)
    tick_until_idle(client)
    consume(client)


def retention(client: Client) -> None:
    apply(client, [Trim(group_of(client).cursors[-1].partition.id, 100)])


STEPS = {
    "describe": describe,
    "metrics": scrape,
    "snapshot": lambda client: client.store.maintenance.snapshot(again=True),
    "backup": back_up,
    "peek": lambda client: client.admin.peek(QUEUE, "g", 1, 1 << 20),
    "consume": consume,
    "reclaim": reclaim,
    "retention": retention,
    "stall": stall,
    "restart": lambda client: downtime.extend_leases(client.runner, client.runner.clock.now_ms()),
    "fall due": fall_due,
    "purge": lambda client: client.admin.purge_queue(QUEUE),
    "seek": lambda client: client.admin.seek_group(QUEUE, "g", "latest"),
    "delete group": lambda client: client.admin.delete_group(QUEUE, "g"),
    "delete queue": lambda client: client.admin.delete_queue(QUEUE),
}

LINEAR_BYTES = {"leases": 20, "last attempts": 20, "holes between acks": 20, "retries with keys": 100}
"""These backlogs may allocate so many bytes per item under the lock, to copy a list or to resize a dict."""


@cache
def disk_with(pile: str, count: int):
    disk = simulated()
    with closing(open_client("/store", disk=disk, clock=SimulatedClock(), **OPTIONS)) as client:
        PILES[pile](client, count)
    return disk


def work_with(pile: str, step: str, count: int) -> Work:
    with closing(
        open_client("/store", disk=disk_with(pile, count).fork(), clock=SimulatedClock(), **OPTIONS)
    ) as client:
        return lock_work(client.runner, partial(STEPS[step], client))


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize(
    "pile", [each if each == "scattered retries" else pytest.param(each, marks=pytest.mark.slow) for each in PILES]
)
def test_the_work_under_the_lock_is_bounded(pile, step):
    small, large = (work_with(pile, step, count) for count in SIZES)
    linear_bytes = LINEAR_BYTES.get(pile, 0) * (LARGE - SMALL)
    assert_bounded(small, replace(large, allocated_bytes=large.allocated_bytes - linear_bytes))


# ---- snapshots of the other state ------------------------------------------------------------------------------------


def remember(client: Client, numbers: range) -> None:
    """Add deduplication keys, and Kafka's producers, transactional ids and aborted transactions."""
    partition = group_of(client).cursors[0].partition
    operations = []
    for n in numbers:
        operations.append(RecordDeduplication(QUEUE, 0, n, 1, (1, 1, n), "named", n, f"key {n}", HOUR_MS))
        operations.append(RecordSequence(partition.id, n, 0, 0, 0, n))
        operations.append(InitTransactions(f"id {n}", n, 0, HOUR_MS, "", None))
        partition.transactions.open[n % 3] = 2 * n
        partition.transactions.close(n % 3, 2 * n + 1, committed=False)
    apply(client, operations)


def test_a_snapshot_does_not_walk_what_is_remembered_of_producers(client):
    unread(client, 100)
    found = []
    for numbers in (range(SMALL), range(SMALL, 2 * LARGE)):
        remember(client, numbers)
        found.append(lock_work(client.runner, client.store.maintenance.snapshot))
    assert_bounded(*found)


def test_a_snapshot_has_the_state_of_its_capture(client):
    engine, due_ms = client.runner.engine, client.runner.clock.now_ms() + HOUR_MS
    leases(client, SMALL)
    apply(client, [OpenProducer("named", 1, 0), *(Retry(n, None, due_ms + n) for n in range(10, SMALL))])
    remember(client, range(10))
    partition_id = group_of(client).cursors[0].partition.id
    apply(client, [AddToTransaction("id 1", [], [])])

    capture = snapshot.Capture(engine)
    expected = engine.snapshot()
    apply(client, [Trim(partition_id, 1), Settle(2, None), Retry(3, None, 0), Extend(4, due_ms + 1), SetBack(1_000)])
    apply(client, [AddToTransaction(name, [partition_id], []) for name in ("id 1", "id 2")])
    remember(client, range(10, 20))
    client.admin.purge_queue(QUEUE)

    assert capture.encode() == expected
    assert not engine.captured_leases


# ---- work in batches has the result of one step ----------------------------------------------------------------------


def test_no_lease_expires_before_its_batch_is_extended(client, clock):
    leases(client, 100)
    client.runner.on_stall = partial(downtime.extend_after_stall_locked, client.runner)
    clock.advance(7_200)
    tick_until_idle(client)

    left_ms = [lease.deadline_ms - clock.now_ms() for lease in client.runner.engine.leases.values()]
    assert left_ms == [HOUR_MS - STALL_MS] * 100


def test_a_refused_seek_ends_no_lease(client):
    leases(client, 100)
    assert code_of(client.admin.seek_group, QUEUE, "g", [0, 0]) == 1418
    assert group_of(client).in_flight() == 100
    assert client.admin.purge_queue(QUEUE) == 100


def test_a_message_that_returns_while_key_order_is_rebuilt_comes_once(client):
    leases(client, 1_200, order="key")
    group = group_of(client)
    assert client.runner.receive(group, 10, 1 << 20, None) is None

    apply(client, [Retry(1, None, 0), Retry(1_200, None, 0)])
    assert [each.base_offset + each.first for each in client.fetch(group)] == [0, 1_199]


def test_a_new_priority_does_not_deliver_what_is_settled(client):
    unread(client, 100, order="key")
    assert len(client.receive(group_of(client))) == 100

    client.runner.send([OutgoingBatch(QUEUE, None, client.batch("urgent"), 9)])
    assert client.receive(group_of(client)) == ["urgent"]


def test_the_lag_in_a_table_stays_exact(client):
    behind_in_a_table(client, 200)
    group, lag = group_of(client), 198
    while lag:
        assert client.admin.describe_group(QUEUE, "g").lag == lag
        lag -= len(client.receive(group, 70))
