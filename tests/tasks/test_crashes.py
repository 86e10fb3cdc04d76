"""A job or a message that kills its worker fails alone."""

import asyncio
import subprocess
import sys

import pytest

import openmessaging as oms
from openmessaging.jobs import current_job
from openmessaging.testing.servers.oms import child_environment
from tests.waiting import PATIENCE

PREAMBLE = """
import asyncio, os, sys, threading, time
from pathlib import Path
import openmessaging as oms

url, done = sys.argv[1], Path(sys.argv[2])
retry = oms.Backoff(0.01, max_delivery=3)

def work(n):
    time.sleep(0.3 if n else 0.1)
    end(n)

async def awork(n):
    await asyncio.sleep(0.3 if n else 0.1)
    end(n)

def end(n):
    if n == 0:
        os._exit(9)
    (done / str(n)).touch()
"""
RUN_APP = """
async def main():
    async with app:
        while len(list(done.iterdir())) < 4:
            await asyncio.sleep(0.05)

asyncio.run(main())
"""
TASKS = """
app = oms.App(url, tasks={"retry": retry, "keep_results": KEEP})
app.task(awork, name="awork")
app.task(work, name="work", run_in="thread")
"""
TASK_AND_LISTENER = """
app = oms.App(url, tasks={"retry": retry})
app.task(awork, name="awork")

@app.listener("numbers", concurrency=5, retry=retry, start="earliest")
async def listen(n: int):
    await awork(n)
"""
THREADS = """
from openmessaging import blocking

with blocking.connect(url) as mq:
    consumer = mq.create_push_consumer(group="g", concurrency=5, retry=retry, start="earliest")
    consumer.bind_queue("numbers", lambda message, _: work(int(message.data)))
    with consumer:
        while len(list(done.iterdir())) < 4:
            time.sleep(0.05)
"""


async def run_until_all_are_done(program, tmp_path):
    """Start a worker again whenever it has crashed, until the four healthy jobs are done."""
    done = tmp_path / "done"
    done.mkdir()
    command = [sys.executable, "-c", PREAMBLE + program, str(tmp_path / "store"), str(done)]

    codes = []
    while len(list(done.iterdir())) < 4 and set(codes) <= {9}:
        ended = await asyncio.to_thread(subprocess.run, command, env=child_environment(), timeout=PATIENCE)
        codes.append(ended.returncode)
    assert codes[0] == 9
    assert sorted(path.name for path in done.iterdir()) == ["1", "2", "3", "4"]


def sender(tmp_path, **options):
    app = oms.App(tmp_path / "store", tasks=options)
    return app, [app.task(lambda n: None, name=name) for name in ("awork", "work")]


@pytest.mark.parametrize("keep_results", [60, None])
async def test_async_and_thread_jobs_survive_their_neighbour(tmp_path, keep_results):
    app, tasks = sender(tmp_path, keep_results=keep_results)
    async with app.sending():
        for n in range(5):
            await tasks[n % 2].aenqueue(n)

    await run_until_all_are_done(TASKS.replace("KEEP", repr(keep_results)) + RUN_APP, tmp_path)


async def test_a_listener_and_a_task_share_the_gate(tmp_path):
    app, [task, _] = sender(tmp_path)
    async with app.sending():
        await task.aenqueue(0)
        for n in range(1, 5):
            await app.send("numbers", n)

    await run_until_all_are_done(TASK_AND_LISTENER + RUN_APP, tmp_path)


async def test_the_messages_of_a_listener_in_threads_survive_their_neighbour(tmp_path):
    app, _ = sender(tmp_path)
    async with app.sending():
        for n in range(5):
            await app.send("numbers", n)

    await run_until_all_are_done(THREADS, tmp_path)


CRASH_WITH_TWO_JOBS = """
app = oms.App(url)
started = []

@app.task(name="job")
async def job(*_):
    started.append(1)
    if len(started) == 2:
        os._exit(9)
    await asyncio.Event().wait()
"""


async def lose_two_jobs(app, task, tmp_path):
    async with app.sending():
        handles = [await task.using(job_id=own).aenqueue(other) for own, other in ("ab", "ba")]

    (tmp_path / "done").mkdir()
    program = PREAMBLE + CRASH_WITH_TWO_JOBS + RUN_APP
    command = [sys.executable, "-c", program, str(tmp_path / "store"), str(tmp_path / "done")]
    crashed = await asyncio.to_thread(subprocess.run, command, env=child_environment(), timeout=PATIENCE)
    assert crashed.returncode == 9
    return handles


async def test_a_suspect_may_wait_for_the_result_of_another(tmp_path):
    app = oms.App(tmp_path / "store")
    started = []

    @app.task(name="job")
    async def job(other):
        started.append(current_job().id)
        if len(started) == 1:
            return await job.handle(other).aresult(PATIENCE)
        return "second"

    handles = await lose_two_jobs(app, job, tmp_path)
    async with app:
        assert [await each.aresult(PATIENCE) for each in handles] == ["second", "second"]


async def test_a_waiting_suspect_holds_no_slot_and_is_not_charged_by_a_shutdown(tmp_path):
    app = oms.App(tmp_path / "store", concurrency=2, grace=0)
    suspects = []
    has_started, may_end = asyncio.Event(), asyncio.Event()

    @app.task(name="job")
    async def job(other):
        if other is not None:
            suspects.append(current_job().id)
            has_started.set()
            await may_end.wait()
        return current_job().attempt

    handles = await lose_two_jobs(app, job, tmp_path)
    async with app:
        await asyncio.wait_for(has_started.wait(), PATIENCE)
        assert await (await job.aenqueue(None)).aresult(PATIENCE) == 1
    assert len(suspects) == 1

    may_end.set()
    async with app:
        assert [await each.aresult(PATIENCE) for each in handles] == [2, 2]


@pytest.mark.parametrize("keep_results", [60, None])
async def test_ordinary_retries_run_together(new_app, keep_results):
    app = new_app()
    together = asyncio.Barrier(5)

    @app.task(retry=oms.Backoff(0.01, max_delivery=2), keep_results=keep_results)
    async def flaky():
        if current_job().attempt == 1:
            raise ConnectionError
        await together.wait()

    async with app:
        for _ in range(4):
            await flaky.aenqueue()
        await asyncio.wait_for(together.wait(), PATIENCE)


async def test_the_ordinary_retries_of_a_listener_run_together(tmp_path):
    app = oms.App(tmp_path)
    together = asyncio.Barrier(5)

    @app.listener("numbers", concurrency=4, retry=oms.Backoff(0.01, 1, max_delivery=10))
    async def flaky(message: oms.Message):
        if message.delivery_count < 10:
            raise oms.Retry
        await together.wait()

    async with app:
        for n in range(4):
            await app.send("numbers", n)
        await asyncio.wait_for(together.wait(), 25)  # A wait at the gate would take 30 seconds.


async def test_new_messages_pass_the_suspects_of_a_listener_and_a_shutdown_charges_none(tmp_path):
    app = oms.App(tmp_path, group="g", grace=0)
    retry = oms.Backoff(max_delivery=100)
    calls = asyncio.Queue()
    may_end = asyncio.Event()

    @app.listener("numbers", concurrency=2, retry=retry)
    async def listen(message: oms.Message):
        calls.put_nowait(message.delivery_count)
        if message.delivery_count > 1:
            await may_end.wait()

    async with oms.connect(tmp_path) as mq, mq.create_pull_consumer("numbers", group="g", retry=retry) as other:
        for n in range(5):
            await mq.send("numbers", n)
        for _ in range(9):
            for message in [await other.receive(PATIENCE) for _ in range(5)]:
                await message.nack(0)

    async with app:
        assert await asyncio.wait_for(calls.get(), PATIENCE) == 10
        await app.send("numbers", 5)
        assert await asyncio.wait_for(calls.get(), PATIENCE) == 1
    assert calls.empty()

    may_end.set()
    async with app:
        assert [await asyncio.wait_for(calls.get(), PATIENCE) for _ in range(5)] == [10] * 5
