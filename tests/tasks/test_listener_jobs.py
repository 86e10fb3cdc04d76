"""The state of jobs as an app tells it, on the virtual clock."""

import asyncio
import threading

import msgspec
import pytest

import openmessaging as oms
from openmessaging.app.declare.listener import job_queue
from openmessaging.jobs import Job, JobContext, current_job
from openmessaging.testing import TestApp
from tests.waiting import PATIENCE, until, until_async

DAY = 86_400
TWICE = oms.Backoff(initial=10, maximum=10, jitter=0, max_delivery=2)


class Total(msgspec.Struct):
    amount: int


@pytest.fixture
def app(each_job_store):
    return oms.App("memory://never-opened")


async def start(app, value="x", queue="jobs", **fields):
    return (await app.send(queue, value, **fields)).message_id


async def reaches(app, job_id, state, **where):
    return await until_async(lambda: app.job(job_id, **where), lambda job: job.state == state)


@pytest.mark.parametrize("is_coroutine", [True, False])
async def test_current_job_is_the_listeners_job_and_refuses_to_resume(app, is_coroutine):
    def work(job: JobContext):
        assert current_job() is job
        if job.attempt == 1:
            raise oms.Retry

        for resume in (job.load_checkpoint, lambda: job.save_checkpoint(1), job.suspend):
            with pytest.raises(oms.Reject, match="a listener cannot use"):
                resume()
        return job.id, job.attempt, job.stopping

    async def awork(job: JobContext):
        return work(job)

    app.listener("jobs", keep_results=60, retry=TWICE)(awork if is_coroutine else work)
    async with TestApp(app) as test:
        job_id = await start(app)
        await test.advance(11)
        assert (await app.job(job_id)).result == [job_id, 2, False]


async def test_a_job_waits_runs_is_done_and_expires(app):
    may_end = asyncio.Event()

    @app.listener("jobs", keep_results=60)
    async def add(amount: int, job: JobContext) -> Total:
        job.progress({"of": job.id, "attempt": job.attempt})
        await may_end.wait()
        return Total(amount + 1)

    async with TestApp(app) as test:
        first, second, late = await start(app, 1), await start(app, 2), await start(app, 3, delay=DAY)
        running = await until_async(lambda: app.job(first), lambda job: job.progress)
        assert running == Job(first, "running", 1, {"of": first, "attempt": 1})
        assert [await app.job(each) for each in (second, late)] == [Job(second, "waiting"), Job(late, "waiting")]
        with pytest.raises(oms.OMSTimeOutException, match="still running"):
            await app.job_result(first, timeout=0)
        may_end.set()
        assert await app.job_result(second, Total, timeout=PATIENCE) == Total(3)
        assert await app.job(first) == Job(first, "done", 1, result={"amount": 2})
        assert not await app.cancel_job(first)
        await test.advance(59)
        assert (await app.job(first)).ended
        await test.advance(2)
        assert (await app.job(first)).state == "unknown"
        await test.advance(DAY - 60)
        assert (await app.job(late, Total)).result == Total(4)
        with pytest.raises(oms.OMSDestinationException, match="unknown"):
            await app.job_result(first)


@pytest.mark.parametrize("result", [None, 0, "", "text", b"", b"\xff", [], False, {"a": None}])
async def test_a_result_comes_back_as_it_was(app, result):
    @app.listener("jobs", keep_results=DAY, sends_to="next")
    async def work():
        return result

    async with TestApp(app) as test:
        job = await app.job((await test.send("jobs", "x")).message_id)
        assert (job.state, job.result, type(job.result)) == ("done", result, type(result))
        assert len(test.messages("next")) == (result is not None)


async def test_ids_that_no_job_has(app):
    app.listener("jobs", keep_results=DAY)(lambda: None)
    async with TestApp(app) as test:
        await start(app, delay=10)
        for job_id in ("", "no id", "0" * 32, "\udc80", "x" * 5000, (await test.send("other", 1)).message_id):
            assert (await app.job(job_id, wait=DAY)).state == "unknown"
            assert not await app.cancel_job(job_id)
        with pytest.raises(oms.OMSRuntimeException, match="message_id"):
            await app.job(await app.send("jobs", 1))
        with pytest.raises(oms.OMSDestinationException, match="keeps no results"):
            await app.job("0" * 32, queue="other")


async def test_a_job_is_retried_fails_and_is_redriven(app):
    is_broken = True

    @app.listener("jobs", keep_results=DAY, retry=TWICE)
    async def work() -> str:
        if is_broken:
            raise ValueError("no database")
        return "at last"

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        job_id = (await test.send("jobs", "x")).message_id
        assert await app.job(job_id) == Job(job_id, "retrying", 1, error="ValueError: no database")
        for _ in range(2):
            await test.advance(10)
            assert await app.job(job_id) == Job(job_id, "failed", 2, error="ValueError: no database")
            with pytest.raises(oms.errors.OMSRemoteException, match="no database"):
                await app.job_result(job_id)
            await manager.pause_group("jobs", "default")
            await manager.redrive("jobs", "default")
            assert (await app.job(job_id)).state == "waiting"
            await manager.resume_group("jobs", "default")
            await reaches(app, job_id, "retrying")
        is_broken = False
        await test.advance(10)
        assert await app.job_result(job_id) == "at last"


async def test_failures_that_no_retry_mends(app):
    @app.listener("jobs", keep_results=60)
    async def work(number: int, context: oms.ListenerContext) -> object:
        if number == 1:
            raise oms.Reject("never")
        if number == 2:
            context.ack()
            raise ValueError("after the acknowledgement")
        return object()

    async with TestApp(app) as test:
        ids = [(await test.send("jobs", each)).message_id for each in (b"{", 1, 2, 3)]
        await app.access_point.resource_manager().purge_queue("jobs.default.dead-letter")
        for job_id, why in zip(ids, ["cannot read the body", "never", "after the", "cannot be kept"], strict=True):
            job = await app.job(job_id)
            assert (job.state, job.attempt) == ("failed", 1)
            assert why in job.error
        await test.advance(61)
        assert {(await app.job(each)).state for each in ids} == {"unknown"}


async def test_a_time_limit_is_a_failed_attempt(app):
    @app.listener("jobs", keep_results=DAY, retry=oms.Backoff(200, jitter=0, max_delivery=2), max_processing=200)
    async def hang() -> None:
        await asyncio.sleep(DAY)

    async with TestApp(app) as test:
        job_id = await start(app)
        await test.advance(100)
        assert (await app.job(job_id)).state == "running", "it is renewed"
        await test.advance(110)
        assert "longer than 200 s" in (await reaches(app, job_id, "retrying")).error
        await test.advance(400)
        assert "longer than 200 s" in (await reaches(app, job_id, "failed")).error


async def test_a_job_that_leaves_the_queue_unhandled_says_why_where_the_store_knows(app, each_job_store):
    @app.listener("jobs", keep_results=DAY, retry=TWICE)
    async def work() -> None:
        raise ValueError

    async def assert_dropped(job_id, cause):
        job = await app.job(job_id)
        expected = ("failed", f"it was dropped, because {cause}") if each_job_store == "broker" else ("unknown", None)
        assert (job.state, job.error) == expected

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        retrying = (await test.send("jobs", 1)).message_id
        await manager.pause_group("jobs", "default")
        lasting, brief = await start(app), await start(app, ttl=1)
        await test.advance(2)
        assert [(await app.job(each)).state for each in (retrying, lasting)] == ["retrying", "waiting"]
        await assert_dropped(brief, "its message had expired")

        await manager.purge_queue("jobs")
        for each in (retrying, lasting):
            await assert_dropped(each, "its queue was purged")


async def test_a_job_that_is_cancelled_while_it_waits_never_runs(app):
    @app.listener("jobs", keep_results=60, retry=TWICE)
    async def work(text: str) -> None:
        raise ValueError

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        retrying = (await test.send("jobs", "once")).message_id
        await manager.pause_group("jobs", "default")
        ids = [retrying, await start(app), await start(app, delay=30 * DAY)]
        for _ in range(2):
            assert [await app.cancel_job(each) for each in ids] == [True] * 3
        assert {(await app.job(each)).state for each in ids} == {"cancelled"}
        with pytest.raises(oms.errors.OMSRemoteException, match="cancelled"):
            await app.job_result(ids[1])
        await test.advance(DAY)
        assert {(await app.job(each)).state for each in ids} == {"cancelled"}, "for as long as they are in the queue"
        await manager.resume_group("jobs", "default")
        await test.advance(30 * DAY)
        assert test.received(work) == ["once"]
        assert ((await manager.describe_group("jobs", "default")).lag, test.dead_letters("jobs")) == (0, [])
        assert [each async for each in app.access_point.table("jobs.default.job-cancellations")] == []


async def test_a_running_coroutine_is_cancelled_and_a_thread_can_tell(app):
    cleaned, noticed = asyncio.Event(), threading.Event()

    @app.listener("coroutines", keep_results=DAY, sends_to="next")
    async def wait(job: JobContext) -> None:
        try:
            job.progress(0)
            await asyncio.Event().wait()
        finally:
            cleaned.set()

    @app.listener("threads", keep_results=DAY, sends_to="next")
    def block(job: JobContext) -> str:
        job.progress(0)
        until(lambda: job.cancelled)
        noticed.set()
        return "dropped"

    async with TestApp(app) as test:
        for queue, has_stopped in (("coroutines", cleaned), ("threads", noticed)):
            job_id = await start(app, queue=queue)
            await until_async(lambda: app.job(job_id), lambda job: job.progress == 0)  # noqa: B023 - called at once
            assert await app.cancel_job(job_id)
            assert await app.job(job_id, wait=PATIENCE) == Job(job_id, "cancelled", 1)
            await until_async(has_stopped.is_set)
        await test.advance(3600)
        assert (test.messages("next"), test.dead_letters("threads"), test.dead_letters("coroutines")) == ([], [], [])


@pytest.mark.parametrize("turns", range(5))
async def test_a_job_that_heeds_its_cancellation_before_it_is_interrupted_is_cancelled(app, turns):
    @app.listener("jobs", keep_results=DAY)
    async def heed(context: oms.ListenerContext) -> None:
        context.cancel()
        for _ in range(turns):
            await asyncio.sleep(0)

    async with TestApp(app) as test:
        job_id = await start(app)
        await test.advance(1)
        assert await app.job(job_id) == Job(job_id, "cancelled", 1)


async def test_progress_in_a_tight_loop_writes_few_records(app):
    may_end = asyncio.Event()

    @app.listener("jobs", keep_results=DAY)
    async def count(job: JobContext) -> None:
        for number in range(10_000):
            job.progress(number)
        await may_end.wait()

    async with TestApp(app) as test:
        job_id = await start(app)
        await until_async(lambda: app.job(job_id), lambda job: job.progress == 9_999)
        may_end.set()
        await reaches(app, job_id, "done")
        assert len(test.messages("jobs.default.job-states")) < 20


async def test_each_group_has_its_own_state(app):
    @app.listener("jobs", "mailer", keep_results=DAY)
    async def mail() -> str:
        return "mailed"

    @app.listener("jobs", "billing", keep_results=DAY)
    async def bill() -> None:
        raise oms.Reject("no card")

    @app.listener("*", "audit")
    async def audit() -> None: ...

    async with TestApp(app) as test:
        job_id = (await test.send("jobs", 1)).message_id
        assert (await app.job(job_id, group="mailer")).result == "mailed"
        assert (await app.job(job_id, group="billing")).error == "no card"
        with pytest.raises(oms.OMSRuntimeException, match="mailer and billing"):
            await app.job(job_id)
        late = await start(app, delay=5)
        assert await app.cancel_job(late, group="billing")
        await test.advance(5)
        assert [(await app.job(late, group=each)).state for each in ("mailer", "billing")] == ["done", "cancelled"]
        assert len(test.calls(audit)) == 2, "a pattern does not match the queues of states"


async def test_each_job_of_a_batch_has_its_own_state(app):
    @app.listener("jobs", keep_results=DAY, batch=10, retry=TWICE)
    async def invert(numbers: list[int]) -> list[float]:
        return [1 / each for each in numbers]

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        await manager.pause_group("jobs", "default")
        ids = [each.message_id for each in await app.send([app.message("jobs", n) for n in (1, 0, "x", 2, 8, 4)])]
        await app.cancel_job(ids[4])
        await manager.resume_group("jobs", "default")
        await test.advance(1)
        jobs = [await app.job(each) for each in ids]
        assert [job.state for job in jobs] == ["done", "retrying", "failed", "done", "cancelled", "done"]
        assert [job.result for job in jobs] == [1, None, None, 0.5, None, 0.25]


async def test_without_keep_results_nothing_is_kept(app):
    app.listener("jobs")(lambda: 1)
    async with TestApp(app) as test:
        job_id = (await test.send("jobs", 1)).message_id
        assert await app.access_point.resource_manager().list_queues() == {"default://jobs"}
        with pytest.raises(oms.OMSRuntimeException, match="keep_results=86400"):
            await app.job(job_id)


def test_what_cannot_work_is_refused_at_once(app):
    def work(job: JobContext) -> None: ...

    for queue, options in [("q", {}), ("q", {"keep_results": 1, "batch": 2}), ("q*", {"keep_results": 1})]:
        with pytest.raises(oms.OMSRuntimeException, match="keep_results"):
            app.listener(queue, **options)(work)
    for wrong in (True, 0, -1, float("inf"), "1h"):
        with pytest.raises(oms.OMSRuntimeException, match="keep_results"):
            app.listener("q", keep_results=wrong)(work)


async def test_a_job_whose_ttl_ends_between_two_attempts_has_failed(app):
    @app.listener("jobs", keep_results=DAY, retry=TWICE)
    async def work() -> None:
        raise ValueError("no luck")

    async with TestApp(app) as test:
        job_id = await start(app, ttl=5)
        await test.advance(60)
        job = await app.job(job_id)
        assert (job.state, job.attempt) == ("failed", 1)
        assert job.error == "its ttl has ended before the next attempt, after: ValueError: no luck"


async def test_a_job_is_retrying_for_as_long_as_it_asked(app):
    @app.listener("jobs", keep_results=60)
    async def work() -> None:
        raise oms.Retry(delay=DAY, reason="tomorrow")

    async with TestApp(app) as test:
        job_id = await start(app)
        await test.advance(1)
        store = await app.running.jobs.store()
        await store.prepare(job_queue(app.listeners[0], "default://jobs"), update=True)  # as another worker's start
        await test.advance(DAY - 10)
        assert await app.job(job_id) == Job(job_id, "retrying", 1, error="tomorrow")
