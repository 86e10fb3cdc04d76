"""Sends and jobs in a transaction need no other connection, whatever their options and the state of the schema."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing, suppress

import psycopg
import pytest

import openmessaging as oms
from openmessaging.drivers.postgresql import migrations
from openmessaging.model.keys import partition_of_key
from openmessaging.runtime import interceptor
from tests.drivers.postgresql.test_transactions import AWAITED, BLOCKING, double, open_async, open_sync, refused, total
from tests.waiting import PATIENCE, until

POOL_SIZE = 20
"""PgBouncer's default."""


@pytest.fixture
def closed_url(server, schema, direct_url):
    """The URL of a schema that is set up, with a role that cannot connect."""
    server.execute(migrations.script(schema), role="oms")
    return direct_url.replace("oms@", "nobody@")


@pytest.fixture
def connection(dsn):
    with closing(psycopg.connect(dsn)) as connection:
        yield connection


@pytest.mark.parametrize("kind", BLOCKING)
def test_every_option_works_on_a_blocking_connection_alone(kind, dsn, closed_url, sql):
    app = oms.App(closed_url)
    with ExitStack() as stack:
        connection = open_sync(kind, dsn, stack)
        twice = app.task(double).using(connection=connection)

        twice.using(unique=True, job_id="chosen").enqueue(1)
        connection.rollback()

        assert twice.using(unique=True).enqueue(1).id == twice.using(unique=True).enqueue(1).id
        twice.using(job_id="chosen", delay=3600, priority=9).enqueue(2)
        with pytest.raises(oms.OMSDestinationException, match="chosen"):
            twice.using(job_id="chosen").enqueue(3)
        oms.jobs.group([twice.step(4), twice.step(5)]).then(app.task(total)).enqueue()
        app.send_sync("orders", "one", key="k", ttl=60, connection=connection)
        oms.blocking.connect(closed_url).send("orders", "two", connection=connection)

        assert sql("SELECT id FROM jobs") == []
        connection.commit()

    assert len(sql("SELECT id FROM jobs WHERE task = %s", twice.name)) == 4
    assert len(sql("SELECT id FROM pending")) == 6


@pytest.mark.parametrize("kind", AWAITED)
async def test_an_awaited_connection_is_enough_too(kind, dsn, closed_url, sql):
    app = oms.App(closed_url)
    async with AsyncExitStack() as stack:
        connection, transaction = await open_async(kind, dsn, stack)
        twice = app.task(double, unique=True).using(connection=connection)

        first = await twice.aenqueue(1)
        assert (await twice.aenqueue(1)).id == first.id
        await app.send("orders", "one", connection=connection)
        await transaction.commit()

    assert sql("SELECT id FROM jobs") == [(first.id,)]


@pytest.mark.parametrize("kind", BLOCKING)
def test_many_jobs_join_the_transaction_which_outlives_a_refusal(kind, dsn, closed_url, sql, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.write_buffer.MAX_JOBS", 10)
    app = oms.App(closed_url)
    with ExitStack() as stack:
        connection = open_sync(kind, dsn, stack)
        twice = app.task(double).using(connection=connection)

        oms.jobs.enqueue_many(map(twice.step, range(25)))
        connection.rollback()

        twice.using(job_id="job-17").enqueue(0)
        progress = oms.jobs.EnqueueProgress()
        with pytest.raises(oms.OMSDestinationException, match="job-17"):
            oms.jobs.enqueue_many((twice.using(job_id=f"job-{n}").step(n) for n in range(25)), progress=progress)

        assert (progress.stored, progress.uncertain, sql("SELECT id FROM jobs")) == (17, [], [])
        connection.commit()

    assert {job_id for (job_id,) in sql("SELECT id FROM jobs")} == {f"job-{n}" for n in range(18)}


@pytest.mark.parametrize("kind", AWAITED)
async def test_many_jobs_join_an_awaited_transaction(kind, dsn, closed_url, sql):
    app = oms.App(closed_url)
    async with AsyncExitStack() as stack:
        connection, transaction = await open_async(kind, dsn, stack)
        await oms.jobs.aenqueue_many(map(app.task(double).using(connection=connection).step, range(25)))

        assert sql("SELECT id FROM jobs") == []
        await transaction.commit()

    assert len(sql("SELECT id FROM jobs")) == 25


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_unique_job_waits_for_the_transaction_that_has_its_key(ending, dsn, closed_url, connection, sql):
    twice = oms.App(closed_url).task(double, unique=True)
    first = twice.using(connection=connection).enqueue(1)

    with ThreadPoolExecutor() as threads, psycopg.connect(dsn) as other:
        second = threads.submit(twice.using(connection=other).enqueue, 1)
        until(lambda: sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
        getattr(connection, ending)()
        winner = second.result(PATIENCE).id

    assert (winner == first.id) == (ending == "commit")
    assert sql("SELECT id FROM jobs") == [(winner,)]


def test_interceptors_change_jobs_and_hear_of_duplicates(closed_url, connection, sql, request):
    heard = []

    class Hearing(oms.ProducerInterceptor):
        def pre_send(self, message, context):
            message.properties["tenant"] = "acme"

        def post_send(self, message, context):
            heard.append(threading.get_ident())

        def on_error(self, message, context, error):
            heard.append(error.code)

    interceptor.for_producers.append(lambda _: Hearing())
    request.addfinalizer(interceptor.for_producers.pop)

    twice = oms.App(closed_url).task(double, unique=True).using(connection=connection)
    twice.enqueue(1)
    twice.enqueue(1)
    connection.commit()

    assert heard == [threading.get_ident(), 1406]
    assert sql("SELECT fields->>'tenant' FROM pending") == [("acme",)]


def test_the_commit_creates_a_queue_as_declared(closed_url, direct_url, dsn, connection):
    app = oms.App(closed_url)
    app.queue("orders", partitions=7, retention="keep")

    app.send_sync("orders", "slow", key="slow", connection=connection)
    with psycopg.connect(dsn) as other:  # It does not wait for the first.
        app.send_sync("orders", "quick", key="quick", connection=other)
    connection.commit()

    with oms.blocking.connect(direct_url) as mq:
        manager = mq.resource_manager()
        assert manager.describe_queue("orders").config["retention"] == "keep"
        found = {each.key: each.partition for each in manager.browse("orders")}
    assert found == {key: partition_of_key(key, 7) for key in ("slow", "quick")}


def test_a_refusal_leaves_the_transaction_usable(closed_url, connection):
    app = oms.App(closed_url)
    app.queue("prices", compact=True)

    with refused("needs a key"):
        app.send_sync("prices", 1, connection=connection)
    with refused("does not exist"):
        app.send_sync("orders", 1, partition=3, connection=connection)
    with refused("no namespace"):
        app.send_sync("missing://orders", 1, connection=connection)
    with refused("no queue"):
        oms.App(f"{closed_url}&auto_create=false").task(double).using(connection=connection).enqueue(1)
    connection.execute("SELECT 1")


@pytest.mark.parametrize("isolation", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("is_outdated", [False, True])
def test_the_first_enqueue_sets_the_schema_up(isolation, is_outdated, server, schema, direct_url, connection, sql):
    if is_outdated:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(migrations, "VERSION", 1)
            server.execute(migrations.script(schema), role="oms")

    connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}; SELECT 1")
    app = oms.App(f"{direct_url}&application_name={schema}")
    handle = app.task(double, unique=True).using(connection=connection).enqueue(1)
    connection.commit()

    assert sql("SELECT id FROM jobs") == [(handle.id,)]
    until(lambda: not sql("SELECT 1 FROM pg_stat_activity WHERE application_name = %s", schema))


def test_a_dropped_schema_fails_one_transaction(schema, direct_url, connection, sql):
    twice = oms.App(direct_url).task(double).using(connection=connection)
    twice.enqueue(1)
    connection.commit()
    sql(f"DROP SCHEMA {schema} CASCADE")

    with pytest.raises(psycopg.errors.InvalidSchemaName):
        twice.enqueue(2)
    connection.rollback()
    twice.enqueue(3)


@pytest.mark.parametrize("kind", ["psycopg", "Connection"])
def test_a_full_pool_holds_up_no_enqueue_even_without_a_schema(kind, pooled_url, schema, sql, request):
    sql(f"DROP SCHEMA {schema} CASCADE; GRANT CREATE ON DATABASE local TO guest")
    request.addfinalizer(lambda: sql("REVOKE CREATE ON DATABASE local FROM guest"))
    twice = oms.App(pooled_url).task(double, unique=True)
    all_have_begun = threading.Barrier(POOL_SIZE)

    def view(number):
        with ExitStack() as stack:
            connection = open_sync(kind, pooled_url.removeprefix("oms:").partition("?")[0], stack)
            getattr(connection, "exec_driver_sql", connection.execute)("SELECT 1")
            all_have_begun.wait(PATIENCE)

            twice.using(connection=connection).enqueue(number)
            if number % 2:
                connection.commit()

    with ThreadPoolExecutor(POOL_SIZE) as threads:
        list(threads.map(view, range(POOL_SIZE)))
    assert len(sql("SELECT id FROM jobs")) == POOL_SIZE // 2


def test_a_poolers_alias_is_judged_by_where_it_leads(pooled_url, direct_url, server, sql):
    config = server.folder / "pgbouncer.ini"
    place = f"host=127.0.0.1 port={server.database_port}"
    aliases = f"[databases]\nshop = {place} dbname=local\nother = {place} dbname=postgres"
    config.write_text(config.read_text().replace("[databases]", aliases))
    server.processes[1].send_signal(signal.SIGHUP)

    def connect(alias):
        with suppress(psycopg.OperationalError):  # PgBouncer has not read its file yet.
            return psycopg.connect(f"postgresql://guest@127.0.0.1:{server.port}/{alias}")

    for url in (direct_url, pooled_url.replace("/local", "/shop")):
        twice = oms.App(url).task(double)
        with until(lambda: connect("shop")) as right, connect("other") as wrong:
            twice.using(connection=right).enqueue(1)
            with refused("a database other than"):
                twice.using(connection=wrong).enqueue(2)
            wrong.execute("SELECT 1")

    assert len(sql("SELECT id FROM jobs")) == 2
