"""Cron functions go on through a deploy, in which workers of a release and of today share their queues."""

import asyncio

import pytest

import openmessaging as oms
from tests import released
from tests.releases.shop import HOUR
from tests.releases.upgrading import on
from tests.waiting import until_async

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", [released.FIFTH], indirect=True)]


@on("directory", "redis", "postgresql")
async def test_a_run_that_a_release_has_failed_gets_its_next_attempt(release, shop):
    async def before(shop):
        import openmessaging as oms

        @shop.app.cron(every=24 * HOUR, skip_if_running=True, retry=oms.Backoff(3, jitter=0))
        async def sweep():
            raise OSError("the disk is full")

        async with shop.app:
            sent = await shop.app.send("cron.sweep", b"", key="run")
            while (await shop.app.handle(sent.message_id).ajob(0.05)).state != "retrying":
                pass
            return sent.message_id

    job_id = release.run(before)

    @shop.app.cron(every=24 * HOUR, skip_if_running=True, retry=oms.Backoff(3, jitter=0))
    async def sweep(job: oms.jobs.JobContext):
        shop.calls.append((job.id, job.attempt > 1))

    async with shop.app:
        job = await until_async(shop.app.handle(job_id).ajob, lambda job: job.ended)

    assert (job.state, job.task) == ("done", "cron.sweep")
    assert job.attempts[0].error == "OSError: the disk is full"
    assert shop.calls == [(job_id, True)]


@on("directory", "redis", "postgresql")
async def test_workers_of_both_versions_share_the_runs_without_overlapping(release, shop):
    async def worker(shop):
        @shop.app.cron(every=0.1, skip_if_running=True)
        async def sweep():
            await shop.app.send("journal", "old begins")
            await asyncio.sleep(0.15)  # The next run must come due meanwhile.
            await shop.app.send("journal", "old ends")

        async with shop.app:
            print("ready")
            await asyncio.Event().wait()

    journal = []

    @shop.app.listener("journal")
    async def note(line: str):
        journal.append(line)

    @shop.app.cron(every=0.1, skip_if_running=True)
    async def sweep():
        await shop.app.send("journal", "new begins")
        await asyncio.sleep(0.15)  # The next run must come due meanwhile.
        await shop.app.send("journal", "new ends")

    async with shop.app:
        await until_async(lambda: "new ends" in journal)
        with release.killed_afterwards(worker):
            together = len(journal)
            await until_async(lambda: len(journal) >= together + 12)

            await shop.app.stop()
            await shop.app.start(only="note")
            await until_async(lambda: journal[-4:] == ["old begins", "old ends"] * 2)

    runs = list(zip(journal[::2], journal[1::2], strict=False))
    assert set(runs) == {("old begins", "old ends"), ("new begins", "new ends")}
