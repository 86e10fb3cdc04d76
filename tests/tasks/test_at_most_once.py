"""Jobs that a shutdown or a crash cuts short: how they can tell, and how they can ask never to be repeated."""

import asyncio
import os
import subprocess
import sys
import time

import pytest

import openmessaging as oms
from openmessaging.app.run.pool.pool import FORKS
from openmessaging.jobs import current_job
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.types import INTERRUPTED, LOST
from openmessaging.tasks.catalog import Catalog
from openmessaging.testing import TestApp
from openmessaging.testing.servers.oms import child_environment
from tests.tasks.portable_shop import THRICE
from tests.tasks.test_interruptions import CRASHING_WORKER
from tests.waiting import ENDLESS, PATIENCE, until_async

FORKING = pytest.mark.skipif(not FORKS, reason="only a fork has the tasks that a test declares")


async def cut_short(app, **options):
    """Stop a worker while it runs a job, and return the job's id."""
    has_started = asyncio.Event()

    @app.task(name="export", **options)
    async def export():
        has_started.set()
        await asyncio.Event().wait()

    async with app:
        handle = await export.aenqueue()
        await asyncio.wait_for(has_started.wait(), PATIENCE)
    return handle.id


async def crash(directory):
    command = [sys.executable, "-c", CRASHING_WORKER, str(directory)]
    crashed = await asyncio.to_thread(subprocess.run, command, env=child_environment(), timeout=PATIENCE)
    assert crashed.returncode == 9


async def test_a_job_can_tell_that_a_shutdown_has_cut_it_short(new_app):
    job_id = await cut_short(new_app(grace=0))
    app = new_app()

    @app.task(name="export")
    async def export():
        return current_job().attempt, await current_job().awas_interrupted()

    async with app:
        job = await export.handle(job_id).ajob(PATIENCE)
        assert await (await export.aenqueue()).aresult(PATIENCE) == (1, False)

    assert job.result == (1, True)
    assert [(each.number, each.error) for each in job.attempts] == [(1, INTERRUPTED), (1, None)]


async def test_a_job_can_tell_that_its_worker_has_crashed(tmp_path):
    app = oms.App(tmp_path)

    @app.task(name="convert")
    async def convert():
        return await current_job().awas_interrupted()

    async with app.sending():
        handle = await convert.aenqueue()
    await crash(tmp_path)

    async with app:
        assert await handle.aresult(PATIENCE) is True


@FORKING
@pytest.mark.parametrize("crashes", [True, False])
async def test_the_death_of_a_child_is_an_interruption_and_an_exception_is_none(tmp_path, crashes):
    app = oms.App(tmp_path)

    @app.task(retry=THRICE)
    def convert():
        if current_job().attempt > 1:
            return current_job().was_interrupted()
        if crashes:
            os._exit(9)
        raise ValueError

    async with app:
        assert await (await convert.aenqueue()).aresult(PATIENCE) is crashes


async def test_a_shutdown_fails_a_job_that_runs_at_most_once_until_it_is_retried_by_hand(new_app):
    job_id = await cut_short(new_app(grace=0), at_most_once=True)
    app = new_app()

    @app.task(name="export", at_most_once=True)
    async def export():
        return await current_job().awas_interrupted()

    async with app:
        handle = export.handle(job_id)
        job = await handle.ajob(PATIENCE)
        assert job.state == "failed"
        assert job.error.startswith(f"{INTERRUPTED}, and its task has at_most_once=True")

        client = app._jobs.client()
        assert await Catalog(client).retry(client.queue(app.tasks, new_app.queue), job_id)
        assert await handle.aresult(PATIENCE) is True


@FORKING
async def test_a_shutdown_fails_only_the_job_that_has_started(new_app, tmp_path):
    started = tmp_path / "started"

    def export(seconds):
        started.touch()
        time.sleep(seconds)

    first, second = new_app(grace=0, concurrency=1), new_app()
    old, new = (app.task(export, name="export", at_most_once=True) for app in (first, second))
    async with first:
        ids = [(await old.aenqueue(seconds)).id for seconds in (ENDLESS, 0)]
        await until_async(started.exists)

    async with second:
        assert [(await new.handle(each).ajob(PATIENCE)).state for each in ids] == ["failed", "done"]


async def test_a_crash_fails_the_job_whatever_its_sender_has_asked_for(tmp_path):
    sender, app = oms.App(tmp_path), oms.App(tmp_path)
    calls = []

    async def convert():
        calls.append("convert")

    older_version = sender.task(convert, name="convert")
    task = app.task(convert, name="convert", at_most_once=True)
    async with sender.sending():
        job_id = (await older_version.using(retry=THRICE).aenqueue()).id
    await crash(tmp_path)

    async with app:
        job = await task.handle(job_id).ajob(PATIENCE)
    assert (job.state, calls) == ("failed", [])
    assert job.error.startswith(f"{LOST}, and its task has at_most_once=True")


@pytest.mark.parametrize("failure", [ValueError("no"), oms.Retry(1)])
async def test_the_retries_of_the_app_do_not_apply(app, failure):
    calls = []

    @app.task(at_most_once=True)
    async def charge():
        calls.append("charge")
        raise failure

    async with TestApp(app) as test:
        handle = await charge.aenqueue()
        await test.advance(60)
        assert ((await handle.ajob()).state, calls) == ("failed", ["charge"])


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"retry": THRICE}, "cannot have both at_most_once and retry"),
        ({"keep_results": None}, "at_most_once needs the state of jobs"),
        ({"at_most_once": "yes"}, "at_most_once: 'yes' is not allowed"),
    ],
)
def test_options_that_contradict_it_are_refused(options, text):
    app = oms.App("memory://never-opened", tasks={"at_most_once": True})
    with pytest.raises(OMSRuntimeException, match=text):
        app.task(**options)(lambda: None)
