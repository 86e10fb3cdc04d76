"""Messages that are delayed or sent in an application's transaction: notifications, clocks and dead rows."""

import asyncio
import time
from contextlib import closing

import psycopg2
import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.drivers import polling
from openmessaging.drivers.postgresql import cleaner
from openmessaging.runtime import clock
from openmessaging.testing.servers import Postgresql
from tests.drivers.postgresql.test_driver import send_all, take
from tests.drivers.postgresql.test_traps import ORDERS, batch, transaction
from tests.waiting import ENDLESS, PATIENCE, until_async


@pytest.fixture
def mq(url):
    """An access point for the test to enter. Its queue exists."""
    with blocking.connect(url) as other:
        other.resource_manager().create_queue("orders")
    return oms.connect(url)


@pytest.fixture
def send_and_admit(mq, dsn, sql):
    """A function that sends a message in a transaction, and admits it as if a second had passed since the last."""

    async def run():
        async with transaction(dsn) as connection:
            await mq.send("orders", "other", connection=connection)
        sql("UPDATE pending_floors SET checked_ms = 0")
        await mq.resource_manager().describe_queue("orders")

    return run


async def test_only_one_of_concurrent_transactions_notifies(mq, dsn, schema, sql):
    async with mq:
        await mq.resource_manager().create_queue("second")
        with closing(psycopg2.connect(dsn)) as listener:
            listener.autocommit = True
            listener.cursor().execute(f"LISTEN {schema}")

            async with transaction(dsn) as first, transaction(dsn) as second:
                await mq.send("orders", b"", connection=first)
                await mq.send("second", b"", connection=second)

            notices = await until_async(lambda: listener.poll() or listener.notifies)
            assert notices[0].payload == ORDERS  # The second has committed first.

        async with mq.create_pull_consumer("second") as consumer:
            assert await take(consumer, 1)


async def test_a_notified_poller_polls_early_after_activity_and_then_rests(monkeypatch):
    pauses = asyncio.Queue()

    async def is_set(event, within):
        pauses.put_nowait(within)
        await asyncio.sleep(0)
        return event.is_set()

    monkeypatch.setattr(polling, "_is_set", is_set)
    with closing(polling.Poller()) as poller:
        poller.is_notified = True
        poller.watch(ORDERS)
        poller.wake(ORDERS)
        assert [await pauses.get() for _ in range(4)] == [1, 0.25, 1, 1]

        poller.wake("default://unwatched")
        assert [await pauses.get() for _ in range(4)] == [1, 1, 1, 1]


@pytest.mark.system("postgresql")
async def test_a_send_joins_a_two_phase_commit():
    own = Postgresql()
    own.settings = ("--max_prepared_transactions=2",)
    with own:
        dsn = own.url.removeprefix("oms:")
        async with oms.connect(own.url) as mq, mq.create_pull_consumer("orders") as consumer:
            async with transaction(dsn) as connection:
                await mq.send("orders", "prepared", connection=connection)
                await connection.execute("PREPARE TRANSACTION 'order'")

            async with transaction(dsn) as connection:
                await mq.send("orders", "plain", connection=connection)
            assert [each.text for each in await take(consumer, 1)] == ["plain"]

            own.execute("COMMIT PREPARED 'order'")
            assert (await mq.resource_manager().describe_queue("orders")).offsets[0][1] == 2


@pytest.mark.parametrize("skew", [-120, 120])
@pytest.mark.parametrize("options", ["", "&emulate=all"])
async def test_delays_and_times_follow_the_databases_clock(url, sql, monkeypatch, skew, options):
    real = time.time_ns
    for module in (time, clock):
        monkeypatch.setattr(module, "time_ns", lambda: real() + skew * 10**9)

    async with oms.connect(url + options) as mq:
        await mq.send("orders", b"", delay=900)
        await mq.send("orders", b"", deliver_at=time.time() + 900)

    left = [seconds for (seconds,) in sql("SELECT (due_ms - now_ms()) / 1000 FROM pending")]
    assert left == [pytest.approx(900, abs=PATIENCE)] * 2


@pytest.mark.parametrize("is_delayed", [False, True])
async def test_a_snapshot_does_not_make_a_fetch_read_the_admitted_rows(mq, dsn, sql, send_and_admit, is_delayed):
    async with mq, transaction(dsn) as report:
        await report.execute("SELECT 1")
        async with transaction(dsn) as connection:
            await connection.execute(*await (await mq.get_driver()).send_statement([batch(*["x" * 1000] * 3000)]))
        if is_delayed:
            sql("UPDATE pending SET due_ms = now_ms() - 60000")
        for _ in range(2):
            await send_and_admit()

        look = f"SELECT admit('{ORDERS}'), ready_in('{ORDERS}', NULL)"
        [([explained],)] = sql(f"SET enable_seqscan = off; {look}; EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {look}")
        assert explained["Plan"]["Shared Hit Blocks"] < 100


async def test_overlapping_transactions_raise_the_floor_and_none_is_left_below_it(
    mq, dsn, sql, send_and_admit, monkeypatch
):
    async with mq:
        monkeypatch.setattr(cleaner, "BUSY_INTERVAL", ENDLESS)  # Its sweep would hide a wrong floor.
        older = None
        for _ in range(4):
            newer = transaction(dsn)
            await mq.send("orders", "late", connection=await newer.__aenter__())
            await send_and_admit()
            await send_and_admit()
            if older is not None:
                await older.__aexit__(None, None, None)
            older = newer

        assert sql("SELECT first_id > 1 FROM pending_floors") == [(True,)]
        await older.__aexit__(None, None, None)
        await send_and_admit()
        assert sql("SELECT count(*) FROM pending") == [(0,)]


@pytest.mark.parametrize("due_ms", [-5, 0, 5])
async def test_a_message_that_is_rescheduled_to_the_past_stays_above_the_floor(mq, sql, send_and_admit, due_ms):
    async with mq:
        [sent] = await send_all(mq, "orders", [b""], delay=900)
        await send_and_admit()

        assert await (await mq.get_driver()).reschedule_delayed(ORDERS, sent.message_id, due_ms)
        await send_and_admit()
        assert sql("SELECT count(*) FROM pending") == [(0,)]


async def test_a_sweep_finds_rows_below_the_floor(mq, sql, send_and_admit):
    async with mq:
        await send_and_admit()
        sql("ALTER TABLE pending ALTER id RESTART")
        await send_and_admit()

        sql("UPDATE installation SET swept_ms = 0; SELECT clean(name) FROM to_clean('{}') name")
        assert sql("SELECT count(*) FROM pending") == [(0,)]
