"""Delays and schedules of tasks on brokers that have neither, with URLs that have no `emulate=`."""

import asyncio
import sys
import time
from datetime import UTC, datetime, timedelta

import httpx
import pytest

import openmessaging as oms
from openmessaging.drivers.emulation.side_queues import SideQueues
from openmessaging.drivers.emulation.state import STATE_QUEUE
from openmessaging.drivers.emulation.waiting import WaitingLayer
from openmessaging.model.arguments.url_options import with_options
from openmessaging.server.standalone import dashboard
from tests import released
from tests.app.outbox.test_orders import add
from tests.app.outbox.test_relay import Rows
from tests.tasks.portable_shop import shop_on
from tests.tasks.test_systems import STREAMS, on
from tests.tasks.test_systems import queue as queue
from tests.tasks.test_url_options import unscripted_redis as unscripted_redis
from tests.tasks.test_url_options import url as url
from tests.tasks.test_url_options import with_clock
from tests.waiting import PATIENCE, until_async

OLD_NATS = ("nats", {"native_delays": False})
WITH_RESULTS = [("kafka", {}), ("rabbitmq", STREAMS), OLD_NATS]
PLAIN = [("kafka", {}), ("rabbitmq", {}), OLD_NATS]


@pytest.fixture
def short_periods(monkeypatch):
    """Let delays of 1.2 seconds or more wait in side queues."""
    monkeypatch.setattr(WaitingLayer.__init__, "__defaults__", ((0.8, 2.0),))


def timed_shop(url, queue, attributes=None, **options):
    """Return a shop whose task `stamp` notes when it runs, so that it needs no results."""
    shop = shop_on(url, queue, attributes, **options)
    shop.times = {}
    shop.stamp = shop.app.task(name="stamp", run_in="thread")(lambda name: shop.times.setdefault(name, time.time()))
    return shop


async def exists(url, queue):
    async with oms.connect(url) as mq:
        try:
            await mq.resource_manager().describe_queue(queue)
        except oms.OMSDestinationException:
            return False
        return True


async def command(*arguments, directory=None):
    return await asyncio.to_thread(released.oms, released.ROOT, *arguments, directory=directory)


@on([*PLAIN, ("redis", {})])
@pytest.mark.parametrize("has_state_url", [False, True])
async def test_delayed_jobs_outlast_all_workers_and_none_runs_early(url, queue, has_state_url, short_periods, tmp_path):
    attributes, options = ({"STATE_URL": tmp_path}, {}) if has_state_url else (None, {"keep_results": None})
    sender, first, second = (timed_shop(url, queue, attributes, **options) for _ in range(3))
    async with sender.app.sending():
        async with first.app:
            sent = time.time()
            await sender.stamp.using(delay=1).aenqueue(1)
            await sender.stamp.using(delay=5).aenqueue(5)
            await sender.stamp.using(deliver_at=datetime.now(UTC) + timedelta(seconds=6)).aenqueue(6)

        async with second.app:
            times = await until_async(lambda: second.times | first.times, lambda found: len(found) == 3)

    assert all(at - sent > delay - 0.01 for delay, at in times.items())


@on(WITH_RESULTS)
async def test_delayed_steps_wait_and_a_delayed_job_can_be_cancelled(url, queue, short_periods):
    worker, sender = (with_clock(shop_on(url, queue)) for _ in range(2))
    async with worker.app, sender.app.sending():
        far = await sender.double.using(delay=3600, unique=True).aenqueue(1)
        assert (await sender.double.using(unique=True).aenqueue(1)).id == far.id
        assert await sender.app.cancel_job(far.id)

        steps = sender.clock.step().then(sender.clock.using(delay=3))
        (_, first), second = await (await steps.aenqueue()).aresult(PATIENCE)

    assert second - first > 2.99


@on([OLD_NATS])
async def test_other_queues_have_no_delays(url, queue):
    shop = shop_on(url, queue)
    async with shop.app.sending():
        await shop.double.using(delay=60).aenqueue(1)
        with pytest.raises(oms.OMSUnsupportException, match="emulate=delay"):
            await shop.app.producer.send(f"{queue}-events", b"", delay=60)


@on(WITH_RESULTS)
async def test_a_relay_keeps_the_delay_of_a_job(url, queue, short_periods):
    shop, rows = timed_shop(with_options(url, {"emulate": "unique,transactions"}), queue), Rows(0)
    shop.app.relay(rows, name=queue)

    written = time.time()
    job = add(rows, shop.stamp.using(delay=8).step("late"))
    async with shop.app:
        await until_async(lambda: not rows.rows)
        assert await job.aresult(PATIENCE) - written > 7.99


@on([OLD_NATS, ("kafka", {})])
async def test_an_http_route_enqueues_with_a_delay(url, queue, short_periods):
    worker = timed_shop(url, queue)
    async with worker.app, oms.connect(url) as mq, dashboard(mq, "127.0.0.1", 0) as address:
        sent = time.time()
        async with httpx.AsyncClient(base_url=address) as client:
            answer = await client.post("/v1/jobs", json={"task": "stamp", "args": [1], "queue": queue, "delay": 3})
        assert answer.is_success, answer.text
        await until_async(lambda: worker.times)

    assert worker.times[1] - sent > 2.99


@on([*PLAIN, ("nats", {})])
@pytest.mark.parametrize("has_state_url", [False, True])
async def test_a_job_that_was_parked_before_its_time_keeps_it(url, queue, has_state_url, tmp_path):
    attributes, options = ({"STATE_URL": tmp_path}, {}) if has_state_url else (None, {"keep_results": None})
    worker = timed_shop(url, queue, attributes, **options)
    async with worker.app:
        await worker.stamp.aenqueue("first")
        await until_async(lambda: worker.times)

        due = time.time() + 3
        call = {"args": ["late"], "due_ms": round(due * 1000), "version": 2}
        parked = {"task.name": "stamp", "task.id": "late", "task.requeues": 1}  # as a worker of 0.4.0 leaves it
        await worker.app.producer.send(queue, call, properties=parked)
        await until_async(lambda: "late" in worker.times)

    assert worker.times["late"] > due - 0.01


@on([OLD_NATS, ("kafka", {})])
@pytest.mark.slow
@pytest.mark.parametrize("commit", [released.FOURTH, released.FIFTH])
async def test_a_worker_of_an_earlier_release_runs_no_job_early(url, queue, commit, tmp_path):
    (tmp_path / "shop.py").write_text(f"""
import time, openmessaging as oms
app = oms.App({url!r}, group={queue!r}, tasks={{"queue": {queue!r}}})
@app.task(name="stamp")
async def stamp(name): return time.time()
""")
    arguments = sys.executable, "-m", "openmessaging.cli", "run", "shop:app"
    variables = released.environment(released.released(commit))
    old = await asyncio.create_subprocess_exec(*arguments, cwd=tmp_path, env=variables)

    sender, new = timed_shop(url, queue), timed_shop(url, queue)
    async with sender.app.sending():
        try:
            await (await sender.stamp.aenqueue("first")).aresult(PATIENCE)
            sent = time.time()
            late = await sender.stamp.using(delay=12).aenqueue("late")
            await (await sender.stamp.aenqueue("behind it")).aresult(PATIENCE)
        finally:
            old.terminate()
            await old.wait()

        async with new.app:
            assert await late.aresult(PATIENCE) - sent > 11.99


@on(PLAIN)
async def test_an_app_without_delays_and_schedules_creates_and_starts_nothing(url, queue):
    shop = timed_shop(url, queue, keep_results=None)
    had_state = await exists(url, STATE_QUEUE)
    async with shop.app:
        await shop.stamp.aenqueue("now")
        await until_async(lambda: shop.times)
        assert not [task for task in asyncio.all_tasks() if "cron-timer" in task.get_name()]

    assert not await exists(url, f"{queue}.oms-index")
    assert await exists(url, STATE_QUEUE) == had_state


@on([("kafka", {}), ("rabbitmq", {}), ("nats", {}), ("pulsar", {})])
@pytest.mark.parametrize("keep_results", [None, 60])
async def test_a_cron_run_knows_its_job_and_is_retried_with_or_without_records(url, queue, keep_results):
    app = oms.App(url, group=queue, title=queue, tasks={"keep_results": keep_results})
    attempts = []

    @app.cron(every=86_400, name=queue, skip_if_running=True, retry=oms.Backoff(0.1, max_delivery=2))
    async def tick(job: oms.jobs.JobContext):
        attempts.append((job.id, job.attempt))
        if job.attempt == 1:
            raise oms.Retry

    async with app:
        for count in (2, 4):  # The second run comes after the mark that ends the first.
            sent = await app.send(f"cron.{queue}", b"", key="run")
            await until_async(lambda: len(attempts), count.__eq__)
            assert attempts[-2:] == [(sent.message_id, 1), (sent.message_id, 2)]
            await until_async(lambda: not any(worker.is_busy() for worker in app.running.consumers.values()))


@on([("kafka", {}), ("rabbitmq", {}), ("nats", {}), ("pulsar", {})])
async def test_declared_schedules_run_and_the_command_line_manages_them(url, queue, caplog):
    shop, ticks = shop_on(url, queue, keep_results=None), []
    shop.app.title = queue
    shop.app.schedule(queue, shop.double.step(21), every=1)

    @shop.app.cron(every=1, name=queue)
    async def tick():
        ticks.append(None)

    assert not [problem for problem in await shop.app.check() if problem.fatal]
    async with shop.app:
        await until_async(lambda: len(shop.calls) > 1 and len(ticks) > 1)
    assert "will not be noticed" not in caplog.text

    without = shop_on(url, queue, keep_results=None)
    without.app.title = queue
    without.app.schedule(queue, without.double.step(21), every=1)
    async with without.app:
        assert f"oms schedule delete cron.{queue}" in caplog.text

    for name in (queue, f"cron.{queue}"):
        await command("schedule", "delete", name, "--yes", "--url", url)
    assert queue not in await command("schedule", "list", "--url", url)


@on([("kafka", {}), ("rabbitmq", {}), ("nats", {})])
async def test_a_running_worker_sends_a_schedule_that_another_process_adds(url, queue, monkeypatch):
    monkeypatch.setattr("openmessaging.app.run.scheduler._LOOK_EVERY", 0.2)
    worker, web = (shop_on(url, queue, keep_results=None) for _ in range(2))
    watch, watched = SideQueues.watch, []
    monkeypatch.setattr(SideQueues, "watch", lambda *given: (watched.append(given[2]), watch(*given)))

    async with worker.app:
        await until_async(lambda: any(getattr(each, "__name__", "") == "look" for each in watched))
        async with web.app.sending():
            await web.app.aadd_schedule(queue, web.double.step(1), every=1)

        before = len(worker.calls)
        await until_async(lambda: len(worker.calls) > before + 2)
        assert await worker.app.aremove_schedule(queue)


@on([("nats", {})])
async def test_a_worker_sends_a_schedule_that_was_added_with_the_option(url, queue):
    async with oms.connect(url, emulate="schedule") as mq:
        manager = mq.resource_manager()
        await manager.create_schedule(queue, queue, {"args": [1]}, every=1, properties={"task.name": "double"})

    worker = shop_on(url, queue)
    async with worker.app:
        await until_async(lambda: len(worker.calls) > 3)
        assert await worker.app.aremove_schedule(queue)
