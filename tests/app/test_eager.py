"""The eager mode: `enqueue` runs jobs itself."""

import asyncio
import threading
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from unittest import mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction

import openmessaging as oms
from openmessaging.app.eager import history
from openmessaging.jobs import Debounce, Limit, current_job, group
from openmessaging.testing import SyncTestApp

user = ContextVar("user", default="nobody")


@dataclass
class Order:
    day: date


@pytest.fixture
def app(tmp_path):
    yield oms.App(tmp_path / "store", eager=True)
    assert not (tmp_path / "store").exists()


@pytest.fixture
def invert(app):
    @app.task
    def invert(number):
        return 1 / number

    return invert


def test_a_job_runs_in_this_thread_on_copies_of_its_values(app, invert):
    seen = []

    @app.task(delay=3600)
    def ship(order: Order) -> Order:
        job = current_job()
        job.progress(0.5)
        seen.extend([order, threading.current_thread(), job.id, ship.handle(job.id).job().progress])
        return order

    order = Order(date(2026, 1, 31))
    handle = ship.enqueue(order)
    assert seen == [order, threading.current_thread(), handle.id, 0.5]
    assert handle.result() == ship.handle(handle.id).result() == order
    assert order is not seen[0] is not handle.result()
    assert invert.handle(handle.id).job().state == ship.handle("other").job().state == "unknown"
    assert (handle.cancel(), current_job().id) == (False, "")


def test_what_cannot_travel_is_refused(app, invert):
    with pytest.raises(TypeError):
        invert.enqueue(object())
    with pytest.raises(TypeError):
        app.task(name="odd")(lambda kind=object: kind()).enqueue()


@pytest.mark.parametrize("rules", [{}, {Exception: oms.Reject}])
def test_an_exception_is_raised_with_its_traceback_and_not_retried(app, invert, rules):
    app.rules.update(rules)
    with pytest.raises(ZeroDivisionError) as caught:
        invert.using(job_id="a").enqueue(0)

    job = invert.handle("a").job()
    assert caught.traceback[-1].name == "invert"
    assert (job.state, job.attempt, job.attempts[0].exception) == ("failed", 1, "builtins.ZeroDivisionError")
    assert invert.using(job_id="a").enqueue(2).result() == 0.5


def test_retries_that_are_asked_for_run_at_once(app):
    @app.task(on_error={OSError: oms.Retry}, retry=oms.Backoff(3600, max_delivery=3))
    def flaky(needed):
        if current_job().attempt < needed:
            raise OSError(current_job().attempt)
        return needed

    assert flaky.enqueue(3).result() == 3
    with pytest.raises(OSError, match="3"):
        flaky.enqueue(4)


def ask_again():
    raise oms.Retry


def return_too_much():
    return "x" * (20 << 20)


@pytest.mark.parametrize(
    ("function", "raised"), [(ask_again, oms.Retry), (return_too_much, oms.OMSMessageFormatException)]
)
def test_a_job_fails_as_with_a_worker(app, function, raised):
    task = app.task(function, retry=oms.Backoff(1, max_delivery=2))

    def ending(job):
        return job.state, job.attempt, job.error.partition("the limit is")[0], job.attempts[-1].exception

    with pytest.raises(raised):
        task.using(job_id="a").enqueue()
    eager = ending(task.handle("a").job())

    with SyncTestApp(app, raise_errors=False) as test:
        handle = task.enqueue()
        test.advance(10)
        assert ending(handle.job()) == eager


def test_steps_and_groups(app, invert):
    total = app.task(name="total")(lambda numbers: sum(numbers))
    members = [invert.step(4).then(invert), group([]).then(total), group([invert.step(2)]).then(total)]
    assert group(members).enqueue().result() == [4, 0, 0.5]
    assert group(members).then(total).enqueue().result() == 4.5


def test_a_failed_step_is_raised_after_its_handler(app, invert):
    calls = []
    note = app.task(name="note")(lambda *args: calls.append(args))
    members = group([invert.using(job_id="bad").step(0), note.step("sibling")])
    with pytest.raises(ZeroDivisionError):
        members.then(note.using(job_id="last")).on_failure(note).enqueue()

    assert calls == [("sibling",), ("bad", "ZeroDivisionError: division by zero")]
    assert note.handle("last").job().state == "failed"


@pytest.mark.parametrize("which", ["first", "last"])
def test_cancelling(app, invert, which):
    cancel = app.task(name="cancel")(lambda: app.cancel_job_sync(which))
    handle = cancel.using(job_id="first").step().then(invert.using(job_id="last").step(0)).enqueue()
    assert handle.job().state == "cancelled"


def test_a_unique_key_is_held_while_its_job_runs(app):
    @app.task(unique=True)
    def again():
        return again.enqueue().id

    first, second = again.enqueue(), again.enqueue()
    assert first.result() == first.id != second.id


def test_limits_and_debouncing_hold_nothing_back(app):
    @app.task(limit=Limit(concurrency=1, rate="1/h"), debounce=Debounce(60, key="shop"))
    def count(shop, left):
        return 1 + count.enqueue(shop, left - 1).result(0) if left else 0

    assert count.enqueue("a", 2).result(0) == 2


def test_a_checkpoint_is_refused_where_a_worker_would_refuse_it(app):
    task = app.task(name="export", keep_results=None)(lambda: current_job().save_checkpoint(1))
    with pytest.raises(oms.Reject, match="keep_results=None"):
        task.enqueue()


def test_a_checkpoint_outlasts_a_suspension_and_a_retry(app):
    @app.task
    def export():
        job = current_job()
        page = job.load_checkpoint(0)
        job.save_checkpoint(page + 1)
        if page == 0:
            job.suspend()
        if page == 1:
            raise oms.Retry
        return [page, job.attempt]

    assert export.enqueue().result() == export.enqueue().result() == [2, 2]


def test_endless_enqueuing_is_explained(app):
    @app.task(delay=60)
    def poll():
        poll.enqueue()

    with pytest.raises(oms.OMSRuntimeException, match="25 levels deep"):
        poll.enqueue()


def test_middleware_gets_properties_and_leaves_the_callers_context_alone(app):
    app.before_enqueue(lambda job: {"user": "ann"})

    @app.middleware
    def log_in(handler):
        async def around(message, context):
            user.set(message.properties["user"])
            await message.ack()
            return await handler(message, context)

        return around

    assert (app.task(name="who")(lambda *_: user.get()).enqueue().result(), user.get()) == ("ann", "nobody")


async def test_coroutines_and_aenqueue(app, invert):
    loop = asyncio.get_running_loop()

    @app.task
    async def outer():
        inner = await invert.aenqueue(2)
        return [await inner.aresult(), asyncio.get_running_loop() is loop]

    async with app.sending():
        assert await (await outer.aenqueue()).aresult() == [0.5, True]
        assert outer.enqueue().result() == [0.5, False]
        with pytest.raises(ZeroDivisionError):
            await invert.aenqueue(0)


def test_a_plain_task_may_run_an_event_loop(app, invert):
    @app.task
    def outer():
        return asyncio.run(invert.aenqueue(2)).result()

    assert app.handle(outer.enqueue().id).result() == 0.5


async def test_cancelling_the_caller_ends_its_jobs(app, invert):
    started = asyncio.Event()

    @app.task
    async def hang():
        started.set()
        await asyncio.Event().wait()

    caller = asyncio.create_task(hang.step().then(invert.using(job_id="last")).aenqueue())
    await started.wait()
    caller.cancel()
    assert (await app.job("last", wait=60)).state == "cancelled"
    assert caller.cancelled()


@pytest.mark.parametrize(("limit", "value"), [("MAX_JOBS", 2), ("MAX_BYTES", 25_000)])
def test_old_jobs_are_forgotten(app, monkeypatch, limit, value):
    monkeypatch.setattr(history, limit, value)
    large = app.task(name="large")(lambda: "x" * 10_000)
    handles = [large.enqueue() for _ in range(3)]
    assert [handle.job().state for handle in handles] == ["unknown", "done", "done"]


def test_a_patch_or_a_test_kit_switches_it_off(app, invert):
    with mock.patch.object(app, "eager", False):
        assert not app.eager
    with SyncTestApp(app):
        assert invert.using(delay=60).enqueue(1).job().state == "waiting"
    assert invert.enqueue(1).job().state == "done"


def test_a_worker_warns(caplog):
    oms.App("memory://eager", eager=True).run_sync(once=True)
    assert "app is eager" in caplog.text


@pytest.mark.usefixtures("django_project")
@pytest.mark.parametrize("caller", ["sync", "async", "sync under async"])
@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_job_sees_the_callers_transaction(app, caller, is_coroutine):
    def look():
        connection.cursor().close()
        return connection.in_atomic_block

    async def alook():
        return await sync_to_async(look)()

    async def through_async_middleware():
        return await sync_to_async(task.enqueue)()

    task = app.task(alook if is_coroutine else look)
    callers = {"async": async_to_sync(task.aenqueue), "sync under async": async_to_sync(through_async_middleware)}
    with transaction.atomic():
        assert callers.get(caller, task.enqueue)().result() is True
        assert not connection.closed_in_transaction


@pytest.mark.usefixtures("django_project")
@pytest.mark.parametrize("url", [None, "django://default"])
def test_on_commit_waits_for_the_commit(app, invert, url):
    app.url = url or app.url
    later = invert.using(on_commit=True)
    with transaction.atomic():
        handle = later.enqueue(2)
        assert (handle.job().state, invert.enqueue(1).job().state) == ("unknown", "done")
        with transaction.atomic():
            later.enqueue(0)
            transaction.set_rollback(True)
    assert handle.result() == 0.5
