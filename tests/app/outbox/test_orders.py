"""Tasks through both outboxes."""

import asyncio
from contextlib import contextmanager
from datetime import date
from functools import partial

import pytest
from sqlalchemy import MetaData, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import openmessaging as oms
from openmessaging.app.outbox import OutboxRow, orders
from openmessaging.app.outbox.sqlalchemy import SqlOutbox
from openmessaging.jobs import group
from openmessaging.testing import TestApp
from tests import released
from tests.app.outbox.test_relay import Rows
from tests.waiting import until_async


@pytest.fixture
def app():
    return oms.App("memory://never-opened")


@pytest.fixture
def echo(app):
    @app.task(name="echo")
    async def echo(value):
        return value

    return echo


@pytest.fixture
def sql(tmp_path):
    engine, metadata = create_engine(f"sqlite:///{tmp_path}/shop.db"), MetaData()
    outbox = SqlOutbox(engine, metadata)
    metadata.create_all(engine)

    @contextmanager
    def begin():
        with engine.begin() as connection:
            yield partial(outbox.enqueue, connection)

    yield outbox, begin
    engine.dispose()


@pytest.fixture
def django(django_project):
    from django.db import transaction

    from openmessaging.app.outbox.django.rows import DjangoOutbox, enqueue

    @contextmanager
    def begin():
        with transaction.atomic("other"):
            yield partial(enqueue, using="other")

    return DjangoOutbox("other"), begin


def add(rows, step):
    body, properties, handle = orders.written(step)
    rows.rows.append(OutboxRow(str(len(rows.rows)), orders.ORDERS, body, None, properties))
    return handle


@pytest.mark.parametrize("kind", ["sql", "django"])
def test_jobs_have_the_ids_that_their_transaction_knew(kind, app, echo, request):
    outbox, begin = request.getfixturevalue(kind)
    with pytest.raises(ZeroDivisionError), begin() as enqueue:
        dropped = enqueue(echo.step(0))
        raise ZeroDivisionError
    with begin() as enqueue:
        urgent = enqueue(echo.using(priority=9, job_id="own", on_commit=True).step(date(2026, 1, 31)))
        later = enqueue(echo.using(delay=86_400).step("1.10"))
        joined = enqueue(group(map(echo.step, [1, 2])).then(echo))
    app.relay(outbox, interval=3600)

    async def relay():
        async with TestApp(app) as test:
            while await outbox.pending(1):
                await test.settle()
            await test.settle()
            assert (urgent.id, await urgent.aresult(0), await joined.aresult(0)) == ("own", date(2026, 1, 31), [1, 2])
            assert [
                each.properties["task.id"] for each in test.messages("tasks") if each.get_header("priority") == 9
            ] == ["own"]
            assert [(await each.ajob()).state for each in (dropped, later)] == ["unknown", "waiting"]

    asyncio.run(relay())


async def test_delay_and_ttl_count_from_the_write_and_nothing_is_sent_twice(app, echo):
    relay = app.relay(rows := Rows(0, failures=1), interval=3600)
    async with TestApp(app) as test:
        await test.settle()
        later = add(rows, group([echo.using(delay=100).step(1)]))
        stale = add(rows, echo.using(ttl=30).step(2))
        await test.advance(60)
        await until_async(lambda: relay.wake() or rows.rows, lambda left: not left)
        await test.advance(30)
        assert [(await each.ajob()).state for each in (later, stale)] == ["waiting", "failed"]
        await test.advance(11)
        assert (await later.aresult(0), len(test.calls(echo)), rows.rows) == ([1], 1, [])


async def test_a_row_with_a_job_id_in_use_is_dropped(app, echo, caplog):
    app.relay(rows := Rows(0))
    handles = [add(rows, echo.using(job_id=name).step(at)) for at, name in enumerate("aab")]
    async with TestApp(app) as test:
        await until_async(lambda: rows.rows, lambda left: not left)
        await test.settle()
        assert [await each.aresult(0) for each in handles] == [0, 0, 2]
        assert len(test.calls(echo)) == 2
    assert "the row 1 is deleted from the outbox as a duplicate: there is a job a" in caplog.text


async def test_a_relay_need_not_know_the_task_but_has_to_have_tasks(echo, caplog):
    older = oms.App("memory://never-opened")
    older.relay(rows := Rows(0), interval=10)
    handle = add(rows, echo.using(delay=3600).step(1))
    async with TestApp(older) as test:
        await test.advance(11)
        assert "app has no tasks" in caplog.text
        older.task(lambda: None, name="another")
        await test.advance(70)
        await until_async(lambda: rows.rows, lambda left: not left)
        assert await older.cancel_job(handle.id)


def test_what_an_outbox_cannot_take(echo):
    with pytest.raises(TypeError, match=r"task\.step"):
        orders.written(echo)
    with pytest.raises(oms.OMSRuntimeException, match="unique"):
        orders.written(echo.using(unique=True).step(1))


async def test_an_async_session_and_damaged_properties(sql, echo, tmp_path):
    outbox, engine = sql[0], create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    async with AsyncSession(engine) as session, session.begin():
        with pytest.raises(TypeError, match="run_sync"):
            outbox.enqueue(session, echo.step(1))
        await session.execute(outbox.message("orders", 1).values(properties="{"))
        handle = await session.run_sync(outbox.enqueue, echo.step(1))
    await engine.dispose()
    assert [row.properties for row in await outbox.pending(9)] == ["{", {"task.name": "echo", "task.id": handle.id}]


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.system(name)) for name in ("redis", "postgresql")])
def server(request):
    return request.getfixturevalue(f"{request.param}_server")


async def test_on_other_systems_past_a_bad_row_and_after_checkpoints_are_trimmed(server, caplog):
    async with oms.connect(server.url) as access_point:
        await access_point.resource_manager().create_namespace("outbox-orders")
    app = oms.App(server.url, namespace="outbox-orders", emulate=["all"])
    echo = app.task(lambda value: value, name="echo", run_in="thread")
    app.relay(rows := Rows(120), interval=0.01, batch=1)
    rows.rows.append(OutboxRow("bad", "a/b", b"", None, {}))
    assert not [each for each in await app.check() if each.fatal]
    async with app:
        await until_async(lambda: len(rows.rows), lambda left: left == 1)
        rows.failures = 1
        # With an id of its own, a second send would be logged as a duplicate.
        handle = add(rows, group([echo.using(delay=0.1).step(1), echo.using(job_id="own").step(2)]).then(echo))
        await until_async(lambda: len(rows.rows), lambda left: left == 1)
        assert await handle.aresult() == [1, 2]
    assert "duplicate" not in caplog.text


OLD_RELAY = """
import asyncio, logging, openmessaging as oms, sqlalchemy as sql
from openmessaging.app.outbox.sqlalchemy import SqlOutbox

async def main():
    app, logged = oms.App("memory://old"), asyncio.Queue()
    logging.getLogger("openmessaging.app").addFilter(logged.put_nowait)
    app.relay(SqlOutbox(sql.create_engine("sqlite:///shop.db"), sql.MetaData()))
    async with app:
        print((await logged.get()).getMessage())

asyncio.run(main())
"""


@pytest.mark.slow
async def test_a_relay_of_the_third_release_leaves_the_row_and_says_why(sql, echo, tmp_path):
    outbox, begin = sql
    with begin() as enqueue:
        enqueue(echo.step(1))
    assert orders.ORDERS in released.run(released.released(released.THIRD), "-c", OLD_RELAY, directory=tmp_path)
    assert len(await outbox.pending(9)) == 1


async def test_a_row_keeps_the_properties_of_its_hooks(app, echo):
    request_ids = iter(["at the write", "at the relay"])
    app.before_enqueue(lambda job: {"request_id": next(request_ids)})
    app.relay(rows := Rows(0), interval=3600)
    add(rows, echo.step(1))
    async with TestApp(app) as test:
        [call] = await until_async(lambda: test.calls(echo))
    assert call.message.properties["request_id"] == "at the write"
