"""Retrying and cancelling many jobs."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.admin import bulk
from openmessaging.tasks.admin.bulk import Action, BulkResult, change_by_id, change_matching
from openmessaging.tasks.admin.selection import Selection, select
from openmessaging.tasks.catalog import Catalog
from tests.tasks.admin.conftest import on_every_store
from tests.waiting import ENDLESS, PATIENCE, until_async


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(bulk, "PAGE", 7)
    monkeypatch.setattr(bulk, "_CONCURRENCY", 3)


async def steps(billing, action, **filters):
    cursor = ""
    while cursor is not None:
        step = await change_matching(billing.catalog, action, billing.selection(**filters), cursor)
        cursor = step.cursor
        yield step


@on_every_store
async def test_each_job_is_retried_once_although_it_fails_again_between_the_steps(billing, each_job_store):
    errors = [f"invoice {number}" for number in range(16)]
    async with billing.app:
        await billing.run([*errors, "other"])
        billing.calls.clear()

        retried = 0
        async for step in steps(billing, Action.RETRY, error="ValueError: invoice *"):
            retried += step.changed
            await until_async(lambda retried=retried: len(billing.calls) == retried)
            await until_async(lambda: billing.listed(states=(JobState.FAILED,)), lambda jobs: len(jobs) == 17)

    assert sorted(billing.calls) == sorted(errors)


@on_every_store
@pytest.mark.parametrize("seconds", [0, ENDLESS])
async def test_a_backlog_is_cancelled_before_any_worker_has_run(billing, each_job_store, monkeypatch, seconds):
    monkeypatch.setattr(bulk, "_STEP_SECONDS", seconds)
    async with billing.app.sending():
        await asyncio.gather(*(billing.bill.aenqueue() for _ in range(20)), billing.held.aenqueue())
        assert sum([step.changed async for step in steps(billing, Action.CANCEL, task="bill")]) == 20

        states = Counter((job.task, job.state) for job in await billing.listed())
        assert states == {("bill", "cancelled"): 20, ("held", "waiting"): 1}


async def test_jobs_that_cannot_be_changed_are_skipped(billing):
    async with billing.app:
        done, failed = await billing.run([None, "no"])
        unique = await (await billing.bill.using(unique="key").aenqueue("no")).ajob(PATIENCE)
        holder = await billing.bill.using(unique="key", delay=ENDLESS).aenqueue()

        ids = [done.id, failed.id, failed.id, unique.id, "unknown"]
        assert await change_by_id(billing.catalog, Action.RETRY, ids, billing.queue, None) == BulkResult(1, 3)
        assert await change_by_id(billing.catalog, Action.CANCEL, [done.id, holder.id], None, None) == BulkResult(1, 1)


@pytest.mark.parametrize(("new_app", "each_job_store"), [("directory", "emulated")], indirect=True)
async def test_the_delayed_jobs_of_a_listener_are_cancelled_beyond_the_first_page(new_app, each_job_store):
    app = new_app()

    @app.listener("reminders", keep_results=ENDLESS)
    async def remind(number: int):
        pass

    async with app:
        await asyncio.gather(*(app.send("reminders", number, delay=ENDLESS - number) for number in range(20)))
        reminders = SimpleNamespace(catalog=Catalog(app._jobs.client(), None), selection=Selection)
        assert (await select(reminders.catalog, Selection(queue="reminders", scan=10), 100)).more
        assert sum([step.changed async for step in steps(reminders, Action.CANCEL, queue="reminders")]) == 20
