"""Jobs, workers and schedules, in `oms dashboard` beside a running app."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from pydantic import SecretStr

import openmessaging as oms
from openmessaging.jobs import group
from openmessaging.tasks.store.emulated import store as emulated
from tests.cli.conftest import oms_cli  # noqa: F401 - a fixture
from tests.cli.test_dashboard import started, stop
from tests.dashboard.conftest import PICTURES
from tests.dashboard.test_access import PHONE, settle, sign_in, violations
from tests.dashboard.test_pages import EVIL, expect
from tests.servers import memory, serving
from tests.tasks.shop import ORDER, Shop
from tests.waiting import until

pytestmark = pytest.mark.system("chromium")


@pytest.fixture
def shop():
    with (
        patch("socket.gethostname", return_value="worker-1"),
        serving(memory(), http={"listen": "127.0.0.1:0"}) as node,
        Shop(node.url).working() as running,
    ):
        running.ids, running.node = running.fill(), node
        yield running


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def press(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def follow(page, name):
    page.get_by_role("link", name=name, exact=True).click()


def test_retry_cancel_delete_and_run_now(visit, shop, oms_cli):  # noqa: F811
    oms_cli.env |= {"OMS_URL": shop.node.url, "OMS_DASHBOARD_TOKEN": "s" * 16}
    process, http = started(oms_cli)
    with visit(http=http, refused=re.compile("40[14]")) as page:  # a deleted job may be asked for once more
        sign_in(page, "", "s" * 16)
        pages = ["Jobs", "Queues", "All jobs", "Tasks", "Errors", "Workers", "Schedules"]
        expect(page.get_by_role("navigation").get_by_role("link")).to_have_text(pages)
        press(page, "Cancel shop.report")
        press(page, "Cancel the job")
        expect(row(page, "shop.report")).to_contain_text("cancelled")

        evil = shop.charge.enqueue(EVIL)
        page.get_by_label("Or a job's id").fill(evil.id)
        press(page, "Find")
        expect(page.get_by_role("region", name="Arguments")).to_contain_text("<img src=x")
        expect(page.get_by_role("region", name="Traceback")).to_contain_text("raise ValueError")
        press(page, "Delete…")
        press(page, "Delete it")
        press(page, "Failed 1")
        expect(page.get_by_role("rowheader").get_by_role("link")).to_have_text(["shop.charge"])
        follow(page, "shop.charge")
        expect(page.locator("h1")).to_have_text("shop.charge")
        shop.declines = False
        press(page, "Retry shop.charge")
        expect(page.get_by_role("region", name="Result")).to_have_text(str(ORDER))

        follow(page, "Schedules")
        press(page, "Run now: closing")
        expect(page.get_by_text("Sent the message of closing to tasks")).to_be_visible()
        follow(page, "Workers")
        expect(row(page, "worker-1")).to_contain_text("idle")
        for name in ("Queues", "Dead letters", "Delayed", "Queues", "tasks"):
            follow(page, name)
            expect(page.locator("h1")).to_contain_text(name)
            settle(page)
            expect(page.locator(".failure")).to_have_count(0)
    stop(process)


def test_a_workflow_is_watched_repaired_and_cancelled_as_one(visit, shop):
    members = [shop.charge.step(1), shop.report.step(), *(shop.echo.step(number) for number in range(30))]
    workflow = group(members).then(shop.echo).enqueue()

    with visit("#/jobs?task=shop.report", http=shop.node.http) as page:
        follow(page, "in a workflow")
        bar = page.get_by_role("progressbar", name="Jobs that have ended")
        expect(bar).to_have_attribute("aria-valuetext", "30 of 33 done, 1 failed, 0 cancelled, 2 unfinished")
        expect(page.get_by_role("rowheader")).to_have_count(25)
        page.screenshot(path=PICTURES / "workflow.png", full_page=True)
        assert not violations(page)
        press(page, "Next")
        expect(page.get_by_role("rowheader")).to_have_count(8)

        press(page, "Failed 1")
        follow(page, "shop.charge")
        follow(page, f"the workflow …{workflow.id[-8:]}")
        shop.declines = False
        press(page, "Retry the workflow of shop.echo")
        expect(page.get_by_text("1 job will run again")).to_be_visible()
        expect(bar).to_have_attribute("aria-valuetext", "31 of 33 done, 0 failed, 0 cancelled, 2 unfinished")

        page.locator(".heading").get_by_role("button", name="Cancel the workflow").click()
        press(page, "Cancel all its jobs")
        expect(bar).to_have_attribute("aria-valuetext", "31 of 33 done, 0 failed, 2 cancelled, 0 unfinished")


def test_delayed_and_retrying_jobs_are_run_now(visit, shop):
    with visit("#/jobs", http=shop.node.http) as page:
        press(page, "Run now: shop.echo")
        expect(row(page, '"later"')).to_contain_text("done")

        press(page, "Retrying 1")
        page.screenshot(path=PICTURES / "retrying.png")
        press(page, "Run all 1 now…")
        press(page, "Run 1 job now")
        expect(page.get_by_role("heading", name="Brought forward 1 job")).to_be_visible()
        until(lambda: shop.mail.handle(shop.ids["retrying"]).job().attempt == 2)


def test_the_clock_of_the_browser_does_not_matter(visit, shop):
    with visit("#/workers", http=shop.node.http) as page:
        page.clock.set_system_time(time.time() + 7200)
        follow(page, "All jobs")
        expect(row(page, '"later"')).to_contain_text(re.compile(r"in (59 min|1 h).*Run now"))


def test_an_address_that_was_cut_off_still_shows_a_page(visit, shop):
    with visit("#/jobs/100%", http=shop.node.http, refused="404") as page:
        expect(page.get_by_role("alert")).to_contain_text("the job 100% is unknown")


def test_counts_charts_and_a_search(visit, shop):
    with visit("#/tasks", http=shop.node.http) as page:
        expect(page.get_by_role("img", name="shop.charge: 0 done, 1 failed")).to_be_visible()
        press(page, "Week")
        expect(page.get_by_text("A bar stands for 3 h")).to_be_visible()
        expect(page.get_by_role("img", name="All tasks: 1 done, 1 failed, 1 retried")).to_be_visible()

        follow(page, "1 done of shop.echo")
        expect(row(page, shop.ids["done"][-8:])).to_contain_text(re.compile(r"a\.pdf.*\d m?s"))
        press(page, "All 3")
        page.get_by_label("Contains").fill("LATER")
        press(page, "Find")
        expect(page.get_by_role("rowheader")).to_have_text([re.compile('"later"')])


def test_a_system_without_an_index_says_when_it_cannot_count(visit, shop, monkeypatch):
    monkeypatch.setattr("openmessaging.tasks.client.open_store", emulated.EmulatedJobStore)
    monkeypatch.setattr(emulated, "SCAN", 2)

    with visit("#/jobs", http=shop.node.http, refused="400") as page:
        expect(page.get_by_text("No counts:")).to_contain_text("has no index")
        press(page, "Failed")
        expect(page.get_by_role("rowheader")).to_contain_text([str(ORDER)])
        follow(page, "Tasks")
        expect(page.get_by_role("alert")).to_contain_text("has no index")


def test_a_group_of_errors_is_retried_once(visit, shop):
    handles = [shop.charge.enqueue(number) for number in range(3)]
    until(lambda: all(each.job().ended for each in handles))

    with visit("#/errors", http=shop.node.http) as page:
        press(page, "Retry all: shop.charge ValueError: the card was declined")
        press(page, "Retry 4 jobs")
        expect(page.get_by_role("dialog")).to_contain_text("Retried 4 jobs")
        assert violations(page) == []
        until(lambda: [len(each.job().attempts) for each in handles] == [2, 2, 2])


def test_ticked_rows_and_all_that_match_are_cancelled(visit, shop):
    handles = [shop.charge.using(delay=3600).enqueue(number) for number in range(560)]

    with visit("#/jobs?state=waiting&task=shop.charge", http=shop.node.http) as page:
        press(page, "Older")
        for each in handles[480:482]:
            page.get_by_label(f"Select {each.id}").check()
        press(page, "Cancel 2 selected…")
        press(page, "Cancel 2 jobs")
        press(page, "Close")
        assert [each.job().state for each in handles[479:482]] == ["waiting", "cancelled", "cancelled"]

        press(page, "Cancel all 558…")
        press(page, "Leave them")
        press(page, "Cancel all 558…")
        press(page, "Cancel 558 jobs")
        expect(page.get_by_role("dialog")).to_contain_text("Cancelled 558 jobs")
        assert shop.app.job_sync(shop.ids["waiting"]).state == "waiting"


def test_a_step_links_to_the_one_that_it_waits_for(visit, shop):
    last = shop.mail.step().then(shop.echo).enqueue()

    with visit(f"#/jobs/{last.id}", http=shop.node.http) as page:
        reasons = page.get_by_role("region", name="Waiting for")
        expect(reasons).to_contain_text("the step shop.mail, which is retrying")
        reasons.get_by_role("link").click()
        expect(reasons).to_contain_text("Waiting for attempt 2, until")


def test_backlogs_without_internal_queues(visit, shop):
    with visit(http=shop.node.http) as page:
        expect(page.get_by_role("region", name="Waiting work").get_by_role("link")).to_have_text(
            ["slow.reports", "tasks"]
        )
        follow(page, "Queues")
        expect(page.locator("h1")).to_have_text("Queues")
        expect(page.get_by_role("rowheader")).to_have_text(["slow.reports", "tasks"])
        expect(row(page, "tasks").get_by_role("cell").first).to_have_text("1")
        page.screenshot(path=PICTURES / "queues-of-jobs.png")
        page.get_by_role("heading", name="Internal queues").click()
        expect(page.get_by_role("link", name="tasks.default.job-states")).to_be_visible()


def test_pictures_and_access(visit, shop):
    places = {name: f"#/{name}" for name in ("jobs", "tasks", "errors", "workers")}
    places |= {"job": f"#/jobs/{shop.ids['failed']}", "retrying": f"#/jobs/{shop.ids['retrying']}"}
    for name, path in places.items():
        with visit(path, http=shop.node.http) as page:
            settle(page)
            for file, scheme, size in (
                (f"docs-{name}", "light", {"width": 1200, "height": 600}),
                (f"{name}-phone", "dark", PHONE),
            ):
                page.set_viewport_size(size)
                page.emulate_media(color_scheme=scheme)
                page.screenshot(path=PICTURES / f"{file}.png", full_page=True)
                assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")
                assert violations(page) == []


def test_the_page_of_a_job_masks_its_secrets(visit):
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node:
        app = oms.App(node.url)

        @app.task
        async def renew(token: SecretStr) -> SecretStr:
            return token

        with ThreadPoolExecutor() as threads:  # Playwright's event loop runs in this thread.
            job = threads.submit(renew.enqueue, SecretStr("sesame")).result()
            threads.submit(app.run_sync, once=True).result()

        with visit(f"#/jobs/{job.id}", http=node.http) as page:
            expect(page.get_by_role("region", name="Arguments")).to_contain_text("**********")
            expect(page.get_by_role("region", name="Result")).to_contain_text("**********")
            assert "sesame" not in page.content()
