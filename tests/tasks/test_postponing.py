"""Jobs that postpone themselves."""

import asyncio
import logging
import threading
import time
from contextlib import suppress

import pytest

import openmessaging as oms
from openmessaging.app.run.pool.pool import FORKS
from openmessaging.jobs import JobContext, current_job
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.testing import TestApp
from tests.tasks.portable_shop import ONCE, THRICE
from tests.tasks.test_systems import WITH_RESULTS, WITHOUT_RESULTS, on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_systems import url as url
from tests.waiting import PATIENCE, until_async


@pytest.mark.parametrize(
    "run_in", ["thread", pytest.param("process", marks=pytest.mark.skipif(not FORKS, reason="no fork"))]
)
async def test_a_postponed_job_runs_later_as_the_same_attempt(new_app, run_in):
    app = new_app()

    @app.task(run_in=run_in)
    def fetch():
        job = current_job()
        first_run = job.load_checkpoint()
        if first_run is None:
            job.save_checkpoint(time.time())
            with suppress(Exception):
                job.postpone(0.3)
        return time.time() - first_run, job.attempt, job.was_interrupted()

    async with app:
        job = await (await fetch.aenqueue()).ajob(PATIENCE)

    waited, attempt, was_interrupted = job.result
    assert waited >= 0.29
    assert (attempt, was_interrupted, len(job.attempts)) == (1, False, 1)


async def check_that_only_failures_count(app):
    """A job alternates between postponing itself and failing, and has three attempts."""
    runs = []

    @app.task(retry=THRICE)
    async def fetch():
        runs.append((current_job().attempt, time.monotonic()))
        if len(runs) % 2:
            current_job().postpone(0.3)
        if current_job().attempt < 3:
            raise ConnectionError

    async with app:
        await fetch.aenqueue()
        await until_async(lambda: len(runs) >= 6)

    attempts, times = zip(*runs, strict=True)
    assert attempts == (1, 1, 2, 2, 3, 3)
    assert all(times[at + 1] - times[at] >= 0.29 for at in (0, 2, 4))


@pytest.mark.parametrize("keep_results", [60, None])
async def test_only_failures_use_up_attempts(each_job_store, tmp_path, keep_results):
    await check_that_only_failures_count(oms.App(tmp_path, tasks={"keep_results": keep_results}))


@on(WITH_RESULTS)
async def test_only_failures_count_on_other_systems(url, queue):
    await check_that_only_failures_count(oms.App(url, group=queue, tasks={"queue": queue}))


@on([("redis", {}), ("postgresql", {}), ("nats", {}), ("kafka", {}), *WITHOUT_RESULTS])
async def test_only_failures_count_without_records(url, queue):
    await check_that_only_failures_count(oms.App(url, group=queue, tasks={"queue": queue, "keep_results": None}))


async def test_a_job_outlasts_the_delivery_limit_of_its_broker(emulated_jobs):
    app = oms.App("memory://never-opened")
    deliveries = []

    @app.middleware
    def note_delivery(handler):
        async def handle(message, context):
            message.lease.settler.delivery_limit = 2
            deliveries.append(message.delivery_count)
            return await handler(message, context)

        return handle

    @app.task(retry=ONCE)
    async def fetch():
        if len(deliveries) < 5:
            current_job().postpone(10)
        return current_job().attempt

    async with TestApp(app) as test:
        handle = await fetch.aenqueue()
        for _ in range(5):
            await test.advance(11)
        assert await handle.aresult(0) == 1
    assert deliveries == [1] * 5


async def test_a_ttl_and_a_cancellation_end_a_job_that_always_postpones_itself(app):
    runs = []

    @app.task
    async def poll(name):
        runs.append(name)
        async with asyncio.TaskGroup() as group:
            group.create_task(postpone())

    async def postpone():
        current_job().postpone(60)

    async with TestApp(app) as test:
        expiring = await poll.using(ttl=90).aenqueue("expiring")
        cancelled = await poll.aenqueue("cancelled")
        await test.settle()
        assert await cancelled.acancel()

        for _ in range(3):
            await test.advance(61)
        assert [(await each.ajob()).state for each in (expiring, cancelled)] == ["failed", "cancelled"]
    assert sorted(runs) == ["cancelled", "expiring", "expiring"]


async def test_it_is_logged_and_counted_as_no_failure(app, caplog):
    @app.task(name="poll")
    async def poll():
        current_job().postpone(30)

    with caplog.at_level(logging.INFO, "openmessaging.jobs"):
        async with TestApp(app) as test:
            handle = await poll.aenqueue()
            await test.settle()
            job = await handle.ajob()
            [worker] = app.running.consumers.values()
            [stats] = worker.stats()

    assert (job.state, job.error) == ("waiting", None)
    assert stats.outcomes == {"done": 0, "retrying": 0, "failed": 0, "self-postponed": 1}
    assert "of poll has postponed itself for 30.0 s (attempt 1 of 2" in caplog.text


async def test_a_direct_call_waits_and_calls_again():
    app = oms.App("memory://never-opened")
    times = []

    def fetch():
        times.append(time.monotonic())
        if len(times) % 2:
            current_job().postpone(0.05)
        return times[-1] - times[-2]

    async def afetch():
        return fetch()

    assert app.task(fetch)() >= 0.04
    assert await app.task(afetch)() >= 0.04


async def test_a_direct_call_stops_waiting_when_its_job_is_cancelled(app):
    has_postponed, has_returned = threading.Event(), threading.Event()

    @app.task
    def fetch():
        has_postponed.set()
        current_job().postpone(3600)

    @app.task(run_in="thread")
    def sync():
        try:
            fetch()
        finally:
            has_returned.set()

    async with app:
        handle = await sync.aenqueue()
        assert await asyncio.to_thread(has_postponed.wait, PATIENCE)
        await handle.acancel()

        assert await asyncio.to_thread(has_returned.wait, PATIENCE)


def test_eager_mode_does_not_wait_and_does_not_hang():
    app = oms.App("memory://never-opened", eager=True)
    runs = []

    @app.task(retry=ONCE)
    def fetch(needed):
        runs.append(current_job().attempt)
        if len(runs) < needed:
            current_job().postpone(3600)

    fetch.enqueue(3)
    assert runs == [1, 1, 1]
    with pytest.raises(RuntimeError, match="postponed itself more than 100 times"):
        fetch.enqueue(1000)


@pytest.mark.parametrize("wrong", ["soon", None, float("nan")])
def test_the_delay_must_be_a_duration(wrong):
    with pytest.raises(OMSRuntimeException, match="seconds") as raised:
        current_job().postpone(wrong)
    assert raised.value.kind == ErrorKind.BAD_ARGUMENT


async def test_a_listener_cannot_postpone(tmp_path):
    app = oms.App(tmp_path)

    @app.listener("exports", keep_results=60)
    async def export(_: str, job: JobContext) -> None:
        job.postpone(1)

    async with app:
        sent = await app.send("exports", "all")
        job = await app.job(sent.message_id, wait=PATIENCE)
    assert job.state == "failed"
    assert "a listener cannot use postpone" in job.error
