"""Sends and jobs that join the application's own transaction, with each database library."""

import asyncio
import sqlite3
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, ExitStack, closing

import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy
from opentelemetry.sdk.trace import TracerProvider
from psycopg2.extras import RealDictCursor
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import openmessaging as oms
from openmessaging.app.outbox.orders import written
from openmessaging.drivers.postgresql import migrations
from openmessaging.testing import SyncTestApp, TestApp
from openmessaging.tracing import ProducerTracing
from tests.waiting import PATIENCE

BLOCKING = [
    "psycopg",
    "psycopg-raw",
    "psycopg-dict",
    "psycopg2",
    "psycopg2-dict",
    "Connection",
    "Session",
    "scoped_session",
]
AWAITED = ["psycopg", "asyncpg", "asyncpg-pool", "AsyncConnection", "AsyncSession", "scoped"]
AWKWARD = "100% 's \\ :send $1 %s é\0"


def refused(text):
    return pytest.raises(oms.OMSRuntimeException, match=text)


def engine_of(dsn, library, create=sqlalchemy.create_engine):
    return create(dsn.replace(":", f"+{library}:", 1), poolclass=sqlalchemy.NullPool)


def open_sync(kind, dsn, stack):
    make = {
        "psycopg": lambda: psycopg.connect(dsn),
        "psycopg-raw": lambda: psycopg.connect(dsn, cursor_factory=psycopg.RawCursor),
        "psycopg-dict": lambda: psycopg.connect(dsn, row_factory=psycopg.rows.dict_row),
        "psycopg2-dict": lambda: psycopg2.connect(dsn, cursor_factory=RealDictCursor),
        "psycopg2": lambda: psycopg2.connect(dsn),
        "Connection": lambda: engine_of(dsn, "psycopg2").connect(),
        "Session": lambda: Session(engine_of(dsn, "psycopg")),
        "scoped_session": lambda: scoped_session(sessionmaker(engine_of(dsn, "psycopg2"))),
    }
    return stack.enter_context(closing(make[kind]()))


async def open_async(kind, dsn, stack):
    """A connection, and what commits or rolls back its transaction."""
    if kind == "asyncpg-pool":
        pool = await stack.enter_async_context(asyncpg.create_pool(dsn, min_size=1))
        connection = await stack.enter_async_context(pool.acquire())
    else:
        engine = engine_of(dsn, "psycopg" if kind == "AsyncConnection" else "asyncpg", create_async_engine)
        match kind:
            case "psycopg":
                connection = await psycopg.AsyncConnection.connect(dsn)
            case "asyncpg":
                connection = await asyncpg.connect(dsn)
            case "AsyncConnection":
                connection = await engine.connect()
            case "AsyncSession":
                connection = AsyncSession(engine)
            case _:
                connection = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
        stack.push_async_callback(connection.close)
    if not kind.startswith("asyncpg"):
        return connection, connection
    await (transaction := connection.transaction()).start()
    return connection, transaction


@pytest.fixture
def mq(url):
    with oms.blocking.connect(url) as mq:
        yield mq


@pytest.fixture
def connection(dsn):
    with closing(psycopg.connect(dsn)) as connection:
        yield connection


@pytest.fixture
def app(url):
    return oms.App(url)


def arrived(mq):
    """The new messages of `orders`, up to a mark that is sent now."""
    mq.send("orders", "mark")
    found = []
    with mq.create_pull_consumer("orders", group="test") as consumer:
        while True:
            (message := consumer.receive(timeout=PATIENCE)).ack()
            if message.body == b"mark":
                return found
            found.append(message)


def texts(mq):
    return [each.body.decode() for each in arrived(mq)]


async def double(number: int) -> int:
    return 2 * number


async def total(numbers: list[int]) -> int:
    return sum(numbers)


@pytest.mark.parametrize("kind", BLOCKING)
async def test_a_blocking_send_takes_effect_with_the_commit(kind, dsn, mq, app):
    def view(send):
        with ExitStack() as stack:
            connection = open_sync(kind, dsn, stack)
            send("orders", "rolled back", connection=connection)
            connection.rollback()
            result = send("orders", AWKWARD, key=AWKWARD, properties={"a": AWKWARD}, connection=connection)
            assert texts(mq) == []
            connection.commit()
            [message] = arrived(mq)
            assert message.body.decode() == message.key == message.properties["a"] == AWKWARD
            assert (result.message_id, result.offset) == (message.message_id, -1)
            with refused("a database other than"):
                send("orders", "lost", connection=open_sync(kind, dsn.replace("/local", "/postgres"), stack))

    async with app.sending():
        for send in (mq.send, app.send_sync):
            await asyncio.to_thread(view, send)
        with ExitStack() as stack, refused("is for sync code"):
            await app.send("orders", "lost", connection=open_sync(kind, dsn, stack))


@pytest.mark.parametrize("kind", AWAITED)
async def test_an_awaited_send_takes_effect_with_the_commit(kind, dsn, mq, app):
    async def view(send):
        async with AsyncExitStack() as stack:
            connection, transaction = await open_async(kind, dsn, stack)
            await send("orders", "rolled back", connection=connection)
            await transaction.rollback()
            connection, transaction = await open_async(kind, dsn, stack)
            await send("orders", AWKWARD, connection=connection)
            assert texts(mq) == []
            await transaction.commit()
            assert texts(mq) == [AWKWARD]
            with refused("is for asyncio"):
                mq.send("orders", "lost", connection=connection)
            connection, transaction = await open_async(kind, dsn.replace("/local", "/postgres"), stack)
            with refused("a database other than"):
                await send("orders", "lost", connection=connection)
            await transaction.rollback()

    async with app.sending():
        await view(app.access_point.send)
        await asyncio.to_thread(asyncio.run, view(app.send))


def test_savepoints_lists_and_autocommit(mq, connection):
    connection.autocommit = True
    with mq.create_producer() as producer:
        producer.send("orders", "at once", connection=connection)
        producer.send(producer.create_message("orders", "without"), connection=None)
        assert texts(mq) == ["at once", "without"]
        with connection.transaction():
            assert len(producer.send([producer.create_message("orders", n) for n in "12"], connection=connection)) == 2
            with connection.transaction(force_rollback=True):
                producer.send("orders", "undone", connection=connection)
            assert producer.send([], connection=connection) == []
            with connection.transaction(), connection.pipeline():
                producer.send("orders", "3", connection=connection)
    assert texts(mq) == ["1", "2", "3"]


def test_serializable_senders_do_not_conflict_and_may_send_a_message_again(mq, dsn):
    with mq.create_producer() as producer, psycopg.connect(dsn) as early, psycopg.connect(dsn) as late:
        for each in (early, late):
            each.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
            each.execute("SELECT 1")  # its snapshot is older than the queue
        message = producer.create_message("orders", "early", key="k")
        producer.send(message, connection=early)
        early.rollback()
        producer.send("orders", "late", connection=late)
        producer.send(message, connection=early)
        early.commit()
        assert texts(mq) == ["early"]
    assert texts(mq) == ["late"]


def test_what_is_no_connection_to_the_queues_is_refused(mq, server, schema, dsn, connection):
    with closing(sqlite3.connect(":memory:")) as lite:
        for wrong in (engine_of(dsn, "psycopg"), sessionmaker(), connection.cursor(), lite, dsn, False):
            with refused("expected a database connection"):
                mq.send("orders", "lost", connection=wrong)
    with sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).connect() as lite, refused("to sqlite"):
        mq.send("orders", "lost", connection=lite)
    server.execute(migrations.script(schema, roles=["oms"]), database="postgres")
    with closing(psycopg.connect(dsn.replace("/local", "/postgres"))) as with_queues, refused("a database other than"):
        mq.send("orders", "lost", connection=with_queues)
    assert texts(mq) == []


async def test_a_call_that_cannot_join_is_refused(mq, app, dsn, connection):
    def forgets_await(connection):
        app.send("orders", "lost", connection=connection)

    async with app.sending(), asyncpg.create_pool(dsn, min_size=1) as pool, pool.acquire() as lent:
        with refused("but got Pool"):
            await app.send("orders", "lost", connection=pool)
        with refused("is not awaited"):
            forgets_await(lent)
        with refused("send_sync"):
            await asyncio.to_thread(app.publisher("orders", str).send, "lost", connection=connection)
        with pytest.raises((TypeError, oms.OMSRuntimeException), match="connection"):
            await app.send_once("orders", "lost", once_key="k", connection=lent)
    with mq.create_producer(name="till") as named, refused("named producer"):
        named.send("orders", "lost", connection=connection)
    for other in ("memory://joined", "memory://joined?emulate=all"):
        with oms.blocking.connect(other) as memory, pytest.raises(oms.OMSUnsupportException, match="outbox"):
            memory.send("orders", "lost", connection=connection)
    assert texts(mq) == []


async def test_interceptors_run_in_the_apps_loop_and_hear_how_the_statement_ends(mq, app, connection):
    heard, provider, orders = [], TracerProvider(), app.publisher("orders", dict[str, int])

    class Hearing(oms.ProducerInterceptor):
        def post_send(self, message, context):
            heard.append((threading.get_ident(), message.message_id))

        def on_error(self, message, context, error):
            heard.append((threading.get_ident(), type(error)))

    async with app.sending():
        app.producer.add_interceptor(Hearing())
        app.producer.add_interceptor(ProducerTracing(provider))
        with provider.get_tracer("test").start_as_current_span("view") as span:
            await asyncio.to_thread(orders.send_sync, {"id": 7}, connection=connection)
        connection.commit()
        connection.read_only = True
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction) as raised:
            await asyncio.to_thread(orders.send_sync, {"id": 8}, connection=connection)
    [message] = arrived(mq)
    assert (message.body, int(message.get_header("traceId"), 16)) == (b'{"id":7}', span.get_span_context().trace_id)
    assert heard == [(threading.get_ident(), message.message_id), (threading.get_ident(), raised.type)]


def test_emulations_apply(url, connection):
    with oms.blocking.connect(f"{url}&emulate=all") as mq:
        mq.resource_manager().create_queue("orders", expired_queue="expired")
        mq.send("orders", "too late", ttl=0, connection=connection)
        mq.send("orders", "in time", ttl=3600, connection=connection)
        connection.commit()
        assert texts(mq) == ["in time"]
        with mq.create_pull_consumer("expired", group="test") as consumer:
            assert consumer.receive(timeout=PATIENCE).body == b"too late"


@pytest.mark.parametrize("options", ["", "&emulate=all"])
async def test_jobs_and_their_notes_exist_from_the_commit(url, dsn, sql, options):
    app = oms.App(url + options)
    twice, add = app.task(double, on_commit=True), app.task(total)

    async def enqueue():
        joined = twice.using(connection=connection)
        steps = oms.jobs.group([twice.step(1), joined.using(priority=9).step(2)]).then(add)
        steps = steps.then(joined.using(delay=0.01))
        return [await joined.aenqueue(4), await steps.aenqueue(), await joined.using(delay=3600).aenqueue(5)]

    async def states(handles):
        return {(await each.ajob()).state for each in handles}

    async with app.sending(), await psycopg.AsyncConnection.connect(dsn) as connection:
        undone = await enqueue()
        await connection.rollback()
        single, steps, delayed = handles = await enqueue()
        assert await states(handles) == {"unknown"}
        assert options or sql("SELECT 1 FROM messages UNION SELECT 1 FROM pending") == []
        await connection.commit()
        assert await states(handles) == {"waiting"}
    async with app:
        assert (await single.aresult(PATIENCE), await steps.aresult(PATIENCE)) == (8, 12)
        assert await delayed.acancel()
        assert await states(undone) == {"unknown"}


def test_options_that_cannot_hold_in_a_transaction_are_refused():
    app = oms.App("memory://unused")
    task = app.task(double).using(connection=Session())
    for option in ("unique", "job_id"):
        with refused("Use a postgresql:// URL"):
            task.using(**{option: "a"}).enqueue(1)
    with refused("two database connections"):
        task.step(1).then(task.using(connection=Session())).enqueue()
    with refused("cannot apply connection"):
        app.schedule("often", task.step(1), every=1)
    with refused("needs no outbox"):
        written(task.step(1))
    with pytest.raises(TypeError, match=r"task\.using"):
        app.task(total, connection=Session())


@pytest.mark.parametrize("chaos", [None, 1])
def test_the_sync_test_kit_stores_at_once_and_says_so(app, chaos, caplog):
    twice = app.task(double)
    first = app.task(lambda: twice.using(connection=Session()).enqueue(4).id, name="first")
    with SyncTestApp(app, chaos=chaos):
        assert twice.handle(first.using(connection=Session()).enqueue().result()).result() == 8
        with refused("is for asyncio"):
            app.send_sync("orders", 1, connection=AsyncSession())
    assert "whether or not you commit" in caplog.text


async def test_the_test_kit_records_the_send(app):
    twice = app.task(double)
    async with TestApp(app) as test:
        await app.send("orders", 1, connection=AsyncSession())
        await twice.using(connection=AsyncSession(), delay=60).aenqueue(2)
        assert (test.sent("orders"), test.enqueued(twice)) == ([1], [((2,), {})])


DJANGO = """
import os, sys
import django, openmessaging as oms
from django.conf import settings
from django.db import connection, connections, transaction

url, port = sys.argv[1:]
database = dict(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT=port, USER="oms", NAME="local")
backend = dict(BACKEND="openmessaging.django.backend.Backend", OPTIONS={"url": url, "tasks": {"connection": "default"}})
settings.configure(DATABASES={"default": database}, TASKS={"default": backend})
django.setup()
app = oms.App(url)

def welcome(): ...

if django.VERSION >= (6,):
    from django.tasks import task
    welcome = task(welcome)
    app = welcome.get_backend().app
else:
    welcome = app.task(welcome).using(connection=connection)

def view(name):
    with transaction.atomic():
        app.send_sync("orders", name, connection=connection)
        jobs = [welcome.enqueue()]
        with transaction.atomic():
            app.send_sync("orders", "undone", connection=connections["default"])
            jobs.append(welcome.enqueue())
            transaction.set_rollback(True)
        assert app.job_sync(jobs[0].id).state == "unknown"
    assert [app.job_sync(each.id).state for each in jobs] == ["waiting", "unknown"]
    connection.close()

view("before")
if not os.fork():
    view("child")
    sys.exit()
assert os.wait()[1] == 0
view("after")
"""


def test_django_also_in_a_forked_web_worker(mq, url, server):
    from django.db.backends.postgresql.features import DatabaseFeatures

    if (int(server.execute("SHOW server_version_num")) // 10_000,) < DatabaseFeatures.minimum_database_version:
        pytest.skip("Django does not run on this PostgreSQL")
    subprocess.run([sys.executable, "-c", DJANGO, url, str(server.database_port)], check=True)
    assert texts(mq) == ["before", "child", "after"]
