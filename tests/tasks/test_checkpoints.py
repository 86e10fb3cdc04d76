"""Jobs that save checkpoints, suspend themselves and resume."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import date

import pytest

import openmessaging as oms
from openmessaging.app.run.pool.pool import FORKS
from openmessaging.jobs import JobContext, current_job
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.types import ClaimStatus
from openmessaging.tasks.catalog import Catalog
from openmessaging.testing import SyncTestApp
from tests.tasks.portable_shop import ONCE, THRICE
from tests.tasks.test_systems import queue as queue
from tests.waiting import ENDLESS, PATIENCE, until, until_async

SERVERS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]
FORKING = pytest.mark.skipif(not FORKS, reason="only a fork has the tasks that a test declares")
IN_CHILD = [
    pytest.param("process", marks=FORKING),
    pytest.param("process with middleware", marks=[FORKING, pytest.mark.slow]),
]


@dataclass
class Position:
    page: int = 0
    day: date | None = None


@pytest.fixture(params=["directory", *SERVERS])
def url(request, tmp_path):
    if request.param == "directory":
        return str(tmp_path / "store")
    return request.getfixturevalue(f"{request.param}_server").url


@pytest.fixture(params=["thread", *IN_CHILD])
def app(request, url, queue):
    run_in, _, middleware = request.param.partition(" with ")
    app = oms.App(url, concurrency=1, grace=ENDLESS, tasks={"queue": queue, "retry": ONCE, "run_in": run_in})
    if middleware:
        app.middleware(lambda handler: handler)
    return app


async def run(app, task):
    async with app:
        return await (await task.aenqueue()).ajob(PATIENCE)


def turn_pages(last=3):
    job = current_job()
    position = job.load_checkpoint(Position())
    if position.page < last:
        job.save_checkpoint(Position(position.page + 1, date(2027, 1, 2)))
        with suppress(Exception):
            job.suspend()
    return position.page, position.day


async def turn_pages_in_a_task_group():
    async def turn():
        await job.asave_checkpoint(page + 1)
        job.suspend()

    job = current_job()
    page = await job.aload_checkpoint(0)
    if page < 3:
        async with asyncio.TaskGroup() as group:
            group.create_task(turn())
    return page


async def test_a_suspended_job_continues_without_using_an_attempt(app):
    job = await run(app, app.task(turn_pages))
    assert (job.error, job.attempt, job.result) == (None, 1, (3, date(2027, 1, 2)))


async def test_a_coroutine_continues_too(url, queue):
    app = oms.App(url, tasks={"queue": queue, "retry": ONCE})
    job = await run(app, app.task(turn_pages_in_a_task_group))
    assert (job.error, job.attempt, job.result) == (None, 1, 3)


async def test_a_checkpoint_outlasts_retries_a_failure_and_a_retry_by_hand(app, queue):
    @app.task(retry=THRICE)
    def count():
        runs = current_job().load_checkpoint(0) + 1
        current_job().save_checkpoint(runs)
        if runs <= 3:
            raise ValueError(f"run {runs}")
        return runs

    async with app:
        handle = await count.aenqueue()
        assert (await handle.ajob(PATIENCE)).error == "ValueError: run 3"

        await Catalog(app._jobs.client()).retry(app._jobs.client().queue(app.tasks, queue), handle.id)
        assert await handle.aresult(PATIENCE) == 4


async def test_a_job_is_told_that_its_time_limit_is_near_and_gets_a_new_one(app):
    @app.task(max_processing=1000)
    def export():
        job = current_job()
        if job.load_checkpoint():
            return job.stopping

        job.progress("waiting")
        until(lambda: job.stopping)
        job.save_checkpoint(True)
        return job.suspend()

    async with app:
        handle = await export.aenqueue()
        await until_async(handle.ajob, lambda job: job.progress)
        let_pass(app, 801)
        assert await handle.aresult(PATIENCE) is False


def let_pass(app, seconds):
    """Make the running job older."""
    [worker] = app.running.consumers.values()
    [execution] = worker._executions.running()
    execution.since -= seconds
    execution.wake()


async def test_a_job_that_passes_its_time_limit_resumes_in_its_next_attempt(app):
    @app.task(max_processing=1000, retry=THRICE)
    def export():
        job = current_job()
        if saved := job.load_checkpoint():
            return saved

        job.save_checkpoint("in time")
        job.progress("waiting")
        until(lambda: job.cancelled)
        return job.save_checkpoint("too late")

    async with app:
        handle = await export.aenqueue()
        await until_async(handle.ajob, lambda job: job.progress)
        let_pass(app, 1001)
        job = await handle.ajob(PATIENCE)
    assert (job.result, job.attempt) == ("in time", 2)


@pytest.mark.parametrize(("suspends", "state"), [(True, "waiting"), (False, "done")])
async def test_a_shutdown_needs_no_checkpoint_and_returning_means_done(app, suspends, state):
    @app.task
    def export():
        job = current_job()
        job.progress("waiting")
        until(lambda: job.stopping)
        if suspends:
            job.suspend()

    async with app:
        handle = await export.aenqueue()
        await until_async(handle.ajob, lambda job: job.progress)
    async with app.sending():
        job = await handle.ajob()
        assert (job.state, job.attempt) == (state, 0 if suspends else 1)


async def test_suspending_with_the_same_checkpoint_uses_up_the_attempts(app):
    @app.task(retry=THRICE)
    def stuck():
        current_job().save_checkpoint(1)
        current_job().suspend()

    job = await run(app, stuck)
    assert (job.state, job.attempt) == ("failed", 3)
    assert "suspended without a new checkpoint" in job.error


async def test_any_thread_or_event_loop_of_a_job_may_save(app):
    largest = "x" * (65_536 - len('""'))

    @app.task
    def export():
        job = current_job()
        if saved := job.load_checkpoint():
            return saved == largest

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(job.save_checkpoint, range(12)))
        asyncio.run(job.asave_checkpoint(largest))
        return job.suspend()

    assert (await run(app, export)).result is True


async def intercept_saves(app, monkeypatch, answer):
    """Have `answer` called before each save. If it returns a status, that takes the place of the store's."""
    store = await app._jobs.client().store()
    original = store.heartbeat

    async def heartbeat(queue, message, beat):
        return (beat.checkpoint and answer()) or await original(queue, message, beat)

    monkeypatch.setattr(store, "heartbeat", heartbeat)


async def test_a_job_can_be_cancelled_while_its_save_waits_for_the_store(app, monkeypatch, tmp_path):
    has_tried = threading.Event()

    def refuse():
        has_tried.set()
        raise error(Code.SERVICE_NOT_AVAILABLE, "the store is away")

    @app.task
    def export():
        try:
            current_job().save_checkpoint(1)
        except asyncio.CancelledError:
            (tmp_path / "stopped").touch()
            raise

    async with app:
        await intercept_saves(app, monkeypatch, refuse)
        handle = await export.aenqueue()
        await until_async(has_tried.is_set)
        await handle.acancel()
        await until_async((tmp_path / "stopped").exists)


async def test_a_save_stops_a_run_that_has_lost_its_lease(app, monkeypatch, tmp_path):
    @app.task
    def export():
        try:
            with suppress(Exception):
                current_job().save_checkpoint(1)
            (tmp_path / "went on").touch()
        finally:
            (tmp_path / "ended").touch()

    async with app:
        await intercept_saves(app, monkeypatch, lambda: ClaimStatus.LOST)
        await export.aenqueue()
        await until_async((tmp_path / "ended").exists)
    assert not (tmp_path / "went on").exists()


async def test_a_task_that_keeps_nothing_is_refused_once(app, caplog):
    task = app.task(turn_pages, keep_results=None, retry=oms.Backoff(ENDLESS))
    async with app:
        await task.aenqueue()
        await until_async(lambda: "cannot use checkpoints with keep_results=None" in caplog.text)
    assert "dead-letter" in caplog.text


async def test_a_system_without_checkpoints_is_refused_once(tmp_path, emulated_jobs):
    app = oms.App(tmp_path)
    job = await run(app, app.task(turn_pages, run_in="thread"))
    assert (job.state, job.attempt) == ("failed", 1)
    assert "turn_pages cannot use checkpoints" in job.error


async def test_a_coroutine_that_blocks_is_refused_once(tmp_path):
    app = oms.App(tmp_path)

    @app.task
    async def export():
        current_job().save_checkpoint(1)

    job = await run(app, export)
    assert (job.state, job.attempt) == ("failed", 1)
    assert "await job.asave_checkpoint" in job.error


@pytest.mark.parametrize("run_in", ["thread", IN_CHILD[0]])
async def test_a_listener_is_refused_once(tmp_path, run_in):
    app = oms.App(tmp_path)

    @app.listener("exports", keep_results=60, run_in=run_in)
    def export(method: str, job: JobContext) -> None:
        getattr(job, method)()

    async with app:
        for method in ("load_checkpoint", "suspend"):
            sent = await app.send("exports", method)
            job = await app.job(sent.message_id, wait=PATIENCE)
            assert (job.state, job.attempt) == ("failed", 1)
            assert f"a listener cannot use {method}" in job.error


async def test_each_direct_call_has_a_checkpoint_of_its_own(tmp_path):
    app = oms.App(tmp_path, tasks={"run_in": "thread"})
    inner = app.task(turn_pages)
    assert inner(2)[0] == 2
    assert await app.task(turn_pages_in_a_task_group)() == 3
    with pytest.raises(RuntimeError, match="without a new checkpoint"):
        app.task(lambda: current_job().suspend(), name="stuck")()

    @app.task
    def outer():
        current_job().save_checkpoint("outer")
        return inner(2)[0], inner(1)[0], current_job().load_checkpoint()

    assert (await run(app, outer)).result == (2, 1, "outer")


def test_a_job_resumes_in_the_test_kit():
    app = oms.App("memory://never-opened")
    task = app.task(turn_pages)
    in_own_loop = app.task(lambda: asyncio.run(turn_pages_in_a_task_group()), name="in_own_loop")
    waiter = app.task(lambda: task.enqueue().result(), name="waiter")
    with SyncTestApp(app):
        assert in_own_loop.enqueue().result() == 3
        assert waiter.enqueue().result()[0] == 3
        assert task.enqueue().result()[0] == 3


def test_a_value_that_would_not_come_back_is_refused_when_it_is_saved():
    job = current_job()
    assert job.load_checkpoint() is None

    for value in (object(), Position(), [Position()]):
        with pytest.raises(TypeError, match="the checkpoint cannot be saved"):
            job.save_checkpoint(value)
    with pytest.raises(oms.OMSMessageFormatException):
        job.save_checkpoint("x" * 65_536)

    job.save_checkpoint(None)
    assert job.load_checkpoint(0) is None
    with pytest.raises(ValueError, match="a default of the class that was saved"):
        job.load_checkpoint(Position())
