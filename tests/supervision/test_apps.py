"""An app goes on after a failure of its background work, or says that it cannot."""

import asyncio
import os
from unittest import mock

import pytest
from msgspec.structs import replace

import openmessaging as oms
from openmessaging.app.asgi import Endpoints
from openmessaging.app.run import providing
from openmessaging.app.run.supervision import channel, probes, restarting
from openmessaging.model.errors import Code, error
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.streaming.windows.job import Job
from openmessaging.system import supervisor
from openmessaging.tasks import presence
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.worker.metrics import JobTotals
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.plugin import serve
from tests.app.outbox.test_relay import Rows
from tests.app.run.supervision.test_supervisor_channel import Above
from tests.app.run.supervision.test_supervisor_channel import above as above
from tests.app.run.test_stuck import Shop
from tests.platforms import windows_lacks
from tests.runtime.aio.quick import QUICK
from tests.servers import memory
from tests.supervision.faults import ALWAYS
from tests.waiting import ENDLESS, PATIENCE, calls_of, until, until_async


@pytest.fixture
def app(monkeypatch) -> oms.App:
    monkeypatch.setattr(AccessPoint, "intervals", replace(QUICK, recent=0.3, schedules=0.05))
    return oms.App(memory(), grace=0)


async def double(number: int) -> int:
    return 2 * number


async def hang(_: int) -> None:
    await asyncio.sleep(ENDLESS)


async def started(app: oms.App) -> asyncio.Task[None]:
    running = asyncio.create_task(app.run())
    await until_async(app.health, lambda health: health.ready)
    return running


async def test_a_worker_claims_and_cancels_jobs_again(faults, app):
    app.concurrency = 1
    long = app.task(hang)
    short = app.task(double)
    async with app:
        first = await long.aenqueue(1)
        await faults.inject("job-watcher").struck_async()
        await faults.inject("job-claims").struck_async()

        second = await short.aenqueue(2)
        await first.acancel()
        assert await second.aresult(PATIENCE) == 4
        assert app.health().ready


async def test_the_job_of_a_listener_can_still_be_cancelled(faults, app):
    app.listener("work", keep_results=60)(hang)
    async with app:
        sent = await app.send("work", 1)
        await faults.inject("listener-job-watcher").struck_async()

        await app.cancel_job(sent.message_id)
        await until_async(lambda: app.job(sent.message_id), lambda job: job.state == "cancelled")


@windows_lacks("fork")
async def test_a_child_process_that_nobody_watches_is_replaced(faults, app):
    @app.task(name="pid", run_in="process")
    def pid() -> int:
        return os.getpid()

    app.concurrency = 1
    async with app:
        before = await (await pid.aenqueue()).aresult(PATIENCE)
        await faults.inject("child-process").struck_async()
        assert await (await pid.aenqueue()).aresult(PATIENCE) != before


@pytest.mark.system("redis")
async def test_a_second_group_still_gets_delayed_jobs(faults):
    with SYSTEMS["redis"]() as server:
        owner, second = (oms.App(server.url, group=group) for group in ("owner", "second"))
        task = owner.task(double)
        runs = []

        @second.task(name=task.name)
        async def note(number: int) -> None:
            runs.append(number)

        await owner.start()
        await owner.stop()
        async with second, owner.sending():
            await faults.inject("delayed-jobs").struck_async()
            await task.using(delay=0.1).aenqueue(1)
            await until_async(lambda: runs)


async def test_an_outbox_is_still_relayed(faults, app):
    rows = Rows(0)
    app.relay(rows, interval=0.02)
    async with app:
        await faults.inject("outbox-relay").struck_async()
        rows.rows = Rows(3).rows
        await until_async(lambda: not rows.rows)


async def test_routes_are_still_watched(faults, app):
    @app.route("in", "out")
    async def pass_on(message: oms.Message) -> oms.Message:
        return message

    async with app:
        await faults.inject("route-watcher").struck_async()
        await app.access_point.resource_manager().delete_routing("pass_on")
        await until_async(lambda: not app.running.router.running)


async def test_windows_still_close_and_release_their_messages(faults, app):
    app.window("clicks", sends_to="totals", size=10, time="at", idle=None, sql="select count(*) as n from clicks")
    struck = [faults.inject("window-job"), faults.inject("window-heartbeat")]
    async with app:
        for fault in struck:
            await fault.struck_async()

        with calls_of(Job, "_move_groups") as move_groups:
            for at in (1_000, 11_000):
                await app.send("clicks", {"at": at})
            await until_async(lambda: app.running.windows[0].results == 1 and move_groups.called)


async def test_an_app_is_not_ready_until_its_postponed_schedules_have_started(faults, app):
    app.schedule("nightly", app.task(double).step(1), every=ENDLESS)
    full = error(Code.STORAGE_SERVICE_BUSY, "the disk is full")
    with mock.patch.object(providing, "_compare", side_effect=full):
        await app.start()
        await faults.inject("postponed-start").struck_async()
        health = app.health()

    async with app:
        assert (health.live, health.ready) == (True, False)
        assert health.reasons == ["the schedules will start when the store has room"]
        await until_async(app.health, lambda health: health.ready)


@pytest.mark.system("redis")
async def test_a_worker_still_finds_the_first_schedule(faults, request):
    for server in serve(request, "redis"):
        app = oms.App(server.url)
        app.task(double)
        fault = faults.inject("first-schedule")

        async with app:
            await fault.struck_async()
            async with oms.connect(server.url) as mq:
                await mq.resource_manager().create_schedule("beat", "beats", b"", every=1)
            await until_async(app.alist_schedules, lambda found: found[0].sent >= 2)


async def test_a_task_that_keeps_failing_shows_in_probes_and_metrics(faults, app):
    app.relay(Rows(0))
    endpoints = Endpoints(app)
    async with app:
        await faults.inject("outbox-relay", times=3).struck_async(3)

        assert app.health().reasons == ["the background task outbox-relay keeps failing with InjectedError"]
        assert (await endpoints.get("/health/live"))[0] == 503
        assert b'oms_background_failures_total{task="outbox-relay"} 3\n' in (await endpoints.get("/metrics"))[2]
        assert (await probes.get([], JobTotals(), "/health/live"))[0] == 503, (
            "the process that supervises workers counts too"
        )


async def test_run_raises_if_a_task_never_recovers(faults, app, monkeypatch):
    monkeypatch.setattr(supervisor, "LONGEST_PAUSE", 0.01)
    monkeypatch.setattr(supervisor, "RECOVERED_AFTER", 0.5)
    app.relay(Rows(0))
    faults.inject("outbox-relay", times=ALWAYS)

    with pytest.raises(oms.OMSRuntimeException, match="outbox-relay keeps failing"):
        await app.run()


async def test_run_raises_after_the_deletion_of_its_queue(faults, app):
    app.task(double)
    running = await started(app)
    await faults.inject("restart-check").struck_async()

    await app.access_point.resource_manager().delete_queue("tasks")
    with pytest.raises(oms.OMSRuntimeException, match=r"could no longer work: .*was deleted"):
        await running


async def test_run_tells_a_deleted_schedule_from_a_lost_store(faults, app):
    app.schedule("nightly", app.task(double).step(1), every=ENDLESS)
    running = await started(app)
    manager = app.access_point.resource_manager()
    await faults.inject("schedule-check", at="sleep").struck_async()

    await manager.delete_schedule("nightly")
    with calls_of(restarting.RestartCheck, "_has_lost_schedules") as checks:
        await until_async(lambda: checks.call_count >= 2)
    assert app.health().ready

    await manager.delete_queue(providing.OWNERS)
    with pytest.raises(oms.OMSRuntimeException, match="lost the app's schedules"):
        await running


def test_a_worker_goes_on_beating_and_reports_the_failure(faults, above):
    faults.inject("worker-heartbeat", at="_report_failures").struck()

    until(lambda: channel.BackgroundFailures({"worker-heartbeat": 1}) in above.heard[:-1])
    assert above.heard[-1] == channel.Beat()


def test_a_worker_that_cannot_hear_its_supervisor_ends(faults):
    faults.inject("worker-channel", at="_in_loop")
    above = Above()
    above.tell(channel.Get(1, "/health"))

    assert above.orphaned.wait(PATIENCE)


@pytest.mark.slow
def test_oms_run_adds_up_the_failures_of_its_workers(tmp_path):
    source = "from openmessaging.system.supervisor import count_failures\ncount_failures('example')"
    with Shop(tmp_path) as shop:
        shop.run(source, "--workers", "2", "--health", "0")
        expected = 'oms_background_failures_total{task="example"} 2\n'
        metrics = until(lambda: shop.get("/metrics")[1], lambda text: expected in text)
    assert metrics.count("# TYPE") == 1


async def test_a_worker_still_reports_its_memory(faults, app, monkeypatch):
    monkeypatch.setattr(presence, "_RENEWAL", 0.02)
    app.task(double)

    async def reported():
        [worker] = await presence.list_workers(Catalog(app._jobs.client()))
        return worker.report.memory_bytes

    async with app:
        await faults.inject("worker-report").struck_async()
        monkeypatch.setattr("openmessaging.app.run.runner.used_memory", lambda: 1000)
        await until_async(reported, lambda found: found == 1000)
