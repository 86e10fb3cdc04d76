"""A program lists and counts its app's jobs, and asks whether a queue has a worker."""

from datetime import date

import pytest

import openmessaging as oms
from openmessaging.jobs import JobList
from openmessaging.testing import SyncTestApp, TestApp
from tests.waiting import PATIENCE, until_async

NONE = dict.fromkeys(("waiting", "running", "retrying", "done", "failed", "cancelled"), 0)


def declare(app, slow_queue="slow"):
    @app.task(name="day", retry=oms.Backoff(max_delivery=1))
    async def day(number: int) -> date:
        return date(2026, 1, number)

    @app.task(name="report", queue=slow_queue)
    async def report() -> None: ...

    return day, report


async def test_jobs_are_listed_in_pages_and_lead_to_handles(new_app):
    app = new_app()
    slow = f"{new_app.queue}-slow"
    day, report = declare(app, slow)
    async with app.sending():
        assert await app.alist_jobs() == await app.alist_jobs(queue=slow) == JobList([])
        assert await app.acount_jobs() == await app.acount_jobs(queue=slow) == NONE

    async with app:
        for number in (1, 2, 3, 99):
            await (await day.aenqueue(number)).ajob(PATIENCE)
        await report.using(delay=3600).aenqueue()

        assert await app.acount_jobs() == NONE | {"done": 3, "failed": 1, "waiting": 1}
        assert await app.acount_jobs(task="report") == await app.acount_jobs(queue=slow) == NONE | {"waiting": 1}

        first = await app.alist_jobs("done", task=day.name, limit=2)
        rest = await app.alist_jobs("done", before=first.cursor)
        assert [job.result for job in first.jobs + rest.jobs] == [date(2026, 1, number) for number in (3, 2, 1)]
        assert (first.more, rest.more, rest.cursor) == (True, False, None)

        [failed] = (await app.alist_jobs("failed")).jobs
        assert await app.handle(failed.id).aretry() == 1
        [waiting] = (await app.alist_jobs(queue=slow)).jobs
        assert await app.handle(waiting.id).acancel()


async def test_a_worker_is_seen_from_another_app_while_it_runs(new_app):
    worker, site = new_app(), new_app()
    declare(worker, f"{new_app.queue}-slow")

    async with site.sending():
        assert await site.ahas_worker() is False
        async with worker:
            await until_async(site.ahas_worker, lambda answer: answer is True)
            assert await site.ahas_worker(f"{new_app.queue}-other") is False

        await until_async(site.ahas_worker, lambda answer: answer is False)


async def test_a_listener_has_jobs_but_does_not_announce_itself(tmp_path):
    app = oms.App(tmp_path)

    @app.listener("sums", keep_results=60)
    async def add(numbers: list[int]) -> int:
        return sum(numbers)

    async with app:
        await app.job_result((await app.send("sums", [1, 2])).message_id)
        assert [job.result for job in (await app.alist_jobs()).jobs] == [3]
        assert await app.ahas_worker("sums") is None


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"state": "lost"}, "Choose from waiting"),
        ({"limit": 0}, "Give 1 to 1,000"),
        ({"task": print}, "Give its name"),
        ({"before": "nonsense"}, "cursor"),
        ({"queue": "theirs"}, "does not belong to this app"),
    ],
)
async def test_a_wrong_argument_is_explained(tmp_path, arguments, text):
    app = oms.App(tmp_path)
    day, _ = declare(app)
    async with app.sending():
        await day.aenqueue(1)
        with pytest.raises(oms.OMSRuntimeException, match=text):
            await app.alist_jobs(**arguments)


def test_under_the_blocking_test_kit():
    app = oms.App("memory://never-opened")
    day, report = declare(app)
    with SyncTestApp(app):
        day.enqueue(1).result()
        delayed = report.using(delay=3600).enqueue()

        assert app.has_worker() is True
        assert [job.id for job in app.list_jobs("waiting").jobs] == [delayed.id]
        assert app.count_jobs() == NONE | {"done": 1, "waiting": 1}


async def test_under_the_test_kit_for_asyncio():
    app = oms.App("memory://never-opened")
    day, _ = declare(app)
    async with TestApp(app):
        await (await day.aenqueue(1)).aresult()

        assert await app.ahas_worker("slow") is True
        assert [job.args for job in (await app.alist_jobs()).jobs] == [(1,)]


def test_eager_mode_needs_no_worker_and_keeps_no_lists():
    app = oms.App("memory://never-opened", eager=True)
    declare(app)

    assert app.has_worker() is True
    for ask in (app.list_jobs, app.count_jobs):
        with pytest.raises(oms.OMSRuntimeException, match="in eager mode"):
            ask()
