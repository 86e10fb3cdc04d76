"""Rows, searches, groups of errors and charts."""

import pytest
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.broker.jobs import lookups
from openmessaging.model.jobs.call import TaskCall
from openmessaging.model.jobs.types import Intervals
from openmessaging.tasks.admin import selection
from openmessaging.tasks.admin.selection import error_pattern, select
from openmessaging.tasks.admin.statistics import ErrorGroups, series_by_task
from openmessaging.tasks.by_name import NamedCall, enqueue_by_name
from openmessaging.tasks.directory import Destination
from tests.tasks.admin.conftest import on_every_store
from tests.waiting import ENDLESS, PATIENCE, until_async


@pytest.mark.parametrize(
    ("error", "pattern"),
    [
        ("ValueError: invoice INV-17 of ann.b@example.org\nmore", "ValueError: invoice * of *"),
        ("S3Error: no abcdefab-9dad-11d1-abcd-00c04fd430c8 after 1.5s.", "S3Error: no * after *."),
        ("HTTPError: HTTP 503 for /orders/17", "HTTPError: HTTP 503 for /orders/*"),
        ("KeyError: 'price'", "KeyError: 'price'"),
        (None, "(no error given)"),
    ],
)
def test_a_pattern_drops_what_varies_and_selects_itself(error, pattern):
    assert error_pattern(error) == error_pattern(pattern) == pattern


@on_every_store
async def test_rows_have_short_masked_arguments_in_every_state(billing, each_job_store):
    details = {"token": SecretStr("sesame"), "note": "x" * 500 + "Needle"}
    shown = 'token="**********", note="' + "x" * 73 + "…"
    async with billing.app.sending():
        await billing.bill.using(delay=ENDLESS).aenqueue(**details)
        done = await billing.bill.aenqueue(**details)
        failed = await billing.bill.aenqueue("no", **details)
        expected = sorted([shown, shown, f'"no", {shown}'])
        assert sorted(job.arguments for job in await billing.listed()) == expected

    async with billing.app:
        for handle in (done, failed):
            await until_async(handle.ajob, lambda job: job.ended and job.attempts[0].ended_at)
            [attempt] = (await handle.ajob()).attempts
            [row] = await billing.listed(search=handle.id)
            assert row.run_ms == round((attempt.ended_at - attempt.started_at).total_seconds() * 1000)

        assert sorted(job.arguments for job in await billing.listed(search="needle")) == expected
        assert await billing.listed(search="sesame") == []


@on_every_store
async def test_a_row_masks_the_secrets_that_only_the_worker_knows_of(billing, each_job_store):
    @billing.app.task(name="sign_in")
    async def sign_in(token: SecretStr):
        raise ValueError

    async with billing.app:
        job_id, _ = await enqueue_by_name(
            billing.catalog, NamedCall("sign_in", TaskCall(["sesame"])), Destination(billing.queue)
        )
        await billing.app.job(job_id, wait=PATIENCE)
        assert [job.arguments for job in await billing.listed()] == ['"**********"']


@on_every_store
async def test_large_calls_are_listed_without_arguments(billing, each_job_store):
    async with billing.app.sending():
        for _ in range(5):
            await billing.bill.aenqueue(note="x" * 400_000)
        assert [job.arguments for job in await billing.listed()] == [None] * 5


@on_every_store
async def test_a_search_goes_on_where_it_has_stopped(billing, each_job_store, monkeypatch):
    monkeypatch.setattr(selection, "PAGE", 3)
    monkeypatch.setattr(selection, "SEARCHED", 6)
    async with billing.app.sending():
        wanted = [(await billing.bill.aenqueue(to="ann")).id for _ in range(5)]
        for _ in range(15):
            await billing.bill.aenqueue(to="bob")

        pages = []
        cursor = ""
        while cursor is not None:
            page = await select(billing.catalog, billing.selection(search='to="ann"'), 2, cursor)
            pages.append([job.id for job, _ in page.jobs])
            cursor = page.cursor

    assert pages[0] == []
    assert sorted(job_id for page in pages for job_id in page) == sorted(wanted)


@on_every_store
async def test_a_group_of_errors_selects_exactly_its_jobs(billing, each_job_store):
    async with billing.app:
        await billing.run(["no invoice 1", "no invoice 22", "no invoice 3 yet", None])
        groups = ErrorGroups()
        assert await groups.read(billing.catalog, billing.selection()) is None

        found = [(each.task, each.error, each.count) for each in groups.largest_first()]
        assert found == [("bill", "ValueError: no invoice *", 2), ("bill", "ValueError: no invoice * yet", 1)]
        assert len(await billing.listed(error="ValueError: no invoice *")) == 2


@on_every_store
async def test_a_chart_has_each_job_in_the_interval_of_its_end(billing, each_job_store, monkeypatch):
    monkeypatch.setattr(lookups, "_COUNT_STEP", 2)
    async with billing.app:
        for _ in range(5):
            await billing.run([None, None, None, "no"])

    async with billing.app.sending():
        jobs = await billing.listed()
        start_ms = jobs[-1].since_ms + 1  # The oldest job is left out.
        intervals = Intervals(start_ms, (jobs[0].since_ms - start_ms) // 20 + 1, 20)
        [series] = await series_by_task(billing.catalog, billing.queue, intervals)
        assert await series_by_task(billing.catalog, billing.queue, Intervals(start_ms - 11, 1, 10)) == []

    expected = {"done": [0] * 20, "failed": [0] * 20}
    for job in jobs:
        if job.since_ms >= start_ms:
            expected[job.state][(job.since_ms - start_ms) // intervals.step_ms] += 1
    assert {"done": series.done, "failed": series.failed} == expected


@pytest.mark.parametrize("intervals", [(0, 0, 1), (0, 1, 201), (-1, 1, 1), (0, 1 << 63, 2), (0, -1, -1)])
async def test_the_broker_refuses_invalid_intervals(tmp_path, intervals):
    async with oms.connect(tmp_path) as access_point:
        with pytest.raises(oms.OMSRuntimeException, match="invalid Intervals"):
            await (await access_point.get_driver()).job_timeline("default://tasks", None, Intervals(*intervals))
