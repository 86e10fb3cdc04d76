"""Declarations that come after an app has connected or started."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.testing import TestApp
from tests import released
from tests.waiting import until_async


@pytest.fixture
def app():
    return oms.App("memory://late")


async def work() -> None: ...


@pytest.mark.parametrize(
    "declare",
    [
        lambda app: app.listener("orders")(work),
        lambda app: app.cron(every=1)(work),
        lambda app: app.service("prices")(work),
        lambda app: app.route("orders", "copies")(work),
        lambda app: app.window("clicks", sends_to="totals", size=10, sql="select 1"),
        lambda app: app.relay(None),
    ],
)
async def test_what_only_a_start_would_run_is_logged(app, declare, caplog):
    async with app:
        declare(app)
    assert "after the app has started" in caplog.text


async def test_a_task_and_its_schedule_work(app):
    app.task(work)
    async with TestApp(app) as test:
        late = app.task(name="late")(lambda: None)
        app.schedule("minutely", late.step(), every=60)
        await until_async(app.alist_schedules)

        await test.advance(130)
        assert len(test.calls(late)) == 2
        assert await app.aremove_schedule("minutely")


async def test_a_queue_is_created(app):
    async with app.sending():
        await asyncio.to_thread(app.queue, "orders", 3)
        assert (await app.access_point.resource_manager().describe_queue("orders")).partitions == 3


async def test_what_works_only_in_part_is_logged(app, caplog):
    async with app:
        app.task(work)
        app.middleware(lambda handle: handle)
        app.schedule("wrong", "ticks", b"", cron="never")

    assert "this worker will not run" in caplog.text
    assert "middleware that is added after the start" in caplog.text
    assert "cron: 'never'" in caplog.text


VIEWS = """
from contextlib import asynccontextmanager

import httpx
import openmessaging as oms
from fastapi import FastAPI
from fastapi.testclient import TestClient

def schedule(name):
    oms.App("memory://views").schedule(name, "ticks", b"", every=60)

@asynccontextmanager
async def lifespan(api):
    schedule("lifespan")
    yield

api = FastAPI(lifespan=lifespan)
api.get("/thread")(lambda: schedule("thread"))

@api.get("/loop")
async def view():
    schedule("loop")

def wsgi(environ, start_response):
    schedule("wsgi")
    start_response("200 OK", [])
    return []

schedule("script")
with TestClient(api) as client:
    client.get("/thread")
    client.get("/loop")
httpx.Client(transport=httpx.WSGITransport(wsgi)).get("http://localhost/")
print(*(each.name for each in oms.App("memory://views").list_schedules()))
"""


def test_a_view_stores_its_schedule_even_before_the_first_send():
    assert released.run(released.ROOT, "-c", VIEWS).split() == ["loop", "thread", "wsgi"]
