"""Tasks and their options, on the virtual clock."""

import asyncio
import os
import uuid
from datetime import date, timedelta

import pytest

import openmessaging as oms
from openmessaging.jobs import JobContext, Module, current_job
from openmessaging.testing import SyncTestApp, TestApp
from tests.waiting import until_async

DAY = 86_400


def test_a_task_is_enqueued_like_a_call_and_its_job_tells_all(app):
    @app.task
    def welcome(user_id: int, day=None) -> tuple[int, date]:
        if current_job().attempt == 1 and current_job().id:
            raise KeyError(user_id)
        return user_id, day

    day = date(2026, 1, 31)
    assert welcome(1) == (1, None)
    with SyncTestApp(app) as test:
        handle = welcome.using(delay=60).enqueue(7, day=day)
        job = handle.job()
        assert (job.state, job.task, job.args, job.kwargs) == ("waiting", f"{__name__}.welcome", (7,), {"day": day})
        assert job.due_at - job.enqueued_at == timedelta(seconds=60)
        test.advance(71)
        assert welcome.handle(handle.id).result() == (7, day)
        job = app.job_sync(handle.id)
        first, second = job.attempts
        assert (job.args, job.queue, job.ended_at) == ((7,), "default://tasks", second.ended_at)
        assert (first.error, first.exception, second.error) == ("KeyError: 7", "builtins.KeyError", None)
        assert "in welcome" in first.traceback.splitlines()[1]
        assert first.worker.endswith(f":{os.getpid()}")
        assert round((second.started_at - first.ended_at).total_seconds()) == 10
        assert test.received(welcome) == [((7,), {"day": day})] * 2


async def test_tasks_of_one_queue_have_their_own_retries_and_limits(app, caplog):
    @app.task
    async def fails():
        raise ValueError("no")

    @app.task(max_processing=5, retry=oms.Backoff(max_delivery=1))
    async def slow():
        await asyncio.sleep(1000)

    async with TestApp(app) as test:
        tasks = fails, fails.using(retry=oms.Backoff(max_delivery=3)), slow, slow.using(max_processing=None)
        handles = [await each.aenqueue() for each in tasks]
        await test.advance(1001)
        jobs = [await each.ajob() for each in handles]
        assert [(job.state, job.attempt) for job in jobs] == [("failed", 2), ("failed", 3), ("failed", 1), ("done", 1)]
        assert "slow took longer than 5 s" in jobs[2].error
        assert len(test.dead_letters("tasks")) == 3
    assert any(
        handles[0].id in line and "stays failed" in line and "attempt 2 of 2" in line for line in caplog.messages
    )


async def test_no_attempt_begins_after_the_ttl(app):
    @app.task(ttl=5, delay=100)
    async def fails():
        raise ValueError

    async with TestApp(app) as test:
        handle = await fails.aenqueue()
        await test.advance(200)
        assert "ttl has ended" in (await handle.ajob()).error
        assert (len(test.calls(fails)), test.dead_letters("tasks")) == (1, [])


async def test_a_job_is_unique_until_it_ends_in_any_way(app):
    @app.task(unique=True, delay=10)
    async def sync(shop, full=False):
        assert shop != "bad"

    async with TestApp(app) as test:
        racing = await asyncio.gather(sync.aenqueue("a"), sync.aenqueue(shop="a"), sync.aenqueue("a", False))
        [first] = {each.id for each in racing}
        bad, cancelled = await sync.aenqueue("bad"), await sync.aenqueue("c")
        assert await cancelled.acancel()
        assert (await sync.aenqueue("c")).id != cancelled.id
        await test.advance(11)
        assert (await sync.aenqueue("bad")).id == bad.id
        assert (await sync.aenqueue("a")).id != first
        await test.advance(11)
        assert sorted(args for args, _ in test.received(sync)) == [("a",), ("a",), ("bad",), ("bad",), ("c",)]
        assert [note async for note in app.access_point.table("tasks.default.job-notes")] == []
        purged = await sync.aenqueue("bad")
        await app.access_point.resource_manager().purge_queue("tasks")
        await test.advance(60)
        assert (await sync.aenqueue("bad")).id not in (bad.id, purged.id)


async def test_an_id_can_be_chosen_once(app):
    @app.task
    async def own_id():
        return current_job().id

    job_id = uuid.uuid4()
    async with TestApp(app):
        await own_id.using(job_id=job_id).aenqueue()
        assert await own_id.handle(job_id).aresult() == str(job_id)
        with pytest.raises(oms.OMSDestinationException, match="which is done"):
            await own_id.using(job_id=job_id).aenqueue()


async def test_a_job_waits_for_a_worker_that_knows_its_task_and_keeps_its_attempts(app):
    app.task(name="old")(lambda: None)
    async with TestApp(app) as test:
        sent = await test.send("tasks", {"args": [1]}, properties={"task.name": "new"})
        await test.advance(300)
        assert (await app.job(sent.message_id)).state == "waiting"
        app.task(name="new")(lambda n: n + 1)
        await test.advance(70)
        job = await app.job(sent.message_id)
        assert (job.state, job.result, job.attempt) == ("done", 2, 1)


@pytest.mark.parametrize(
    ("body", "name", "why"),
    [
        ({}, None, "no property task.name"),
        ("[", "add", "cannot be read"),
        ({"retry": {"max_delivery": 0}}, "add", "cannot be read"),
        ({"args": ["1"]}, "add", "argument n: Expected `int`"),
        ({"args": [1]}, "add", "cannot be kept"),
    ],
)
async def test_a_wrong_call_is_a_dead_letter_that_says_why(app, body, name, why):
    @app.task(name="add")
    async def add(n: int):
        return object()

    async with TestApp(app) as test:
        sent = await app.producer.send("tasks", body, properties=name and {"task.name": name})
        await test.advance(11)
        job = await app.job(sent.message_id)
        assert (job.state, job.attempt, len(test.dead_letters("tasks"))) == ("failed", len(job.attempts), 1)
        assert why in job.error


async def test_a_running_job_shows_progress_and_is_cancelled(app):
    @app.task(queue=["tasks", "urgent"])
    async def endless():
        current_job().progress(0.5)
        await asyncio.Event().wait()

    async with TestApp(app):
        handle = await endless.using(queue="urgent", priority=9).aenqueue()
        await until_async(handle.ajob, lambda job: job.progress == 0.5)
        assert await app.cancel_job(handle.id)
        assert (await handle.ajob(wait=30)).state == "cancelled"


@pytest.mark.parametrize("others_keep", [False, True])
async def test_a_module_schedules_a_task_that_keeps_nothing(app, others_keep):
    jobs = Module()
    clean = jobs.task(name="clean", keep_results=None)(lambda days: object())
    jobs.schedule("nightly", clean.step(days=30), every=DAY)
    app.include(jobs)
    if others_keep:
        app.task(name="other")(lambda: None)
    async with TestApp(app) as test:
        await test.advance(DAY + 1)
        assert test.received(clean) == [((), {"days": 30})]
        assert test.messages("tasks.default.job-states") == test.dead_letters("tasks") == []
        with pytest.raises(oms.OMSRuntimeException, match="no state or result is stored"):
            await (await clean.aenqueue(1)).aresult()


async def test_a_call_of_a_later_format_waits_unchanged_and_is_a_dead_letter_after_a_day(app, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.worker.policy.UNKNOWN_SECONDS", 100)
    task, body = app.task(name="one")(lambda: None), {"version": 4, "ttl": 5, "then": [{"step": "newer"}]}
    async with TestApp(app) as test:
        await test.send("tasks", body, properties={"task.name": "one"})
        await test.advance(200)
        [letter] = test.dead_letters("tasks")
        assert (letter.json(), test.calls(task)) == (body, [])
        assert "no task one in format 4" in letter.properties["dead-letter.reason"]


def bound(job: JobContext): ...


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda app, task: task.delay(1), r"task\.enqueue"),
        (lambda app, task: task.using(countdown=1), "Write delay="),
        (lambda app, task: task.using(keep_results=1), r"@app\.task"),
        (lambda app, task: task.using(priority=0), "from 1"),
        (lambda app, task: task.using(ttl=-1), "more than 0"),
        (lambda app, task: task.using(job_id="a/b"), "up to 128"),
        (lambda app, task: task.using(delay=1, deliver_at=1), "Give one"),
        (lambda app, task: task.using(queue="taks").enqueue(1), "Choose from tasks"),
        (lambda app, task: task.enqueue(m=1), "missing a required argument"),
        (lambda app, task: app.task("mails"), "queue="),
        (lambda app, task: app.task(max_retries=3), "retry=oms.Backoff"),
        (lambda app, task: app.task(bound), "current_job"),
        (lambda app, task: app.task(name="one")(lambda: 1), "two tasks"),
        (lambda app, task: app.task(rate_limit=1)(lambda: 1), "queue= of its own"),
        (lambda app, task: app.listener("tasks")(lambda: 1), "would share"),
        (lambda app, task: app.schedule("s", task.using(unique=True).step(1), every=1), "Schedule another task"),
    ],
)
def test_a_mistake_is_refused_with_the_next_step(app, mistake, advice):
    task = app.task(name="one")(lambda n: n)
    with pytest.raises((TypeError, AttributeError, oms.OMSRuntimeException), match=advice):
        mistake(app, task)
