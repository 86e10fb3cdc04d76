"""`oms job` and HTTP show and change a workflow as one thing, and run jobs now."""

import asyncio
import json
import sys
import threading
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.cli import job as job_commands
from openmessaging.jobs import Debounce, current_job, group
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.workflows.ending import Ending
from tests.tasks.admin.test_app_scope import browser_of, invoke, oms_job
from tests.waiting import PATIENCE, until_async

HOUR = 3600


@pytest.fixture
def press(new_app, monkeypatch):
    """An app whose pages fail while they are `broken`, and postpone themselves while they are `busy`."""
    app = new_app(grace=0)
    press = SimpleNamespace(app=app, queue=new_app.queue, broken=set(), busy=set())

    @app.task(name="page")
    async def page(number: int, token: SecretStr | None = None) -> int:
        if number in press.busy:
            current_job().postpone(HOUR)
        if number in press.broken:
            raise ValueError(f"page {number} is broken")
        return number

    @app.task(name="bind", queue=f"{new_app.queue}-books")
    async def bind(pages: list[int]) -> int:
        return len(pages)

    press.page, press.bind = page, bind
    press.book = lambda count: group(page.step(each, SecretStr("hunter2")) for each in range(count)).then(bind)
    monkeypatch.setitem(sys.modules, "the_shop", press)
    return press


async def failed_book(press):
    press.broken = {1, 3}
    handle = await press.book(5).aenqueue()
    await until_async(handle.aworkflow, lambda progress: not progress.unfinished)
    press.broken = set()
    return handle


async def test_the_command_shows_and_repairs_a_workflow(press):
    async with press.app:
        handle = await failed_book(press)

        text = (await invoke("show", handle.id, "--limit", "2")).output
        assert "workflow: 3 of 6 done, 3 failed, 0 cancelled, 0 unfinished" in text
        assert "page 1 is broken" in text
        assert "hunter2" not in text

        first = (await oms_job("show", handle.id, "--state", "done", "--limit", "2"))["members"]
        rest = (await oms_job("show", handle.id, "--state", "done", "--after", first["cursor"]))["members"]
        assert [job["arguments"][0] for job in first["jobs"] + rest["jobs"]] == ["0", "2", "4"]
        assert not rest["more"]

        member = first["jobs"][0]["id"]
        assert f"part of the workflow {handle.id}" in (await invoke("show", member)).output
        assert {job["workflow_id"] for job in (await oms_job("list"))["jobs"]} == {handle.id}
        assert handle.id in (await invoke("list", "--task", "page")).output

        assert await oms_job("retry", handle.id) == {"id": handle.id, "retried": True, "jobs": 2}
        assert await handle.aresult(PATIENCE) == 5
        assert await oms_job("retry", handle.id) == {"id": handle.id, "retried": False, "jobs": 0}


@pytest.mark.parametrize("with_app", [True, False])
async def test_the_command_cancels_a_workflow_before_any_worker_has_run(press, with_app):
    where = ["--app", "the_shop:app"] if with_app else ["--url", press.app._given_url]

    async def command(*words):
        result = await asyncio.to_thread(CliRunner().invoke, job_commands.command, [*words, *where, "--json"])
        return json.loads(result.stdout) if result.stdout else result.exception

    async with press.app.sending():
        handle = await press.book(30).aenqueue()
        named = (f"{press.queue}-books", handle.id, "--group", "default")
        shown = await command("show", *named[:2])
        assert (shown["workflow"]["unfinished"], len(shown["members"]["jobs"])) == (31, 20)

        assert await command("cancel", *named) == {"id": handle.id, "cancelled": True, "jobs": 31}
        assert (await command("show", *named))["workflow"]["cancelled"] == 31
        assert {job.state for job in await handle.amembers()} == {"cancelled"}


async def test_a_slow_cancellation_says_that_it_is_at_work(press, monkeypatch):
    monkeypatch.setattr(job_commands, "_QUIET_SECONDS", 0)
    async with press.app.sending():
        handle = await press.book(300).aenqueue()
        result = await invoke("cancel", handle.id)

    assert "still cancelling" in result.stderr
    assert result.stdout == f"cancelled {handle.id} (301 jobs of the workflow)\n"


async def test_http_answers_a_slow_cancellation_and_goes_on_with_it(press, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.admin.workflows._PATIENCE", 0.01)
    answered = threading.Event()
    cancel_entries = Ending._cancel_entries

    async def after_the_answer(*arguments):
        await asyncio.to_thread(answered.wait, PATIENCE)
        return await cancel_entries(*arguments)

    monkeypatch.setattr(Ending, "_cancel_entries", after_the_answer)
    async with press.app.sending(), browser_of(press.app) as browser:
        handle = await press.book(3).aenqueue()
        assert (await browser.post(f"jobs/{handle.id}/cancel")).status_code == 204
        assert (await handle.amembers())[0].state == "waiting"

        answered.set()
        await until_async(handle.amembers, lambda jobs: {job.state for job in jobs} == {"cancelled"})


async def test_a_filter_changes_only_the_jobs_that_match(press):
    async with press.app.sending():
        handle = await press.book(3).aenqueue()
        assert (await oms_job("cancel", "--all", "--task", "bind", "--yes"))["cancelled"] == 1
        assert [job.state for job in await handle.amembers()] == ["waiting"] * 3 + ["cancelled"]

        assert (await oms_job("cancel", handle.id))["cancelled"]
        assert [job.state for job in await handle.amembers()] == ["cancelled"] * 4


async def test_http_shows_repairs_and_cancels_a_workflow(press):
    async with browser_of(press.app) as browser:
        async with press.app:
            handle = await failed_book(press)
            job = (await browser.get(f"jobs/{handle.id}")).json()
            assert job["workflow"] == {"total": 6, "done": 3, "failed": 3, "cancelled": 0, "unfinished": 0}

            answer = await browser.get(f"jobs/{handle.id}/members?state=failed&limit=2")
            failed = answer.json()
            assert [each["arguments"][0] for each in failed["jobs"]] == ["1", "3"]
            assert "hunter2" not in answer.text
            rest = (await browser.get(f"jobs/{handle.id}/members?state=failed&after={failed['cursor']}")).json()
            assert ([each["task"] for each in rest["jobs"]], rest["cursor"]) == (["bind"], None)
            assert (await browser.get(f"jobs/{handle.id}/members?after=nothing")).status_code == 400

            member = (await browser.get(f"jobs/{failed['cursor']}")).json()
            assert (member["workflowId"], member["workflow"]) == (handle.id, None)

            assert (await browser.post("job-retries", json={"ids": [handle.id, member["id"]]})).json()["changed"] == 2
            assert await handle.aresult(PATIENCE) == 5
            assert (await browser.post(f"jobs/{handle.id}/retry")).status_code == 409

            other = await failed_book(press)
            assert (await browser.post(f"jobs/{other.id}/retry")).status_code == 204
            assert await other.aresult(PATIENCE) == 5

        async with press.app.sending():
            one, another = [await press.book(3).aenqueue() for _ in range(2)]
            assert (await browser.post(f"jobs/{one.id}/cancel")).status_code == 204
            assert (await browser.post("job-cancellations", json={"ids": [another.id]})).json()["changed"] == 1
            assert [(await each.aworkflow()).cancelled for each in (one, another)] == [4, 4]


async def test_an_app_does_not_reach_the_steps_in_another_apps_queue(press):
    binder = oms.App(press.app._given_url, tasks={"queue": f"{press.queue}-books"})
    async with press.app.sending(), binder.sending(), browser_of(binder) as browser:
        handle = await press.book(3).aenqueue()

        members = (await browser.get(f"jobs/{handle.id}/members")).json()["jobs"]
        assert [each["task"] for each in members] == ["bind"]
        for path in (f"jobs/{handle.id}/cancel", f"jobs/{handle.id}/retry"):
            assert (await browser.post(path)).status_code == 403
        assert (await browser.post("job-cancellations", json={"ids": [handle.id]})).status_code == 403
        assert (await handle.aworkflow()).unfinished == 4


async def test_one_job_is_run_now(press):
    async with press.app, browser_of(press.app) as browser:
        delayed = await press.page.using(delay=HOUR).aenqueue(1)
        assert await oms_job("run-now", delayed.id) == {"id": delayed.id, "made_due": True}
        assert await delayed.aresult(PATIENCE) == 1
        assert "is done" in (await invoke("run-now", delayed.id)).stderr
        assert (await browser.post(f"jobs/{delayed.id}/run")).status_code == 409
        assert (await browser.post("jobs/nothing/run")).status_code == 404

        press.busy = {2}
        chain = await press.page.step(2).then(press.page).aenqueue()
        [postponed, _] = await chain.amembers()
        await until_async(
            lambda: oms_job("show", postponed.id),
            lambda job: [each["kind"] for each in job["waiting_for"]] == ["postponed"],
        )
        assert "postponed to 2" in (await invoke("list")).stdout
        assert "earlier step" in (await browser.post(f"jobs/{chain.id}/run")).text

        press.busy = set()
        assert (await browser.post(f"jobs/{postponed.id}/run")).status_code == 204
        assert await chain.aresult(PATIENCE) == 2


async def test_a_job_that_was_run_now_waits_only_for_a_worker(press):
    async with press.app.sending():
        delayed = await press.page.using(delay=HOUR).aenqueue(1)
        catalog = Catalog(press.app._jobs.client())
        queue, _ = await catalog.record(delayed.id, press.queue, None)

        assert await catalog.run_now(queue, delayed.id, "default")
        assert [each["kind"] for each in (await oms_job("show", delayed.id))["waiting_for"]] == ["worker"]
        assert (await oms_job("run-now", "--all", "--yes"))["made_due"] == 0


async def test_all_retrying_jobs_are_run_now_after_an_outage(press):
    async with press.app, browser_of(press.app) as browser:
        press.broken = set(range(30))
        patient = press.page.using(retry=oms.Backoff(HOUR, maximum=HOUR))
        handles = [await patient.aenqueue(number) for number in range(30)]
        await until_async(press.app.acount_jobs, lambda counts: counts["retrying"] == 30)
        delayed = await press.page.using(delay=HOUR).aenqueue(40)
        debounced = await press.page.using(debounce=Debounce(HOUR)).aenqueue(41)
        press.broken = set()

        assert "Run 30 job(s) now?" in (await invoke("run-now", "--all", "--state", "retrying", answer="n\n")).output
        made = await oms_job("run-now", "--all", "--state", "retrying", "--yes")
        assert made == {"made_due": 30, "skipped": 0, "more": False}
        assert [await each.aresult(PATIENCE) for each in handles] == list(range(30))
        assert (await delayed.ajob()).state == "waiting"

        result = (await browser.post("job-runs", json={"all": True})).json()
        assert (result["changed"], result["skipped"]) == (1, 1)
        assert await delayed.aresult(PATIENCE) == 40
        assert (await debounced.ajob()).state == "waiting"
