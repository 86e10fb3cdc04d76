"""A long job under `oms run`, through kills, deploys, time limits and outages."""

import runpy
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from openmessaging.testing.servers import OmsServer
from tests.app.run.pool.test_programs import both_kinds, logged, running
from tests.platforms import TERMINATE, send_signal
from tests.tasks.test_checkpoints import url as url
from tests.tasks.test_systems import queue as queue
from tests.waiting import PATIENCE, until

pytestmark = pytest.mark.slow
RUN = ("-m", "openmessaging.cli", "run", "shop:app")
SHOP = """
import itertools, os, time
import openmessaging as oms
from openmessaging.app.run.pool import pool
from openmessaging.jobs import current_job

if __name__ == "shop":
    pool.FORKS = {forks}
app = oms.App({url!r}, grace=3600, tasks=dict(queue={queue!r}, retry=oms.Backoff(0.01)))

def note(name, word):
    with open(name, "a") as file:
        print(word, file=file)

@app.task(name="export")
def export(heeds=True):
    job = current_job()
    note("runs", job.attempt)
    for page in itertools.count(job.load_checkpoint(0)):
        if os.path.exists("enough"):
            return page
        note("pages", page)
        job.save_checkpoint(page + 1)
        if heeds and job.stopping:
            job.suspend()
        time.sleep(0.02)

@app.task(name="hog", run_in="thread")
def hog():
    import ctypes
    note("runs", 1)
    while True:
        ctypes.PyDLL(None).sleep(3600)
"""


@pytest.fixture
def write(tmp_path, monkeypatch, queue):
    monkeypatch.chdir(tmp_path)
    for name in ("pages", "runs"):
        Path(name).touch()

    def write(url, forks=sys.platform == "linux"):
        Path("shop.py").write_text(SHOP.format(url=url, queue=queue, forks=forks))
        return SimpleNamespace(**runpy.run_path("shop.py"))

    return write


def noted(name):
    return [int(word) for word in Path(name).read_text().split()]


def wait_for_more_pages():
    before = len(noted("pages"))
    until(lambda: len(noted("pages")) > before + 3)


async def enqueue(shop, task, **arguments):
    async with shop.app.sending():
        return await task.aenqueue(**arguments)


async def finish(shop, handle):
    """Let the job end. Returns its attempt, and how many pages it has repeated."""
    wait_for_more_pages()
    shop.note("enough", "")
    async with shop.app.sending():
        job = await handle.ajob(PATIENCE)

    assert set(noted("pages")) == set(range(job.result))
    return job.attempt, len(noted("pages")) - job.result


@both_kinds
async def test_a_deploy_and_time_limits_repeat_nothing_and_cost_no_attempt(write, url, forks):
    shop = write(url, forks)
    handle = await enqueue(shop, shop.export.using(max_processing=8))
    with running(*RUN) as worker:
        wait_for_more_pages()
        send_signal(worker.pid, TERMINATE)
        assert worker.wait(PATIENCE) == 0

    with running(*RUN):
        until(lambda: len(noted("runs")) >= 3)
        assert await finish(shop, handle) == (1, 0)


async def test_a_killed_worker_repeats_at_most_the_page_that_was_not_saved(write, url):
    shop = write(url)
    handle = await enqueue(shop, shop.export)
    with running(*RUN) as worker:
        wait_for_more_pages()
        worker.kill()

    with running(*RUN):
        assert await finish(shop, handle) in [(2, 0), (2, 1)]


async def test_a_save_waits_through_a_crash_of_the_server(write, tmp_path):
    with OmsServer(tmp_path / "server") as server:
        shop = write(server.url)
        handle = await enqueue(shop, shop.export)
        with running(*RUN):
            wait_for_more_pages()
            server.kill()
            until(lambda: "cannot be sent, trying again" in logged())
            server.start()
            assert await finish(shop, handle) == (1, 0)


async def test_the_option_grace_replaces_that_of_the_app(write):
    shop = write("./store")
    handle = await enqueue(shop, shop.export, heeds=False)
    with running(*RUN, "--grace=200ms") as worker:
        wait_for_more_pages()
        send_signal(worker.pid, TERMINATE)
        assert worker.wait(PATIENCE) == 0

    with running(*RUN):
        assert await finish(shop, handle) in [(1, 0), (1, 1)]


@pytest.mark.skipif(sys.platform != "linux", reason="it holds the GIL in a call of libc")
async def test_the_supervisor_kills_a_frozen_worker_after_that_grace(write):
    shop = write("./store")
    await enqueue(shop, shop.hog)
    with running(*RUN, "--grace=0") as worker:
        until(lambda: noted("runs"))
        send_signal(worker.pid, TERMINATE)
        worker.wait(PATIENCE)
    assert "is killed after its grace period" in logged()
