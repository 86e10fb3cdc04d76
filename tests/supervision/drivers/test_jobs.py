"""A worker on Redis goes on after a failure of its job table's tasks."""

import pytest

import openmessaging as oms
from tests.waiting import PATIENCE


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
