"""Unique keys and chosen ids beside races, cancellations, purges and deleted queues."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.broker.jobs.service import JobService
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.interceptors import ConsumerInterceptor
from openmessaging.model.errors import error
from openmessaging.tasks.catalog import Catalog
from openmessaging.testing import TestApp
from tests.servers import memory
from tests.waiting import PATIENCE, until_async


async def test_a_cancelled_job_frees_its_key_while_it_still_runs(app):
    may_end = asyncio.Event()

    @app.task(unique="key")
    async def slow():
        try:
            await may_end.wait()
        finally:
            await may_end.wait()

    async with TestApp(app):
        old = await slow.aenqueue()
        await until_async(old.ajob, lambda job: job.state == "running")
        assert await old.acancel()
        new = await slow.aenqueue()
        may_end.set()
        assert (await new.ajob(wait=60)).state == "done"


async def test_a_purged_job_frees_its_key_and_its_id(app):
    task = app.task(name="one", delay=60, keep_results=1)(lambda: None)
    async with TestApp(app) as test:
        purged = await task.using(unique=True).aenqueue()
        await (await task.using(job_id="a").aenqueue()).acancel()
        await app.access_point.resource_manager().purge_queue("tasks")
        await task.aenqueue()
        assert (await task.using(unique=True).aenqueue()).id != purged.id
        await test.advance(1000)
        await task.using(job_id="a").aenqueue()
        await test.advance(60)
        assert len(test.calls(task)) == 3


async def test_a_retrying_job_is_gone_with_its_queue(tmp_path):
    app = oms.App(tmp_path)

    @app.task
    async def later():
        raise oms.Retry(100)

    async with app:
        handle = await later.aenqueue()
        await until_async(handle.ajob, lambda job: job.state == "retrying")
    async with app.sending():
        await app.access_point.resource_manager().delete_queue("tasks")
        assert (await handle.ajob()).state == "unknown"
        await later.aenqueue()
        assert (await handle.ajob()).state == "unknown"


async def test_only_one_of_racing_senders_gets_an_id(app):
    task = app.task(name="one", queue=["tasks", "fast"])(lambda n: n).using(job_id="pay-7")
    async with TestApp(app) as test:
        ends = await asyncio.gather(*map(task.aenqueue, range(4)), return_exceptions=True)
        assert sum(isinstance(each, oms.OMSDestinationException) for each in ends) == 3
        with pytest.raises(oms.OMSDestinationException):
            await task.using(queue="fast").aenqueue(4)
        await test.settle()
        assert len(test.calls(task)) == 1


async def test_deleted_notes_are_made_again_as_a_table(app):
    task = app.task(name="one", delay=60)(lambda: 1)
    async with TestApp(app) as test:
        handle, manager = await task.aenqueue(), app.access_point.resource_manager()
        await manager.delete_queue("tasks.default.job-notes")
        await test.advance(60)
        assert (await handle.aresult(0), len(test.calls(task))) == (1, 1)
        assert (await manager.describe_queue("tasks.default.job-notes")).config["compact"]


async def test_a_worker_makes_a_table_of_notes_that_have_other_settings(app):
    app.task(name="one")(lambda: 1)
    app.queue("tasks.default.job-notes", retention="keep", retention_age=60)
    async with TestApp(app):
        assert (await app.access_point.resource_manager().describe_queue("tasks.default.job-notes")).config["compact"]


async def test_a_job_that_fails_before_its_call_has_the_retries_of_its_task(app):
    class Refusing(ConsumerInterceptor):
        def pre_receive(self, message, context):
            raise ValueError

    task = app.task(name="one")(lambda: 1)
    async with TestApp(app) as test:
        [consumer] = app.running.consumers.values()
        consumer.add_interceptor(Refusing())
        handle = await task.step().then(task.step()).aenqueue()
        await test.advance(11)
        assert ((await handle.ajob()).state, len(test.dead_letters("tasks"))) == ("failed", 1)


async def test_a_retry_by_hand_respects_and_holds_the_unique_key():
    app = oms.App(memory())

    @app.task(unique=True)
    async def refresh():
        raise oms.Reject

    async with app:
        catalog = Catalog(app.running.jobs)
        failed = await refresh.aenqueue()
        queue, _ = await catalog.find(failed.id, None, None, PATIENCE)
        await app.access_point.resource_manager().pause_group("tasks", "default")

        successor = await refresh.aenqueue()
        with pytest.raises(oms.OMSRuntimeException, match=f"the job {successor.id} with the same key"):
            await catalog.retry(queue, failed.id)

        await successor.acancel()
        assert await catalog.retry(queue, failed.id)
        assert (await refresh.aenqueue()).id == failed.id


async def test_a_sender_that_may_not_create_queues_sees_its_job_before_any_worker_has_run(monkeypatch):
    async def forbid(*_):
        raise error(1403, "no right to manage")

    monkeypatch.setattr(EmbeddedDriver, "create_queue", forbid)
    app = oms.App(memory(), group="shop")
    task = app.task(name="one")(lambda: 1)
    async with app.sending():
        assert (await (await task.aenqueue()).ajob()).state == "waiting"
        with pytest.raises(oms.OMSSecurityException, match="first start a worker"):
            await task.using(unique=True).aenqueue()


async def test_a_wait_for_a_result_outlasts_an_outage(monkeypatch):
    get_job = JobService.get_job
    failures = [error(1503, "no server answers")]

    async def fail_once(*arguments):
        if failures:
            raise failures.pop()
        return await get_job(*arguments)

    monkeypatch.setattr(JobService, "get_job", fail_once)
    app = oms.App(memory())
    task = app.task(name="one", run_in="thread")(lambda: 1)
    async with app:
        assert await (await task.aenqueue()).aresult(PATIENCE) == 1
    assert not failures
