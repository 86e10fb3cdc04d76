"""What is given an app does not reach the jobs, queues and schedules of another app on the same system."""

import asyncio
import json
import sys
import uuid
from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
from click.testing import CliRunner
from starlette.applications import Starlette
from starlette.routing import Mount

import openmessaging as oms
from openmessaging.cli.job import command
from openmessaging.dashboard import Dashboard
from openmessaging.jobs import group
from tests.waiting import PATIENCE, until_async

LAYOUTS = ["namespace", "queue"]
"""What sets the other team's app apart."""


class Team:
    """An app with one task, which fails if it is told to."""

    def __init__(self, url, name, queue, **settings):
        self.app = oms.App(url, tasks={"queue": queue, "retry": oms.Backoff(max_delivery=1)}, **settings)
        self.task = self.app.task(name=f"{name}.work")(self.work)
        self.queue = f"{self.app.namespace}://{queue}"

    async def work(self, fails=False):
        if fails:
            raise ValueError("as told")

    async def fail_one(self):
        async with self.app:
            self.failed = await self.task.aenqueue(True)
            await self.failed.ajob(PATIENCE)

    async def states(self):
        return [(await handle.ajob()).state for handle in (self.failed, *self.waiting)]


@pytest.fixture(params=LAYOUTS)
def two_teams(request, new_app, monkeypatch):
    url = new_app()._given_url
    queue = new_app.queue
    apart = {"namespace": {"namespace": f"hr{uuid.uuid4().hex[:8]}"}, "group": {"group": "hr"}}.get(request.param, {})
    shop = Team(url, "shop", queue)
    hr = Team(url, "hr", f"{queue}-hr" if request.param == "queue" else queue, **apart)
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    return with_jobs(shop, hr, request.param)


@asynccontextmanager
async def with_jobs(shop, hr, layout):
    """Give each team a failed job and some waiting ones. At the end, those of `hr` must be as they were."""
    if layout == "namespace":
        async with shop.app.sending():
            await shop.app.access_point.resource_manager().create_namespace(hr.app.namespace)
    await hr.fail_one()
    await shop.fail_one()

    async with shop.app.sending(), hr.app.sending():
        shop.waiting = [await shop.task.aenqueue() for _ in range(2)]
        hr.waiting = [await hr.task.aenqueue() for _ in range(5)]
        before = await hr.states()
        yield SimpleNamespace(shop=shop, hr=hr, layout=layout)
        assert await hr.states() == before


async def invoke(*words, answer=None):
    return await asyncio.to_thread(CliRunner().invoke, command, [*words, "--app", "the_shop:app"], answer)


async def oms_job(*words):
    result = await invoke(*words, "--json")
    return json.loads(result.stdout) if result.stdout else result.exception


def browser_of(app):
    site = Starlette(routes=[Mount("/jobs", Dashboard(app, allow=lambda _: True))])
    transport = httpx.ASGITransport(site)
    return httpx.AsyncClient(transport=transport, base_url="http://site/jobs/v1", headers={"X-Requested-With": "test"})


async def test_commands_see_only_the_jobs_of_their_app(two_teams):
    async with two_teams as teams:
        shop, hr = teams.shop, teams.hr
        newest = await oms_job("list", "--limit", "2")
        older = await oms_job("list", "--limit", "2", "--before", newest["cursor"])
        assert {job["id"] for job in newest["jobs"] + older["jobs"]} == {
            each.id for each in (shop.failed, *shop.waiting)
        }

        assert [(row["task"], row["waiting"], row["failed"]) for row in await oms_job("count")] == [("shop.work", 2, 1)]
        assert [each["task"] for each in (await oms_job("errors"))["errors"]] == ["shop.work"]
        assert (await oms_job("list", "--task", "hr.work"))["jobs"] == []
        assert (await oms_job("show", hr.failed.id))["state"] == "unknown"


async def test_commands_change_only_the_jobs_of_their_app(two_teams):
    async with two_teams as teams:
        shop, hr = teams.shop, teams.hr
        assert not (await oms_job("cancel", hr.waiting[0].id))["cancelled"]
        assert not (await oms_job("retry", hr.failed.id))["retried"]
        await oms_job("cancel", hr.queue, hr.waiting[0].id, "--group", hr.app.group)

        assert (await oms_job("cancel", shop.waiting[0].id))["cancelled"]
        assert (await oms_job("cancel", "--all", "--yes"))["cancelled"] == 1
        assert (await oms_job("retry", "--all", "--yes"))["retried"] == 1


async def test_a_mounted_dashboard_changes_only_the_jobs_of_its_app(two_teams):
    async with two_teams as teams:
        hr = teams.hr
        async with browser_of(teams.shop.app) as browser:
            assert (await browser.get(f"jobs/{hr.failed.id}")).status_code == 404
            assert (await browser.delete(f"jobs/{hr.failed.id}")).status_code == 404
            assert (await browser.post(f"jobs/{hr.waiting[0].id}/cancel")).status_code == 404
            assert (await browser.post("job-retries", json={"ids": [hr.failed.id]})).json()["changed"] == 0

            assert [each["task"] for each in (await browser.get("job-timeline")).json()["tasks"]] == ["shop.work"]
            assert (await browser.post("job-cancellations", json={"all": True})).json()["changed"] == 2


@pytest.mark.parametrize("two_teams", ["group"], indirect=True)
async def test_in_a_shared_queue_jobs_are_changed_only_for_the_group_of_the_app(two_teams):
    async with two_teams as teams, browser_of(teams.shop.app) as browser:
        hr = teams.hr
        assert {job["group"] for job in (await oms_job("list"))["jobs"]} == {"default"}
        assert (await oms_job("cancel", "--all", "--yes"))["cancelled"] == 2

        await oms_job("cancel", hr.queue, hr.waiting[0].id, "--group", hr.app.group)
        await oms_job("retry", hr.failed.id)
        await browser.delete(f"jobs/{hr.failed.id}")
        await oms_job("cancel", "--all", "--yes", "--task", "hr.work")


@pytest.mark.parametrize("two_teams", [*LAYOUTS, "group"], indirect=True)
async def test_a_mounted_dashboard_changes_no_queue_or_schedule_of_another_app(two_teams):
    async with two_teams as teams:
        shop, hr = teams.shop, teams.hr
        own, other = (f"{name}-{uuid.uuid4().hex}" for name in ("shop", "hr"))
        await shop.app.aadd_schedule(own, shop.task.step(), every=86_400)
        await hr.app.aadd_schedule(other, hr.task.step(), every=86_400)

        namespace, _, queue = hr.queue.partition("://")
        place = {"namespace": namespace}
        group_path = f"queues/{queue}/groups/{hr.app.group}"
        async with browser_of(shop.app) as browser:
            refused = [
                await browser.post(f"queues/{queue}/purge", params=place),
                await browser.delete(f"queues/{queue}", params=place),
                await browser.delete(f"queues/{queue}.{hr.app.group}.dead-letter", params=place),
                await browser.delete(group_path, params=place),
                await browser.post(f"{group_path}/dead-letters/redrive", params=place),
                await browser.delete(f"schedules/{other}"),
                await browser.delete(f"namespaces/{namespace}"),
            ]
            assert {answer.status_code for answer in refused} <= {403, 404}

            groups = (await browser.get("groups")).json()["groups"]
            assert [(each["queue"], each["name"]) for each in groups] == [(shop.queue, "default")]
            queues = (await browser.get("queues")).json()["queues"]
            assert {each["name"].partition(".")[0] for each in queues} == {shop.queue}
            assert (await browser.get("namespaces")).json()["names"] == ["default"]
            assert (await browser.get("namespaces/theirs")).status_code == 404

            assert [each["name"] for each in (await browser.get("schedules")).json()["schedules"]] == [own]
            assert (await browser.delete(f"schedules/{own}")).status_code == 204

            if teams.layout in ("namespace", "queue"):
                assert (await browser.post(f"queues/{shop.queue.partition('://')[2]}/purge")).status_code == 200


@asynccontextmanager
async def with_undeclared_task(new_app, monkeypatch):
    """Yield an app, and the team whose task it lacks: that was removed, is imported later, or is another app's."""
    url = new_app()._given_url
    shop = Team(url, "shop", new_app.queue)
    mail = Team(url, "mail", new_app.queue)
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    await mail.fail_one()

    async with shop.app.sending(), mail.app.sending():
        shop.waiting = [await shop.task.aenqueue()]
        mail.waiting = [await mail.task.aenqueue() for _ in range(3)]
        yield shop, mail


async def test_commands_reach_an_undeclared_task_in_a_queue_of_their_app(new_app, monkeypatch):
    async with with_undeclared_task(new_app, monkeypatch) as (_, mail):
        assert len((await oms_job("list"))["jobs"]) == 5
        assert [(row["task"], row["waiting"]) for row in await oms_job("count")] == [("mail.work", 3), ("shop.work", 1)]
        assert (await oms_job("show", mail.failed.id))["state"] == "failed"

        assert (await oms_job("cancel", mail.waiting[0].id))["cancelled"]
        assert (await oms_job("cancel", "--all", "--yes", "--task", "mail.work"))["cancelled"] == 2
        assert (await oms_job("retry", mail.failed.id))["retried"]


async def test_a_mounted_dashboard_reaches_an_undeclared_task_in_a_queue_of_its_app(new_app, monkeypatch):
    async with with_undeclared_task(new_app, monkeypatch) as (shop, mail), browser_of(shop.app) as browser:
        assert len((await browser.get("jobs")).json()["jobs"]) == 5
        assert (await browser.post("job-retries", json={"ids": [mail.failed.id]})).json()["changed"] == 1

        schedule = f"mail-{uuid.uuid4().hex}"
        await mail.app.aadd_schedule(schedule, mail.task.step(), every=86_400)
        assert (await browser.delete(f"schedules/{schedule}")).status_code == 204
        assert (await browser.post(f"queues/{new_app.queue}/purge")).status_code == 200


async def test_a_bulk_action_skips_an_undeclared_task_and_says_so(new_app, monkeypatch):
    async with with_undeclared_task(new_app, monkeypatch) as (shop, mail):
        asked = await invoke("cancel", "--all", answer="y\n")
        assert "Cancel 1 job(s)?" in asked.stderr
        assert asked.stdout.endswith("cancelled 1, skipped 3\n")
        assert asked.stderr.count("'mail.work'") == 1

        assert (await invoke("retry", "--all")).stdout == "retried 0, skipped 1\n"
        async with browser_of(shop.app) as browser:
            result = (await browser.post("job-cancellations", json={"all": True})).json()
            assert (result["changed"], result["skipped"]) == (0, 3)

        assert await mail.states() == ["failed", "waiting", "waiting", "waiting"]


async def test_a_bulk_action_skips_a_group_of_undeclared_tasks(new_app, monkeypatch):
    async with with_undeclared_task(new_app, monkeypatch) as (shop, mail):
        own = await group([group([shop.task.step()])]).aenqueue()
        other = await group([group([mail.task.step()])]).aenqueue()

        await invoke("cancel", "--all", "--yes")
        assert (await own.ajob()).state == "cancelled"
        assert (await other.ajob()).state == "waiting"


async def test_retrying_all_does_not_warn_about_the_apps_own_failed_group(new_app, monkeypatch):
    shop = Team(new_app()._given_url, "shop", new_app.queue)
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    async with shop.app:
        failed = await group([shop.task.step(True)]).aenqueue()
        assert (await failed.ajob(PATIENCE)).state == "failed"

    async with shop.app.sending():
        result = await invoke("retry", "--all", "--yes")

    assert result.stdout == "retried 1, skipped 1\n"
    assert "does not declare" not in result.stderr


async def test_a_queue_that_may_be_the_apps_is_not_left_out_in_silence(new_app, monkeypatch, caplog):
    url = new_app()._given_url
    shop = Team(url, "shop", new_app.queue)
    mail = Team(url, "mail", f"{new_app.queue}-mail")
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    await mail.fail_one()

    assert mail.queue in (await invoke("list")).stderr
    async with shop.app.sending(), browser_of(shop.app) as browser:
        caplog.clear()
        for _ in range(2):
            assert (await browser.get("jobs")).json()["jobs"] == []
        assert caplog.text.count(mail.queue) == 1


async def test_an_app_that_has_imported_no_task_stays_in_the_queue_that_it_names(two_teams, monkeypatch):
    async with two_teams as teams:
        queue = teams.shop.queue.partition("://")[2]
        bare = oms.App(teams.shop.app._given_url, tasks={"queue": queue})
        monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=bare))
        assert (await oms_job("cancel", "--all", "--yes"))["cancelled"] == 2


async def test_listeners_and_cron_functions_belong_to_their_app(new_app, monkeypatch):
    shop = Team(new_app()._given_url, "shop", new_app.queue)
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    orders = f"{new_app.queue}-orders"

    @shop.app.listener(orders, group="audit", keep_results=60)
    async def audit(body: bytes):
        pass

    @shop.app.cron(every=86_400, name=f"{new_app.queue}-tick")
    async def tick():
        pass

    async with shop.app, browser_of(shop.app) as browser:
        await shop.app.send(orders, b"")
        [job] = (await until_async(lambda: oms_job("list", "--state", "done"), lambda found: found["jobs"]))["jobs"]
        assert job["group"] == "audit"

        [schedule] = (await browser.get("schedules")).json()["schedules"]
        assert schedule["queue"] in [each["name"] for each in (await browser.get("queues")).json()["queues"]]


async def test_a_queue_without_a_worker_has_the_jobs_of_its_app(new_app, monkeypatch):
    shop = Team(new_app()._given_url, "shop", new_app.queue)
    monkeypatch.setitem(sys.modules, "the_shop", SimpleNamespace(app=shop.app))
    async with shop.app.sending():
        await shop.task.aenqueue()
        assert (await oms_job("cancel", "--all", "--yes"))["cancelled"] == 1
