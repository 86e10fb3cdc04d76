"""How long the row of a job keeps its checkpoint."""

import pytest

from tests.drivers.postgresql.jobs import QUEUE, message, open_jobs


@pytest.mark.parametrize(
    ("state", "kept"), [("running", True), ("retrying", True), ("failed", True), ("done", False), ("cancelled", False)]
)
async def test_a_checkpoint_stays_while_its_job_may_run_again(url, state, kept):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"))
        await jobs.claim()
        await jobs.report("a", "running", checkpoint=b"\0\xff")

        await jobs.report("a", state)
        await jobs.send(message("a", **{"task.requeues": 2}))
        await jobs.claim()

        assert await jobs.table.checkpoint(QUEUE, "a") == (b"\0\xff" if kept else b"")


async def test_a_lease_that_has_ended_stores_no_checkpoint(url):
    async with open_jobs(url) as jobs:
        await jobs.send(message("a"))
        await jobs.claim()
        await jobs.report("a", "retrying", checkpoint=b"1")

        assert await jobs.report("a", "running", checkpoint=b"2") == "lost"
        assert await jobs.table.checkpoint(QUEUE, "a") == b"1"
        assert await jobs.table.checkpoint(QUEUE, "unknown") == b""
