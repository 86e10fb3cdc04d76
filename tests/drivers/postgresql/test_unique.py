"""A unique enqueue in a transaction is served by a run that begins after the commit, and holds up no other job."""

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack, closing

import asyncpg
import msgspec
import psycopg
import pytest

import openmessaging as oms
from openmessaging.drivers.postgresql import migrations
from openmessaging.jobs import Debounce, Limit
from openmessaging.model.jobs.table import LeaseAction
from tests.drivers.postgresql.jobs import GROUP, QUEUE, message, open_jobs, update_of
from tests.drivers.postgresql.test_transactions import AWAITED, BLOCKING, engine_of, open_async, open_sync
from tests.waiting import PATIENCE, until_async

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
ENQUEUE = "enqueue('reindex', unique_key => 'all')"
TRIGGER = f"""
    CREATE FUNCTION reindex() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        PERFORM {ENQUEUE};
        RETURN NULL;
    END $$;
    CREATE TRIGGER reindex AFTER UPDATE ON products FOR EACH ROW EXECUTE FUNCTION reindex();
"""


class Shop:
    """An app whose unique task reads a price, and then waits at a gate."""

    def __init__(self, url, sql, **options):
        self.app = oms.App(url, concurrency=4)
        self.sql = sql
        self.seen = []
        self.gate = asyncio.Event()
        self.gate.set()

        @self.app.task(name="reindex", **({"unique": "all"} | options))
        async def reindex(text: str = "") -> int:
            [(price,)] = sql("SELECT price FROM products")
            self.seen.append(price)
            await self.gate.wait()
            return price

        @self.app.task(name="ping")
        async def ping() -> None: ...

        self.reindex = reindex
        self.ping = ping

    async def send(self, **options):
        async with self.app.sending():
            return await self.reindex.using(**options).aenqueue()

    async def raise_price(self, connection, *args, **options):
        connection.execute("UPDATE products SET price = 20")
        return await self.enqueue_in(connection, *args, **options)

    async def enqueue_in(self, connection, *args, **options):
        return await asyncio.to_thread(self.reindex.using(connection=connection, **options).enqueue, *args)

    async def run_another_job(self):
        await (await self.ping.aenqueue()).aresult(PATIENCE)

    async def until_idle(self):
        await until_async(lambda: not self.sql("SELECT 1 FROM jobs WHERE ended_at IS NULL"))


@pytest.fixture
def new_shop(url, server, schema, sql):
    server.execute(migrations.script(schema), role="oms")
    sql("CREATE TABLE products AS SELECT 10 AS price; GRANT ALL ON products TO PUBLIC")
    return lambda **options: Shop(url, sql, **options)


@pytest.fixture
def shop(new_shop):
    return new_shop()


@pytest.fixture(params=LEVELS)
def begin(request, dsn, schema):
    """A function that returns a new connection, whose transaction has taken its snapshot."""

    def connect():
        connection = stack.enter_context(closing(psycopg.connect(dsn, options=f"-c search_path={schema}")))
        connection.execute(f"SET TRANSACTION ISOLATION LEVEL {request.param}; SELECT")
        return connection

    with ExitStack() as stack:
        yield connect


read_committed = pytest.mark.parametrize("begin", LEVELS[:1], indirect=True)


@pytest.mark.parametrize("limit", [None, Limit(concurrency=1, rate="1/h")])
async def test_a_waiting_job_starts_after_the_last_commit_and_others_go_on(new_shop, begin, limit):
    shop = new_shop(limit=limit)
    twin = await shop.send()
    first, second, undone = begin(), begin(), begin()
    assert (await shop.enqueue_in(first)).id == twin.id
    assert (await shop.raise_price(second)).id == twin.id
    assert (await shop.enqueue_in(undone)).id == twin.id

    async with shop.app:
        first.commit()
        undone.rollback()
        await shop.run_another_job()
        assert (await shop.reindex.aenqueue()).id == twin.id
        second.commit()

        job = await twin.ajob(PATIENCE)
        await shop.until_idle()

    assert (job.result, job.attempt, len(job.attempts)) == (20, 1, 1)
    assert shop.seen == [20]
    assert shop.sql("SELECT job_id FROM job_holds UNION SELECT job_id FROM job_merges") == []


@pytest.mark.parametrize("ending", ["commit", "rollback"])
@pytest.mark.parametrize("is_snapshot_older", [False, True])
async def test_a_running_job_is_followed_by_one_more(shop, begin, ending, is_snapshot_older):
    shop.gate.clear()
    twin = await shop.send()
    connection = begin() if is_snapshot_older else None

    async with shop.app:
        await until_async(lambda: shop.seen)
        connection = connection or begin()
        successor = await shop.raise_price(connection)
        assert (await shop.enqueue_in(connection)).id == successor.id != twin.id
        getattr(connection, ending)()

        holder = successor if ending == "commit" else twin
        assert (await shop.reindex.aenqueue()).id == holder.id
        await shop.run_another_job()
        assert shop.seen == [10], "the two do not overlap"

        shop.gate.set()
        await shop.until_idle()

    assert shop.seen == ([10, 20] if ending == "commit" else [10])


async def test_a_job_that_has_ended_since_the_snapshot_takes_no_enqueue(shop, begin):
    twin = await shop.send()
    connection = begin()

    async with shop.app:
        await twin.aresult(PATIENCE)
        handle = await shop.raise_price(connection)
        assert (await shop.enqueue_in(connection)).id == handle.id
        connection.commit()
        await shop.until_idle()

    assert shop.seen == [10, 20]


@pytest.mark.parametrize("fate", ["cancelled", "expired", "purged"])
async def test_the_commit_replaces_a_job_that_will_no_longer_run(shop, begin, fate):
    twin = await shop.send(ttl=3600)
    connection = begin()
    assert (await shop.raise_price(connection)).id == twin.id

    async with shop.app.sending():
        if fate == "cancelled":
            await twin.acancel()
        elif fate == "purged":
            await shop.app.access_point.resource_manager().purge_queue("tasks")
        else:
            shop.sql("UPDATE job_rows SET enqueued_ms = 1")
    connection.commit()

    assert len(shop.sql("SELECT id FROM jobs WHERE state = 'waiting' AND id <> %s", twin.id)) == 1


@read_committed
async def test_a_key_that_a_transaction_has_kept_from_being_freed_is_cleaned_up(shop, begin):
    twin = await shop.send()
    connection = begin()
    await shop.enqueue_in(connection)
    async with shop.app.sending():
        await twin.acancel()
    connection.rollback()

    shop.sql("SELECT clean_jobs()")
    assert shop.sql("SELECT job_id FROM job_locks UNION SELECT job_id FROM job_holds") == []


async def test_cleaning_a_freed_key_again_does_not_fail_the_transaction_that_takes_it(shop, begin):
    twin = await shop.send()
    await shop.enqueue_in(begin())
    async with shop.app.sending():
        await twin.acancel()

    connection = begin()
    shop.sql("SELECT clean_jobs()")
    assert (await shop.enqueue_in(connection)).id != twin.id


async def test_a_commit_does_not_wait_for_the_transaction_that_has_taken_the_key_over(shop, begin):
    twin = await shop.send()
    committed = begin()
    await shop.raise_price(committed)

    async with shop.app:
        await twin.acancel()
        still_open = begin()
        await shop.enqueue_in(still_open)
        committed.commit()
        await until_async(lambda: shop.seen == [20])


async def test_the_commit_enqueues_the_newest_call_of_a_cancelled_burst(new_shop, begin):
    shop = new_shop(unique=False, debounce=Debounce(0.01, key=lambda text="": "all"))
    twin = await shop.send()
    connection = begin()
    await shop.raise_price(connection, "older")
    await shop.enqueue_in(connection, "newest")

    async with shop.app:
        await twin.acancel()
        connection.commit()
        await shop.until_idle()

    assert shop.sql("SELECT args, result FROM jobs WHERE state = 'done'") == [(["newest"], 20)]


@read_committed
async def test_a_long_burst_in_one_transaction_rewrites_no_row(new_shop, begin):
    shop = new_shop(unique=False, debounce=Debounce(0.01, key=lambda text="": "all"))
    await shop.send()
    connection = begin()
    for _ in range(3):
        await shop.enqueue_in(connection)

    # Each further enqueue would have to read through all the versions of such a row.
    assert connection.execute("SELECT relname FROM pg_stat_xact_user_tables WHERE n_tup_upd > 0").fetchall() == []


@read_committed
async def test_overlapping_transactions_cannot_hold_a_job_for_ever(shop, begin):
    await shop.send()
    earlier, later = begin(), begin()
    await shop.enqueue_in(earlier)

    async with shop.app:
        deadline = time.monotonic() + PATIENCE
        while not shop.seen:
            assert time.monotonic() < deadline
            joining = asyncio.create_task(shop.enqueue_in(later))
            await asyncio.wait([joining], timeout=1)  # It waits if the earlier one has taken the key over.
            earlier.commit()
            await joining
            earlier, later = later, earlier

        earlier.execute("UPDATE products SET price = 20")
        earlier.commit()
        await shop.until_idle()

    assert shop.seen[-1] == 20


@read_committed
async def test_held_jobs_spend_no_rate_and_let_lower_priorities_pass(url, begin):
    async with open_jobs(url) as jobs:
        enqueue = """
            SELECT enqueue('sync', unique_key => n::text, job_id => gen_random_uuid()::text, priority => 9)
            FROM generate_series(1, 5) n
        """
        connection = begin()
        connection.execute(enqueue)
        connection.commit()
        connection.execute(enqueue)

        await jobs.send(message("plain"))
        await jobs.driver.limit_group(QUEUE, GROUP, 0.001)
        assert await jobs.claim(1) == ["plain"]


@pytest.mark.parametrize("state", ["delayed", "retrying", "claimed ahead"])
async def test_sql_merges_only_into_a_job_that_no_worker_has(url, begin, sql, state):
    async with open_jobs(url) as jobs:
        delay = "1 hour" if state == "delayed" else None
        sql("SELECT enqueue('sync', unique_key => 'all', job_id => 'twin', delay => %s)", delay)
        await jobs.claim()
        if state == "retrying":
            await jobs.report("twin", "retrying", delay_ms=3_600_000)
        elif state == "claimed ahead":
            update = update_of(jobs.claimed["twin"], "waiting")
            await jobs.source.update([msgspec.structs.replace(update, action=LeaseAction.RENEW)])

        connection = begin()
        [holder] = connection.execute("SELECT enqueue('sync', unique_key => 'all', job_id => 'new')").fetchone()
        connection.commit()

    assert holder == ("new" if state == "claimed ahead" else "twin")
    assert {job_id for (job_id,) in sql("SELECT id FROM jobs")} == {"twin", holder}


async def test_every_library_tells_a_transaction_from_autocommit(shop, dsn):
    def enqueue_and_undo(kind):
        with ExitStack() as opened:
            return shop.reindex.using(connection=open_sync(kind, dsn, opened)).enqueue().id

    shop.gate.clear()
    twin = await shop.send()

    async with shop.app, AsyncExitStack() as stack:
        await until_async(lambda: shop.seen)
        for kind in BLOCKING:
            assert await asyncio.to_thread(enqueue_and_undo, kind) != twin.id, kind
        for kind in AWAITED:
            connection, transaction = await open_async(kind, dsn, stack)
            assert (await shop.reindex.using(connection=connection).aenqueue()).id != twin.id, kind
            await transaction.rollback()

        connection = stack.enter_context(psycopg.connect(dsn, autocommit=True))
        assert (await shop.enqueue_in(connection)).id == twin.id
        with connection.transaction(force_rollback=True):
            assert (await shop.enqueue_in(connection)).id != twin.id

        connection = stack.enter_context(engine_of(dsn, "psycopg2").connect())
        assert (await shop.enqueue_in(connection.execution_options(isolation_level="AUTOCOMMIT"))).id == twin.id

        connection = await asyncpg.connect(dsn)
        stack.push_async_callback(connection.close)
        assert (await shop.reindex.using(connection=connection).aenqueue()).id == twin.id
        shop.gate.set()


async def test_a_job_that_enqueues_itself_does_not_run_for_ever(url, dsn):
    app = oms.App(url)

    @app.task(name="again", unique=True)
    async def again() -> str:
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            return (await again.using(connection=connection).aenqueue()).id

    async with app:
        handle = await again.aenqueue()
        assert await handle.aresult(PATIENCE) == handle.id


@pytest.mark.parametrize("statement", ["UPDATE products SET price = price + 1", f"SELECT {ENQUEUE}"])
async def test_a_job_that_enqueues_itself_in_sql_runs_once(shop, url, begin, sql, statement):
    sql(TRIGGER)
    app = oms.App(url)

    @app.task(name="reindex", unique="all")
    async def reindex() -> None:
        connection = begin()
        connection.execute(statement)
        connection.commit()

    async with app:
        handle = await reindex.aenqueue()
        await handle.aresult(PATIENCE)

    assert sql("SELECT id FROM jobs") == [(handle.id,)]


@pytest.mark.parametrize("twin_is", ["waiting", "running"])
async def test_a_triggers_change_is_seen_although_its_transaction_outlasts_the_job(shop, begin, sql, twin_is):
    sql(TRIGGER)
    shop.gate.clear()
    twin = await shop.send()

    if twin_is == "waiting":
        connection = begin()
        connection.execute("UPDATE products SET price = 20")

    async with shop.app:
        if twin_is == "running":
            await until_async(lambda: shop.seen)
            connection = begin()
            connection.execute("UPDATE products SET price = 20")
            shop.gate.set()
            await twin.aresult(PATIENCE)

        shop.gate.set()
        await shop.run_another_job()
        connection.commit()
        await shop.until_idle()

    assert shop.seen == ([20] if twin_is == "waiting" else [10, 20])


@pytest.mark.parametrize(
    ("argument", "seen", "warning_count"),
    [(", follow_running => true", [10, 30], 0), (", follow_running => false", [10], 0), ("", [10], 1)],
)
async def test_a_trigger_chooses_whether_a_running_job_is_followed(shop, begin, sql, argument, seen, warning_count):
    sql(TRIGGER.replace("'all'", "'all'" + argument))
    shop.gate.clear()
    await shop.send()

    async with shop.app:
        await until_async(lambda: shop.seen)
        hints = []
        connection = begin()
        connection.add_notice_handler(lambda notice: hints.append(notice.message_hint))
        for price in (20, 30):
            connection.execute("UPDATE products SET price = %s", [price])
            connection.commit()

        shop.gate.set()
        await shop.until_idle()

    assert shop.seen == seen
    assert len(hints) == warning_count
    assert all("follow_running" in hint for hint in hints)


async def test_each_enqueue_of_a_transaction_has_its_own_follow_running(shop, begin):
    shop.gate.clear()
    twin = await shop.send()

    async with shop.app:
        await until_async(lambda: shop.seen)
        connection = begin()
        connection.execute("SELECT enqueue('ping', follow_running => true)")
        assert connection.execute(f"SELECT {ENQUEUE}").fetchone() == (twin.id,)
        assert (await shop.enqueue_in(connection)).id != twin.id

        connection.rollback()
        shop.gate.set()


@pytest.fixture
def visitor(shop, dsn, schema, sql):
    """A connection of a role that may change the products, and has no rights on the queues."""
    sql(f"CREATE ROLE {schema} LOGIN PASSWORD 'x'; GRANT USAGE ON SCHEMA {schema} TO {schema}")
    address = dsn.replace("oms@", f"{schema}:x@")
    with psycopg.connect(address, options=f"-c search_path={schema}") as connection:
        yield connection


async def test_a_trigger_with_its_owners_rights_enqueues_for_a_role_without_any(shop, visitor, sql):
    sql(TRIGGER + "ALTER FUNCTION reindex SECURITY DEFINER")
    for _ in ("creates the queue", "is merged"):
        visitor.execute("UPDATE products SET price = 20")
        visitor.commit()

    visitor.execute("UPDATE products SET price = 30")
    [(twin_id,)] = sql("SELECT id FROM jobs")
    async with shop.app.sending():
        assert await shop.app.handle(twin_id).acancel()
    visitor.commit()

    await shop.app.run(once=True)
    assert shop.seen == [30]


@pytest.mark.parametrize("function", ["check_merge", "create_wanted_queue"])
async def test_a_role_cannot_borrow_the_rights_of_a_trigger_that_runs_at_the_commit(visitor, function):
    visitor.execute("CREATE TEMP TABLE forged (LIKE products)")
    visitor.execute(f"CREATE TRIGGER forged AFTER INSERT ON forged FOR EACH ROW EXECUTE FUNCTION {function}()")

    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="only for"):
        visitor.execute("INSERT INTO forged VALUES (1)")
    visitor.rollback()
