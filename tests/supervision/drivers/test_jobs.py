"""A worker goes on after a failure of its job store's background tasks."""

import pytest

import openmessaging as oms
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.intervals import Intervals
from tests.waiting import PATIENCE, until_async


@pytest.mark.system("redis")
@pytest.mark.parametrize(
    ("name", "at"), [("redis-job-signals", "read"), ("redis-job-mover", "read"), ("redis-job-cleaner", None)]
)
async def test_jobs_are_still_done(faults, server, queue, name, at):
    app = oms.App(server.url, server.attributes)

    @app.task(queue=queue)
    async def double(number: int) -> int:
        return 2 * number

    at_start = faults.inject(name, at=at)
    async with app:
        assert await (await double.aenqueue(1)).aresult(timeout=PATIENCE) == 2
        await at_start.struck_async()

        assert await (await double.aenqueue(2)).aresult(timeout=PATIENCE) == 4


@pytest.mark.system("redis")
async def test_a_worker_is_still_listed(faults, server, queue):
    app = oms.App(server.url, server.attributes)
    app.task(name="idle", queue=queue, run_in="thread")(lambda: None)

    at_start = faults.inject("worker-presence", at="announce")
    async with app:
        await at_start.struck_async()
        table = (await app.access_point.get_driver()).job_table
        await until_async(lambda: table.workers(app.access_point.full(queue)))


@pytest.mark.system("nats")
async def test_a_purged_job_is_still_forgotten(faults, server, queue, tmp_path, monkeypatch):
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(sweep=0.2))
    app = oms.App(server.url, server.attributes, state_url=tmp_path)
    idle = app.task(name="idle", queue=queue, run_in="thread")(lambda: None)
    async with app.sending():
        purged = await idle.aenqueue()
        await app.access_point.resource_manager().purge_queue(queue)

    at_start = faults.inject("job-sweeper")
    async with app:
        await at_start.struck_async()
        await until_async(purged.ajob, lambda job: job.state == "unknown")


async def test_a_paused_worker_still_ends_expired_jobs(faults, tmp_path, monkeypatch):
    monkeypatch.setattr(AccessPoint, "intervals", Intervals(upkeep=0.1))
    app = oms.App(tmp_path)
    late = app.task(name="late", run_in="thread", ttl=0.1)(lambda: None)

    at_start = faults.inject("job-upkeep")
    async with app:
        await at_start.struck_async()
        await app.access_point.resource_manager().pause_group("tasks", "default")
        await late.aenqueue()
        await until_async(app.acount_jobs, lambda counts: counts["failed"] == 1)
