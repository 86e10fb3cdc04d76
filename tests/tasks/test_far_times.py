"""Times that are far off are refused on every store, and those that an earlier release has stored do no harm."""

import asyncio
import json
import math
from datetime import UTC, datetime

import httpx
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from starlette.applications import Starlette
from starlette.routing import Mount

import openmessaging as oms
from openmessaging.cli.job import command
from openmessaging.dashboard import Dashboard
from openmessaging.model.timing import MAX_SECONDS
from openmessaging.runtime.listener import retry_delay
from openmessaging.tasks.request import single_request
from tests.waiting import PATIENCE

IN_MILLISECONDS = 1_799_000_000_000.0
YEAR_9999 = datetime(9999, 12, 31, tzinfo=UTC)
TOO_FAR = [IN_MILLISECONDS, YEAR_9999.timestamp() + 86_400, math.inf, -math.inf, math.nan]
STORED_DUE_TIMES_MS = [10**14 + 1, int(YEAR_9999.timestamp() * 1000), int(IN_MILLISECONDS * 1000), 9 * 10**18]

on_job_tables = pytest.mark.parametrize(
    "new_app", [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")], indirect=True
)


async def remind():
    return "reminded"


async def store_unchecked(app, task, due_ms):
    """Enqueue a job as 0.5.0 did, which did not check its due time."""
    definition = app.tasks.by_name[task.name]
    options = replace(definition.options, deliver_at=due_ms)
    request = single_request(task.name, definition.parameters, task.step()._parts[0].to_step().call, options, ())
    await app._jobs.run_connected(lambda client: client.enqueue(app.tasks, request))
    return request.steps[0].id


@pytest.mark.parametrize("moment", TOO_FAR, ids=str)
def test_a_task_refuses_a_due_time_before_any_store_is_asked(moment):
    task = oms.App("memory://never-opened").task(remind)
    with pytest.raises(oms.OMSRuntimeException, match="deliver_at") as refusal:
        task.using(deliver_at=moment)
    assert refusal.value.field == "deliver_at"


@pytest.mark.parametrize("moment", TOO_FAR, ids=str)
async def test_messages_and_schedules_refuse_the_same_times(moment, tmp_path):
    async with oms.connect(str(tmp_path)) as access_point, access_point.create_producer() as producer:
        sent = await producer.send("q", b"", delay=60)

        with pytest.raises(oms.OMSRuntimeException, match="deliver_at"):
            await producer.send("q", b"", deliver_at=moment)
        with pytest.raises(oms.OMSRuntimeException, match="deliver_at"):
            await producer.reschedule("q", sent.message_id, deliver_at=moment)
        with pytest.raises(oms.OMSRuntimeException, match="start"):
            await access_point.resource_manager().create_schedule("s", "q", b"", cron="* * * * *", start=moment)


@on_job_tables
async def test_a_job_can_be_parked_until_the_year_9999(new_app):
    app = new_app()
    task = app.task(remind)
    async with app.sending():
        handle = await task.using(deliver_at=YEAR_9999).aenqueue()

        assert (await handle.ajob()).due_at == YEAR_9999
        assert await handle.acancel()


async def test_a_lifetime_beyond_a_century_has_no_end(new_app):
    app = new_app()
    task = app.task(remind)
    async with app:
        for length in (1e15, 1e308, math.inf):
            handle = await task.using(ttl=length, max_processing=length).aenqueue()
            assert await handle.aresult(PATIENCE) == "reminded"


@pytest.mark.parametrize(("asked", "granted"), [(math.inf, MAX_SECONDS), (1e15, MAX_SECONDS), (-1, 0), (5, 5)])
def test_the_delay_of_a_retry_is_brought_into_range(asked, granted):
    assert retry_delay(oms.Retry(asked).delay, None) == granted


@on_job_tables
@pytest.mark.parametrize("due_ms", STORED_DUE_TIMES_MS)
async def test_a_stored_job_that_is_due_too_late_is_listed_read_and_cancelled(new_app, due_ms):
    app = new_app()
    task = app.task(remind)
    site = Starlette(routes=[Mount("/jobs", Dashboard(app, allow=lambda _: True))])
    browser = httpx.AsyncClient(transport=httpx.ASGITransport(site), base_url="http://site/jobs")

    async def oms_job(*words):
        result = await asyncio.to_thread(CliRunner().invoke, command, [*words, "--url", app._given_url])
        assert result.exit_code == 0, result.exception
        return result.stdout

    async with app, browser:
        job_id = await store_unchecked(app, task, due_ms)
        assert await (await task.aenqueue()).aresult(PATIENCE) == "reminded"

        assert job_id in await oms_job("list", "--queue", new_app.queue)
        assert "None" not in await oms_job("show", job_id)
        assert json.loads(await oms_job("show", job_id, "--json"))["state"] == "waiting"

        [listed] = (await browser.get("/v1/jobs", params={"state": "waiting"})).raise_for_status().json()["jobs"]
        assert listed["dueTimestamp"] == pytest.approx(due_ms, rel=1e-12)
        (await browser.get(f"/v1/jobs/{job_id}?explain=true")).raise_for_status()

        await oms_job("cancel", job_id)
        assert (await task.handle(job_id).ajob()).state == "cancelled"
        assert job_id in await oms_job("list", "--queue", new_app.queue)


@pytest.mark.system("postgresql")
@pytest.mark.parametrize("new_app", ["postgresql"], indirect=True)
async def test_the_view_of_jobs_has_a_date_that_every_client_can_read(new_app):
    import psycopg

    app = new_app()
    task = app.task(remind)
    async with app.sending():
        for due_ms in STORED_DUE_TIMES_MS[1:]:
            await store_unchecked(app, task, due_ms)

    async with await psycopg.AsyncConnection.connect(app._given_url.removeprefix("oms:")) as connection:
        rows = await connection.execute("SELECT due_at FROM openmessaging.jobs WHERE queue = %s", [new_app.queue])
        assert await rows.fetchall() == [(YEAR_9999,)] * 3
