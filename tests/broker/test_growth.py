"""No hold of the store's lock takes longer because timers, schedules, transactions or messages have piled up.

Each scenario piles up `count` things, and yields the steps that are measured.
"""

import asyncio
from functools import partial

import pytest

from openmessaging.broker import entry as ops
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.broker.entry import Entry, Placed
from openmessaging.broker.kafka import decisions, group_expiry, transactions
from openmessaging.broker.kafka.access import TopicAccess
from openmessaging.broker.maintenance.maintenance import merge_timers
from openmessaging.broker.timers import schedules
from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.driver.routing import Route
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.kafka import stored
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, Unique
from openmessaging.model.timing import Timing
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.storage import log, timer_file, timer_index
from tests.broker.jobs.client import driver_of
from tests.broker.lock_work import assert_bounded, lock_work, work_of
from tests.broker.stores import QUEUE, open_client, simulated

DAY = 86_400
OTHER = "default://other"


@pytest.fixture(autouse=True)
def _short_runs(monkeypatch):
    monkeypatch.setattr(timer_index, "LIMIT", 500)
    monkeypatch.setattr(timer_file, "BLOCK", 4)  # the same share of a run
    monkeypatch.setattr(log, "BLOCK_BYTES", 1024)  # or the small pile would fit one block of the read cache
    monkeypatch.setattr(timer_index, "MERGE_ABOVE", 1)


def new_client():
    return open_client("/store", disk=simulated(), clock=SimulatedClock(), flush="never", segment_bytes=8 << 20)


def tick(client):
    client.runner.read(lambda _: None)


def change(client, decide):
    TopicAccess(client.runner, tuple).change(None, decide)


def apply(client, *operations):
    change(client, lambda _, now_ms: Entry(now_ms, operations))


def tidy_timers(client):
    merge_timers(client.runner.engine.timers, client.runner.lock, client.runner.clock)


def send_delayed(client, count, delay):
    for first in range(0, count, 100):
        client.send_later({b"%d" % number: delay for number in range(first, first + 100)})


def far_delayed_messages(client, count):
    send_delayed(client, count, DAY)
    listed = []
    yield lambda: listed.extend(client.admin.list_delayed(QUEUE, count + 1))
    assert len({each.message_id for each in listed}) == len(listed) == count

    yield lambda: client.admin.cancel_delayed(QUEUE, listed[0].message_id)
    yield lambda: client.admin.reschedule_delayed(QUEUE, listed[1].message_id, listed[1].due_ms + 1)
    yield lambda: tidy_timers(client)


def delayed_messages_all_due(client, count):
    send_delayed(client, count, DAY)
    client.runner.clock.advance(DAY)
    yield lambda: tick(client)  # No maintenance has sorted the runs.
    while client.admin.describe_queue(QUEUE).delayed == count:
        pass
    yield lambda: tick(client)


def merged_timers(client, count):
    send_delayed(client, count, 60)
    yield lambda: tidy_timers(client)
    assert len(client.runner.engine.timers.capture(0).runs) == 1


def purged_delayed_messages(client, count):
    send_delayed(client, count, 60)
    send_delayed(client, count, DAY)
    client.runner.indexes.drain()
    yield lambda: client.admin.purge_queue(QUEUE)
    yield lambda: tick(client)
    client.runner.clock.advance(60)
    yield lambda: tick(client)
    yield lambda: [tidy_timers(client) for _ in range(20)]
    assert client.runner.engine.timers.capture(0).runs == []


def expired_messages(client, count):
    group = client.join()
    client.join("peeking")
    records = [Record(b"old", None, None, {"expireTime": client.runner.clock.now_ms() + 1})] * 100
    for first in range(0, count, 100):
        origin = {"born_ms": client.runner.clock.now_ms(), "producer_id": 1, "first_sequence": first}
        batch = encode(records, shared=encode_shared({}), attributes=EXPIRES, **origin)
        client.runner.send([OutgoingBatch(QUEUE, None, batch, None, Timing(expires=True))])
    client.send("new")
    client.runner.clock.advance(1)

    yield lambda: client.admin.peek(QUEUE, "peeking", 100, 1 << 20)
    yield lambda: client.fetch(group)
    assert client.admin.describe_queue(QUEUE).expired == 2 * count


def due_schedules(client, count):
    tick(client)
    specs = [ScheduleSpec(f"s{number}", QUEUE, Record(b"x"), every_ms=60_000) for number in range(count)]
    apply(client, *[ops.PutSchedule(schedules.begun(spec, client.runner.clock.now_ms(), 0.5)) for spec in specs])
    yield client.admin.list_schedules

    client.runner.clock.jump(-DAY)
    tick(client)  # This one also copies the list of schedules.
    yield lambda: tick(client)
    while client.runner.next_due_ms() <= client.runner.clock.now_ms():
        tick(client)
    assert {each.next_ms for each in client.admin.list_schedules()} == {client.runner.clock.now_ms() + 60_000}

    client.runner.clock.advance(60)
    yield lambda: tick(client)


def prepared_messages(client, count):
    transactor = Transactor(client.runner)
    check = TransactionCheck(first=10, expire=100)
    for number in range(count):
        transactor.prepare(Preparation(OutgoingBatch(QUEUE, None, client.batch("x")), f"t{number}", "shop", check))
    client.runner.indexes.drain()

    yield lambda: transactor.checks("shop", 10)
    yield transactor.in_doubt
    client.runner.clock.advance(10)
    yield lambda: transactor.checks("shop", 10)
    yield lambda: transactor.end("t0", True)
    client.runner.clock.advance(100)
    yield lambda: tick(client)


def deduplication_keys(client, count):
    def send(*keys):
        batches = [OutgoingBatch(QUEUE, None, client.batch("x"), unique=Unique(key=str(key))) for key in keys]
        return Transactor(client.runner).commit(batches, [])

    client.admin.create_queue(QUEUE, 1, {"deduplication_window": 600})
    for first in range(0, count, 50):
        send(*range(first, first + 50))
        client.runner.clock.advance(0.01)

    client.runner.clock.advance(DAY)
    yield lambda: send("after a pause")
    assert send(count - 1)[0].base_offset == count + 1, "a key that is still remembered must not outlast its window"
    for key in "abcd":
        send(key)
    assert len(client.runner.engine.once.keys[QUEUE]) == 6


def create_topic(client):
    change(client, lambda engine, now_ms: decisions.create_topic(engine, now_ms, QUEUE, "orders", 1, {}, {}))
    return client.runner.engine.queue(QUEUE).partitions[0]


def open_transactions(client, count):
    partition = create_topic(client)
    group = client.join()
    offset = ops.CommitOffset(group.id, partition.id, 0, 0, 0, "")
    for number in range(count):
        init = ops.InitTransactions(f"t{number}", number, 0, 60_000, "", None)
        apply(client, init, ops.AddToTransaction(f"t{number}", [partition.id], [offset]))

    def commit(engine, now_ms):
        return transactions.end(engine, now_ms, engine.transactions.open["t0"], committed=True)

    yield lambda: change(client, commit)
    yield lambda: tick(client)
    yield lambda: change(client, partial(group_expiry.check, ids=[group.id], retention_ms=1))
    client.runner.clock.advance(60)
    yield lambda: tick(client)


def abort_transactions(client, count):
    """Store the markers of aborted transactions, each of another producer."""
    partition = create_topic(client)
    for offset in range(count):
        partition.transactions.open[offset] = offset
        partition.transactions.close(offset, offset, committed=False)

    now_ms = client.runner.clock.now_ms()
    placed = [Placed(partition.id, offset, 1, now_ms) for offset in range(count)]
    markers = [stored.marker(offset, 0, now_ms, committed=False) for offset in range(count)]
    change(client, lambda *_: Entry(now_ms, [], placed, markers))
    client.send("last")
    client.runner.indexes.drain()
    return partition


def aborted_transactions(client, count):
    abort_transactions(client, count)
    engine = client.runner.engine
    engine.restore(engine.snapshot())  # The index that a trim uses is not stored.
    partition = engine.queue(QUEUE).partitions[0]

    yield lambda: client.browse(offset=count * 3 // 4, count=1)
    client.admin.begin_copy("copy", QUEUE, OTHER, [(0, count)], True)
    yield lambda: client.admin.advance_copy("copy", 100)
    yield lambda: apply(client, ops.Trim(partition.id, 10))
    assert list(partition.transactions.aborted) == list(range(10, count))
    yield lambda: apply(client, ops.Trim(partition.id, count))


def backlog_of_a_route(client, count):
    for _ in range(count // 50):
        client.send(*["x"] * 100)

    yield lambda: client.admin.create_route(Route("default://route", QUEUE, (OTHER,)), "earliest")
    yield lambda: client.admin.list_routes("default")
    yield client.store.maintenance.router.run
    yield lambda: client.browse(offset=count, count=100)


@pytest.mark.parametrize(
    "scenario",
    [
        far_delayed_messages,
        delayed_messages_all_due,
        merged_timers,
        purged_delayed_messages,
        expired_messages,
        due_schedules,
        prepared_messages,
        deduplication_keys,
        open_transactions,
        aborted_transactions,
        backlog_of_a_route,
    ],
)
def test_the_work_under_the_lock_does_not_grow(scenario):
    def measure(count):
        client = new_client()
        try:
            return [lock_work(client.runner, step) for step in scenario(client, count)]
        finally:
            client.close()

    for small, large in zip(measure(1_000), measure(4_000), strict=True):
        assert_bounded(small, large)


def test_a_store_in_memory_sweeps_only_some_of_its_timers_at_once():
    def measure(count):
        timers = timer_index.TimerIndex(None, "")
        timers.delayed_partitions.any_waiting = lambda *_: True

        def add(offsets):
            for offset in offsets:
                timers.add(1, offset, [DAY], [(offset, 1, 0)])

        add(range(count - 1))
        return work_of(lambda: add([count - 1]))

    assert_bounded(measure(1_000), measure(4_000))


def test_a_reader_lets_the_event_loop_run_while_it_passes_aborted_messages():
    async def turns_of_a_read():
        reading = asyncio.create_task(driver_of(client.store).read(QUEUE, 0, 0, 10))
        turns = 0
        while not reading.done():
            turns += 1
            await asyncio.sleep(0)
        assert [each.base_offset for each in reading.result()] == [2_000]
        return turns

    client = new_client()
    abort_transactions(client, 2_000)
    assert asyncio.run(turns_of_a_read()) >= 10
    client.close()
