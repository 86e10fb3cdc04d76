"""The runs of cron functions and scheduled tasks, on our own store, PostgreSQL and Redis."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.jobs import JobState, Limit, current_job
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.testing.servers.plugin import serve
from tests import released
from tests.waiting import ENDLESS, PATIENCE, until, until_async

ONCE = oms.Backoff(max_delivery=1)
SERVERS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]


@pytest.fixture(params=["directory", *SERVERS])
def url(request, tmp_path):
    if request.param == "directory":
        yield str(tmp_path)
        return

    for server in serve(request, request.param):
        yield server.url


async def jobs_of(app, state=None):
    listing = await Catalog(app._jobs.client()).page(None, JobFilter(state))
    return listing.jobs


def shop_on(url, runs):
    """Return a new app, as another process would import it, and its task."""
    app = oms.App(url)

    @app.task(name="digest")
    async def digest(user: str) -> None:
        runs.append(user)

    return app, digest


@pytest.mark.parametrize("skips", [False, True])
async def test_a_failed_cron_run_is_listed_and_can_be_retried(url, skips):
    app = oms.App(url)
    failures = [OSError("the disk is full")]

    @app.cron(every=0.3, retry=ONCE, skip_if_running=skips)
    async def backup():
        if failures:
            raise failures.pop()
        return object()  # A result that cannot be stored fails no run.

    async with app:
        [failed] = await until_async(lambda: jobs_of(app, JobState.FAILED), lambda jobs: jobs and jobs[0].task)
        assert (failed.task, failed.error) == ("cron.backup", "OSError: the disk is full")
        await app.access_point.resource_manager().pause_schedule("cron.backup")

        catalog = Catalog(app._jobs.client())
        queue, job = await catalog.find(failed.id, None, None)
        assert "in backup" in job.attempts[0].traceback

        await until_async(lambda: catalog.retry(queue, failed.id))
        jobs = await until_async(lambda: jobs_of(app), lambda jobs: {job.state for job in jobs} == {"done"})
        assert failed.id in [job.id for job in jobs]
        assert {job.task for job in jobs} == {"cron.backup"}
        assert (await app.handle(failed.id).ajob()).state == "done"
        assert (await app.handle("no-such-job").ajob()).state == "unknown"


@pytest.mark.parametrize("run_in", ["thread", "process"])
async def test_a_cron_run_reports_its_progress_and_hears_of_its_cancellation(url, run_in, tmp_path_factory):
    app = oms.App(url)
    notes = tmp_path_factory.mktemp("notes")

    @app.cron(every=ENDLESS, run_in=run_in)
    def export():
        job = current_job()
        job.progress(job.id)
        try:
            until(lambda: job.cancelled)
        finally:
            (notes / str(job.cancelled)).touch()

    async with app:
        handle = app.handle((await app.send("cron.export", b"")).message_id)
        await until_async(handle.ajob, lambda job: job.progress == handle.id)
        assert await handle.acancel()
        await until_async(handle.ajob, lambda job: job.state == "cancelled")
        await until_async((notes / "True").exists)


@pytest.mark.parametrize("way", ["checkpoint", "postpone"])
async def test_a_cron_run_resumes_or_says_why_it_cannot(url, way):
    app = oms.App(url)
    calls = []

    @app.cron(every=ENDLESS)
    async def export():
        calls.append(current_job().attempt)
        if len(calls) > 1:
            return
        if way == "postpone":
            current_job().postpone(0.01)
        await current_job().asave_checkpoint(1)
        current_job().suspend()

    async with app:
        handle = app.handle((await app.send("cron.export", b"")).message_id)
        job = await handle.ajob(PATIENCE)

    if "://" in url:
        assert (job.state, calls) == ("failed", [1])
        assert "only on a directory" in job.error
    else:
        assert (job.state, calls) == ("done", [1, 1])


async def store_occurrences(app, url):
    """Let the schedule `often` send all its jobs while no worker runs, as a server does."""
    async with oms.connect(url) as mq:
        await app.provide(mq)
        return await until_async(lambda: mq.resource_manager().describe_schedule("often"), lambda info: info.over)


async def states_when_ended(app, count):
    def have_ended(jobs):
        return len(jobs) == count and all(job.state in ("done", "failed", "cancelled") for job in jobs)

    return [job.state for job in await until_async(lambda: jobs_of(app), have_ended)]


@pytest.mark.parametrize("is_declared", [True, False])
async def test_catch_up_cancels_no_stored_job(url, is_declared):
    runs = []
    app, digest = shop_on(url, runs)
    app.schedule("often", digest.step("ann"), every=0.2, count=6, catch_up=2)
    sent = (await store_occurrences(app, url)).sent

    if not is_declared:  # The worker finds the schedule only in the store, like one that was added at run time.
        app, _ = shop_on(url, runs)
    async with app:
        assert await states_when_ended(app, sent) == ["done"] * sent
    assert len(runs) == sent


async def test_a_ttl_drops_the_stored_jobs_of_a_schedule(url):
    runs = []
    app, digest = shop_on(url, runs)
    app.schedule("often", digest.using(ttl=0.001).step("ann"), every=0.1, count=3)
    await store_occurrences(app, url)

    async with app:
        assert await states_when_ended(app, 3) == ["failed"] * 3
    assert runs == []


async def test_a_scheduled_job_has_the_key_of_its_limit(tmp_path):
    app = oms.App(tmp_path)
    digest = app.task(name="digest", limit=Limit(key="user", concurrency=1))(lambda user: None)

    async with app.sending():
        await app.aadd_schedule("ann", digest.step("ann"), every=0.1, count=1)
        message = await anext(app.access_point.receive("tasks", timeout=PATIENCE))
        assert message.properties["task.key"] == "ann"


VIEW = """
import sys
import openmessaging as oms

app = oms.App(sys.argv[1])
digest = app.task(name="digest")(lambda user: None)
app.add_schedule("ann", digest.step("ann"), every=0.5)
"""


async def test_a_schedule_is_added_by_another_process_and_outlasts_a_restart(url, caplog):
    runs = []
    app, digest = shop_on(url, runs)

    async with app:
        await asyncio.to_thread(released.run, released.ROOT, "-c", VIEW, url)
        runs.clear()
        await until_async(lambda: len(runs) >= 3)

    runs.clear()
    async with app:
        await until_async(lambda: len(runs) >= 3)

        await app.aadd_schedule("ann", digest.step("anna"), every=0.2)
        await until_async(lambda: "anna" in runs)
        assert [(each.name, each.every) for each in await app.alist_schedules()] == [("ann", 0.2)]

        assert await asyncio.to_thread(app.remove_schedule, "ann")
        assert not await app.aremove_schedule("ann")
        assert await asyncio.to_thread(app.list_schedules) == []
    assert "no longer declares" not in caplog.text


async def test_an_added_schedule_can_take_over_from_a_declared_one(url, caplog):
    old, digest = shop_on(url, [])
    old.schedule("ann", digest.step("ann"), every=ENDLESS)
    async with old:
        with pytest.raises(oms.OMSRuntimeException, match="next start would undo"):
            await old.aremove_schedule("ann")

    new, digest = shop_on(url, [])
    new.schedule("other", digest.step("all"), every=ENDLESS)
    async with new.sending():
        await new.aadd_schedule("ann", digest.step("ann"), every=ENDLESS)
    async with new:
        assert "no longer declares" not in caplog.text


WORKER = """
import sys
import openmessaging as oms

app = oms.App(sys.argv[1])

@app.task
def subscribe():
    app.add_schedule("added", subscribe.step(), every=3600)
    app.schedule("late", subscribe.step(), every=3600)
    print(*(each.name for each in app.list_schedules()), flush=True)

if __name__ == "__main__":
    subscribe.enqueue()
    app.run_sync(once=True)
"""


def test_a_task_adds_schedules_in_a_child_process(url, tmp_path_factory):
    script = tmp_path_factory.mktemp("project") / "worker.py"
    script.write_text(WORKER)
    assert "added late" in released.run(released.ROOT, str(script), url)
