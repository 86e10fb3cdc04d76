"""Cron functions, and schedules that an app no longer declares."""

import asyncio
from datetime import datetime
from unittest import mock
from zoneinfo import ZoneInfo

import pytest

import openmessaging as oms
from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.jobs import JobContext, current_job
from openmessaging.model.errors import Code, error
from openmessaging.testing import TestApp
from tests.waiting import until_async


async def test_a_function_runs_by_cron_in_its_zone():
    app, times = oms.App("memory://never-opened"), []

    @app.cron("30 3 * * *", zone="Asia/Tokyo")
    def nightly(message: oms.Message) -> None:
        times.append(datetime.fromtimestamp(message.properties["schedule.time"] / 1000, ZoneInfo("Asia/Tokyo")))

    async with TestApp(app) as test:
        await test.advance(2 * 86_400)
    assert [(each.hour, each.minute) for each in times] == [(3, 30)] * 2


@pytest.mark.parametrize(("skips", "made"), [(True, [4]), (False, [0, 1, 2, 3, 4])])
async def test_runs_that_piled_up(skips, made):
    app = oms.App("memory://never-opened")

    @app.cron(every=10, skip_if_running=skips)
    async def tick() -> None: ...

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        await manager.pause_group("cron.tick", "default")
        await test.advance(55)
        await manager.resume_group("cron.tick", "default")
        await test.advance(1)
        assert [call.message.offset for call in test.calls(tick)] == made


async def test_runs_do_not_overlap_in_several_workers(tmp_path):
    running, may_end = [], asyncio.Event()

    def worker():
        app = oms.App(tmp_path)

        @app.cron(every=0.1, skip_if_running=True)
        async def slow(message: oms.Message) -> None:
            running.append(message.offset)
            await may_end.wait()

        return app

    async with worker() as app, worker():
        manager = app.access_point.resource_manager()
        await until_async(lambda: running)
        sent = (await manager.describe_queue("cron.slow")).offsets[0][1]
        await until_async(lambda: manager.describe_queue("cron.slow"), lambda info: info.offsets[0][1] >= sent + 3)
        assert len(running) == 1
        may_end.set()
        await until_async(lambda: len(running) > 1)
    assert running[1] > sent + 3


def test_mistakes_are_named():
    app = oms.App("memory://never-opened")

    def work() -> None: ...

    for wrong in (lambda: app.cron(work), app.cron, lambda: app.cron("* * * * *", every=1), lambda: app.cron(60)):
        with pytest.raises(oms.OMSRuntimeException, match=r"@app\.cron"):
            wrong()
    with pytest.raises(oms.OMSRuntimeException, match="no body"):
        app.cron(every=1)(lambda day: None)
    app.cron(every=1)(work)
    with pytest.raises(oms.OMSRuntimeException, match="name="):
        app.cron(every=2)(work)


async def test_a_start_warns_of_the_apps_own_schedules_that_it_no_longer_declares(tmp_path, caplog):
    async def warnings(title, *names, only=None):
        app = oms.App(tmp_path, title=title)
        app.listener("invoices")(lambda: None)
        for name in names:
            app.cron(every=86_400, name=name)(lambda: None)
        caplog.clear()
        await app.start(only=only)
        await app.stop()
        return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]

    assert await warnings("billing", "nightly") == []
    assert await warnings("billing", "nightly", only="invoices") == []
    assert await warnings("mailer", "digest") == []
    for names in (["renamed"], []):
        assert "oms schedule delete cron.nightly" in (await warnings("billing", *names))[0]
    async with oms.connect(tmp_path) as mq:
        await mq.resource_manager().delete_schedule("cron.nightly")
    assert await warnings("billing", "renamed") == []
    assert "declared by the app 'billing'" in (await warnings("mailer", "digest", "renamed"))[0]


async def test_a_function_keeps_its_defaults_and_its_late_runs_are_dropped():
    app = oms.App("memory://never-opened")

    @app.cron(every=60, ttl=30)
    def clean(message: oms.Message, kind: type = int, **more):
        return kind, more

    async with TestApp(app) as test:
        manager = app.access_point.resource_manager()
        await manager.pause_group("cron.clean", "default")
        await test.advance(190)
        await manager.resume_group("cron.clean", "default")
        await test.settle()
        assert [(call.message.offset, call.result) for call in test.calls(clean)] == [(2, (int, {}))]
    with pytest.raises(oms.OMSRuntimeException, match="more than 0"):
        app.cron(every=60, ttl=0)


async def test_a_run_whose_retry_is_overtaken_ends_as_failed():
    app = oms.App("memory://never-opened")

    @app.cron(every=60, skip_if_running=True, retry=oms.Backoff(90, jitter=0))
    async def backup():
        raise oms.Retry

    async with TestApp(app) as test:
        await test.advance(160)
        job = await app.job(test.calls(backup)[0].message.message_id, queue="cron.backup")
        assert (job.state, job.error) == ("failed", "a newer run has replaced its retry")


async def test_a_run_with_a_checkpoint_is_resumed_although_newer_ones_have_come_due():
    app = oms.App("memory://never-opened")
    seen = []

    @app.cron(every=60, skip_if_running=True, retry=oms.Backoff(90, jitter=0))
    def export(job: JobContext):
        seen.append((job.id, current_job().attempt, job.load_checkpoint(0)))
        if job.attempt == 1:
            job.save_checkpoint(7)
            raise oms.Retry

    async with TestApp(app) as test:
        await test.advance(160)
        job_id = test.calls(export)[0].message.message_id
        assert seen == [(job_id, 1, 0), (job_id, 2, 7)]
        assert (await app.handle(job_id).ajob()).state == "done"


async def test_a_run_that_a_shutdown_has_interrupted_is_resumed_although_newer_ones_have_come_due(tmp_path):
    seen = []

    def worker():
        app = oms.App(tmp_path, grace=0.01)

        @app.cron(every=0.1, skip_if_running=True)
        async def export(job: JobContext) -> None:
            seen.append((job.id, await job.awas_interrupted()))
            await asyncio.Event().wait()

        return app

    async with worker() as app:
        manager = app.access_point.resource_manager()
        await until_async(lambda: seen)
        sent = (await manager.describe_queue("cron.export")).offsets[0][1]
        await until_async(lambda: manager.describe_queue("cron.export"), lambda info: info.offsets[0][1] > sent)

    async with worker():
        await until_async(lambda: len(seen) == 2)
    assert seen == [(seen[0][0], False), (seen[0][0], True)]


@pytest.mark.parametrize(("delay", "state"), [(30, "done"), (90, "failed")])
async def test_a_postponed_run_goes_on_unless_a_newer_one_replaces_it(delay, state):
    app = oms.App("memory://never-opened")

    @app.cron(every=60, skip_if_running=True, retry=oms.Backoff(max_delivery=1))
    async def fetch():
        if not test.calls(fetch):
            current_job().postpone(delay)

    async with TestApp(app) as test:
        await test.advance(61 + delay)
        assert len(test.calls(fetch)) == 2
        assert (await app.handle(test.calls(fetch)[0].message.message_id).ajob()).state == state


async def test_a_function_may_return_messages_and_ignores_the_body_of_its_own():
    app = oms.App("memory://never-opened")

    @app.cron(every=3600)
    async def remind():
        return app.message("reminders", "wake up")

    async with TestApp(app) as test:
        sent = await test.send("cron.remind", "now", properties={"task.name": "another"})
        assert test.sent("reminders") == ["wake up"]
        assert (await app.handle(sent.message_id).ajob()).state == "done"


async def test_each_run_is_made_once_although_the_store_refuses_its_records(caplog):
    app = oms.App("memory://never-opened")

    @app.cron(every=60)
    async def backup(): ...

    def refuse_records(_queues, _draft, records):
        if records:
            raise error(Code.FORBIDDEN, "no right")

    async with TestApp(app) as test:
        await app.access_point.resource_manager().delete_queue("cron.backup.default.job-cancellations")
        with mock.patch.object(JobQueues, "add_records", refuse_records):
            await test.advance(130)
        assert len(test.calls(backup)) == 2
    assert "was not stored" in caplog.text


async def test_an_app_without_results_records_no_runs(tmp_path):
    app = oms.App(tmp_path, tasks={"keep_results": None})
    app.cron(every=60, name="backup")(lambda: None)

    async with app:
        assert not [name for name in await app.access_point.resource_manager().list_queues() if ".job-" in name]
