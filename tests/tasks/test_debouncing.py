"""A burst of enqueues becomes one job with the newest arguments."""

import asyncio
import random
from collections import defaultdict

import pytest

import openmessaging as oms
from openmessaging.interceptors import ProducerInterceptor
from openmessaging.jobs import Debounce, Limit, current_job
from openmessaging.tasks.worker.successors import Successors
from openmessaging.testing import TestApp
from tests.waiting import ENDLESS, PATIENCE, until_async

SHORT = Debounce(0.05, key="page")


def indexer(app, debounce=SHORT, **options):
    """Return a task, its calls, and the gate at which they wait."""
    calls, gate = [], asyncio.Event()
    gate.set()

    @app.task(name="index", debounce=debounce, **options)
    async def index(page: int, text: str = "") -> str:
        calls.append((page, text))
        await gate.wait()
        if text == "bad":
            raise ValueError("no luck")
        return text

    return index, calls, gate


async def test_a_burst_is_one_job_with_the_newest_arguments(new_app):
    app = new_app()
    index, calls, _ = indexer(app)
    async with app.sending():
        handles = [await index.aenqueue(1, text) for text in "abc"]
        other = await index.aenqueue(page=2)
        assert len({each.id for each in handles}) == 1
        assert (await handles[0].ajob()).args == (1, "c")

    async with app:
        job = await handles[0].ajob(PATIENCE)
        await other.aresult(PATIENCE)

    assert (job.result, job.args, job.attempt, len(job.attempts)) == ("c", (1, "c"), 1, 1)
    assert sorted(calls) == [(1, "c"), (2, "")]


async def test_enqueues_during_a_run_cause_one_more_run_afterwards(new_app):
    app = new_app(concurrency=4)
    index, calls, gate = indexer(app)
    gate.clear()
    async with app:
        first = await index.aenqueue(1, "a")
        await until_async(lambda: calls)
        second = await index.aenqueue(1, "b")

        await index.using(debounce=None, delay=0.5).aenqueue(2, "later")
        await until_async(lambda: len(calls) == 2)
        assert (await index.aenqueue(1, "c")).id == second.id != first.id

        gate.set()
        job = await second.ajob(PATIENCE)

    assert calls == [(1, "a"), (2, "later"), (1, "c")]
    assert (job.result, job.attempt, len(job.attempts)) == ("c", 1, 1)


@pytest.mark.parametrize(("first", "expected"), [("a", ["a", "b"]), ("bad", ["bad"])])
async def test_running_once_waits_for_a_job_whose_predecessor_has_ended(new_app, monkeypatch, first, expected):
    app = new_app(concurrency=4)
    index, calls, gate = indexer(app, Debounce(0.001, key="page"), retry=oms.Backoff(ENDLESS, maximum=ENDLESS))
    gate.clear()
    note_pause = Successors.note_pause

    def end_predecessor(self, seconds):
        note_pause(self, seconds)
        if calls:
            gate.set()

    monkeypatch.setattr(Successors, "note_pause", end_predecessor)
    monkeypatch.setattr("openmessaging.tasks.worker.bursts._SHORTEST_PAUSE", 0.7)
    async with app.sending():
        await index.aenqueue(1, first)

    async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as tasks:
        tasks.create_task(app.run(once=True))
        await until_async(lambda: calls)
        await index.aenqueue(1, "b")
    assert [text for _, text in calls] == expected


async def test_retries_and_the_dead_letter_have_the_newest_arguments(new_app):
    app = new_app()
    index, calls, _ = indexer(app, retry=oms.Backoff(0.01, max_delivery=2))
    async with app.sending():
        await index.aenqueue(1, "a")
        handle = await index.aenqueue(1, "bad")

    async with app:
        assert (await handle.ajob(PATIENCE)).state == "failed"
        letters = app.access_point.resource_manager().browse(f"{new_app.queue}.default.dead-letter")
        assert [each.json()["args"] async for each in letters] == [[1, "bad"]]

        client = app._jobs.client()
        assert await (await client.store()).retry(client.queue(app._jobs.registry(), new_app.queue), handle.id)
        assert (await handle.ajob(PATIENCE)).state == "failed"
        assert await (await index.aenqueue(1, "good")).aresult(PATIENCE) == "good"

    assert calls == [(1, "bad")] * 4 + [(1, "good")]


async def test_a_job_that_is_cancelled_after_an_interrupted_run_shows_the_newest_arguments(new_app):
    app = new_app(grace=0)
    index, calls, gate = indexer(app)
    gate.clear()
    async with app.sending():
        await index.aenqueue(1, "a")
        handle = await index.aenqueue(1, "b")

    async with app:
        await until_async(handle.ajob, lambda _: calls)

    async with app.sending():
        assert await handle.acancel()
        job = await handle.ajob()

    assert (job.state, job.args) == ("cancelled", (1, "b"))


@pytest.mark.parametrize("how", ["cancel", "purge"])
async def test_a_job_that_is_gone_swallows_no_enqueue(new_app, how):
    app = new_app()
    index, calls, _ = indexer(app)
    async with app:
        first = await index.using(debounce=Debounce(ENDLESS, key="page")).aenqueue(1, "a")
        await (first.acancel() if how == "cancel" else app.access_point.resource_manager().purge_queue(new_app.queue))
        assert await (await index.aenqueue(1, "b")).aresult(PATIENCE) == "b"

    assert calls == [(1, "b")]


@pytest.mark.parametrize("limit", [None, Limit(key=lambda page, version: page % 2, concurrency=1)])
async def test_under_races_each_enqueue_is_seen_and_runs_never_overlap(new_app, limit):
    chance = random.Random(0)
    running, seen = set(), defaultdict(list)

    async def index(page: int, version: int) -> int:
        assert page not in running
        assert current_job().attempt == 1
        running.add(page)
        seen[page].append(version)
        await asyncio.sleep(chance.uniform(0, 0.01))  # This is the length of the work.
        running.remove(page)
        return version

    apps = [new_app(concurrency=3), new_app(concurrency=3)]
    tasks = [app.task(name="index", debounce=Debounce(0.005, key="page"), limit=limit)(index) for app in apps]

    async def edit(page):
        handles = []
        for version in range(50):
            handles.append(await chance.choice(tasks).aenqueue(page, version))
            await asyncio.sleep(chance.uniform(0, 0.03))  # This is the pace of the traffic.

        for version, handle in enumerate(handles):
            assert await handle.aresult(PATIENCE) >= version
        assert seen[page] == sorted(set(seen[page]))
        assert len(seen[page]) == len({each.id for each in handles})

    async with apps[0], apps[1]:
        await asyncio.gather(*map(edit, range(4)))


async def test_each_enqueue_restarts_the_delay_until_max_wait_and_nothing_is_left():
    app = oms.App("memory://never-opened")
    index, calls, _ = indexer(app, Debounce(10, key="page", max_wait=30))
    async with TestApp(app) as test:
        for text in "abcd":
            await index.aenqueue(1, text)
            await test.advance(7)
        assert calls == []

        await index.aenqueue(1, "e")
        await test.advance(3)
        assert calls == [(1, "e")]
        assert not any({each.key: each.data for each in test.messages("tasks.default.job-notes")}.values())


async def test_a_ttl_counts_from_the_newest_enqueue():
    app = oms.App("memory://never-opened")
    index, calls, _ = indexer(app, ttl=60)
    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        await manager.pause_group("tasks", "default")
        await index.aenqueue(1, "old")
        await test.advance(100)

        await index.aenqueue(1, "new")
        await manager.resume_group("tasks", "default")
        await test.advance(1)
    assert calls == [(1, "new")]


async def test_a_call_that_no_worker_can_run_is_replaced_by_the_next(new_app):
    app, older = new_app(), new_app()
    index, _, _ = indexer(app)
    outdated = older.task(name="index", debounce=SHORT)(lambda page, colour: None)
    async with app, older.sending():
        parked = await outdated.aenqueue(1, colour="red")
        await until_async(parked.ajob, lambda job: job.error)
        assert await (await index.aenqueue(1, "new")).aresult(PATIENCE) == "new"


async def test_an_interceptor_can_change_the_newest_call(new_app):
    class Redactor(ProducerInterceptor):
        def pre_send(self, message, context):
            message.data = message.data.replace(b"card", b"****")

    app = new_app()
    index, _, _ = indexer(app)
    async with app.sending():
        app._jobs.client()._producer.add_interceptor(Redactor())
        await index.aenqueue(1, "card 1")
        assert (await (await index.aenqueue(1, "card 2")).ajob()).args == (1, "**** 2")


async def test_the_job_carries_the_values_of_the_newest_enqueue():
    app = oms.App("memory://never-opened", before_enqueue=[lambda job: {job.args[1]: "yes"}])
    index, _, _ = indexer(app)
    carried = []

    @app.middleware
    def note(handler):
        async def around(message, context):
            carried.extend(name for name, value in message.properties.items() if value == "yes")
            return await handler(message, context)

        return around

    async with TestApp(app) as test:
        await index.aenqueue(1, "older")
        await index.aenqueue(1, "newer")
        await test.advance(1)
    assert carried == ["newer"]


async def test_without_a_key_only_equal_arguments_form_a_burst():
    app = oms.App("memory://never-opened")
    index, calls, _ = indexer(app, Debounce(10))
    async with TestApp(app) as test:
        await index.aenqueue(1)
        await index.step(page=1, text="").aenqueue()
        await index.aenqueue(2)
        await test.advance(11)
    assert sorted(calls) == [(1, ""), (2, "")]


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda task: Debounce(0), "a millisecond"),
        (lambda task: Debounce(5, max_wait=1), "at least 5"),
        (lambda task: task.using(debounce=5), r"Debounce\(5\)"),
        (lambda task: task.using(debounce=Debounce(5, key="pag")).enqueue(1), r"index\(page, text\)"),
        (lambda task: task.using(unique=True).enqueue(1), "both debounce and unique"),
        (lambda task: task.using(delay=5).enqueue(1), "both debounce and delay"),
        (lambda task: task.step(1).then(task.step(2)).enqueue(), "debounce=None"),
    ],
)
def test_mistakes_are_refused_with_advice(mistake, advice):
    index, _, _ = indexer(oms.App("memory://never-opened"))
    with pytest.raises(oms.OMSRuntimeException, match=advice):
        mistake(index)


@pytest.mark.system("nats")
async def test_other_systems_refuse_limits_and_debouncing_by_name(nats_server):
    app = oms.App(nats_server.url)
    index, _, _ = indexer(app, limit=Limit(concurrency=1))

    problems = " ".join(str(each) for each in await app.check() if each.fatal)
    assert "the limit of index" in problems
    assert "the debounce of index" in problems
    async with app.sending():
        with pytest.raises(oms.OMSUnsupportException, match="debounce needs"):
            await index.aenqueue(1)
