"""What a worker says when it starts."""

import logging

import pytest

import openmessaging as oms
from openmessaging.app.declare.selection import select
from openmessaging.app.run.announcement import log_started
from openmessaging.jobs import Debounce, Limit
from tests.app.run.test_stuck import shop as shop
from tests.servers import memory
from tests.waiting import PATIENCE


@pytest.fixture(autouse=True)
def _info(caplog):
    caplog.set_level(logging.INFO)


async def test_it_names_its_directory_and_says_when_the_store_is_new(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    for _ in range(2):
        await oms.App("./store").run(once=True)

    path = tmp_path.resolve() / "store"
    assert caplog.text.count(f"runs on {path}:") == 2
    assert caplog.text.count(f"created a new, empty store in {path}") == 1
    assert [each.levelname for each in caplog.records if "nothing to run" in each.message] == ["WARNING"] * 2


@pytest.mark.parametrize(
    "url",
    ["postgresql://ann:hunter2@db/shop", "postgresql://db/shop?password=hunter2", "oms:nats://ann:hunter2@db/shop"],
)
def test_the_address_has_no_password(url, caplog):
    app = oms.App(url)
    log_started(app, select(app))

    assert "db/shop" in caplog.text
    assert "hunter2" not in caplog.text


async def test_it_lists_what_this_process_runs(caplog):
    app = oms.App(memory(), concurrency=3)

    @app.task(name="welcome", queue="mail")
    async def welcome(customer): ...

    @app.task(name="index", queue="mail", debounce=Debounce(5, key="product"))
    async def index(product): ...

    @app.task(name="sync", queue="mail", limit=Limit(key="customer", concurrency=2, rate="100/h"))
    async def sync(customer): ...

    @app.task(name="render", queue="video")
    async def render(): ...

    @app.listener("orders", group="kitchen", concurrency=2)
    async def cook(order: int): ...

    app.schedule("yearly", welcome.step(1), cron="0 3 1 1 *")
    await app.run(once=True, exclude="video")

    assert [each.message for each in caplog.records if each.name == "openmessaging.app"][:6] == [
        "task index: queue mail; debounce 5 s by product",
        "task sync: queue mail; limit 2 at once and 100/h by customer",
        "task welcome: queue mail",
        "schedule yearly: cron 0 3 1 1 *; task welcome",
        "listener cook: queue orders; group kitchen; concurrency 2",
        "concurrency: 3 job(s) at once from queue mail",
    ]
    assert "nothing to run" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "lines"), [(["--quiet"], 0), ([], 1), (["--verbose"], 2)])
def test_flags_choose_how_much_is_said_of_a_job(shop, flags, lines):
    process = shop.run("@app.task\nasync def work(): ...\nwork.enqueue()", "--once", *flags)

    assert process.wait(PATIENCE) == 0
    assert shop.log().count(" of jobs.work ") == lines
