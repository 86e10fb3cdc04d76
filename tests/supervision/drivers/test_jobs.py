"""A worker on Redis goes on after a failure of its job table's tasks."""

import pytest

import openmessaging as oms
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
