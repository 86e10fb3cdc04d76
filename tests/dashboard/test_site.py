"""The dashboard in a browser, behind the cookie login of a Django site that mounts it as the guide does."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.dashboard.conftest import PICTURES, ROOT
from tests.dashboard.test_access import settle
from tests.dashboard.test_jobs import follow, press, row
from tests.dashboard.test_jobs import shop as shop
from tests.dashboard.test_pages import expect
from tests.test_docs import blocks

pytestmark = pytest.mark.system("chromium")

TASKS = "default%3A%2F%2Ftasks"
PLACES = ["jobs", "tasks", "errors", "workers", "queues", "schedules", "dead-letters"]
PLACES += [f"queues/{TASKS}", f"delayed/{TASKS}", f"dead-letters/{TASKS}/default"]


@contextmanager
def django_site(url, directory):
    """Run the site around the store at a URL, and yield the address of its dashboard."""
    guide = blocks(ROOT / "docs" / "how-to" / "dashboard.md")
    (directory / "urls.py").write_text(next(text for _, _, text in guide if "urlpatterns" in text))

    command = [sys.executable, "-m", "tests.dashboard.django_site", url, directory]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as site:
        try:
            yield f"http://127.0.0.1:{int(site.stdout.readline())}/staff/jobs"
        finally:
            site.kill()


def log_in_to(page, name):
    page.get_by_label("Username").fill(name)
    page.get_by_label("Password").fill(name)
    press(page, "Log in")
    return page


@pytest.fixture
def log_in(visit, shop, tmp_path):
    with django_site(shop.node.url, tmp_path) as http:
        yield lambda name, **options: log_in_to(visit(http=http, **options), name)


def test_an_admin_makes_changes_until_the_login_ends(log_in, shop, tmp_path):
    with log_in("admin", refused="403") as page:
        shop.declines = False
        press(page, "Retry shop.charge")
        expect(row(page, "shop.charge")).to_contain_text("done")

        follow(page, "Queues")
        follow(page, "tasks")
        press(page, "Pause default")
        expect(page.get_by_role("button", name="Resume default")).to_be_visible()

        lines = map(json.loads, (tmp_path / "audit.log").read_text().splitlines())
        changes = [(line["user"], line["operation"], line.get("job")) for line in lines]
        assert changes == [("admin", "retryJob", shop.ids["failed"]), ("admin", "updateGroup", None)]

        page.context.clear_cookies()
        follow(page, "Jobs")
        expect(page.get_by_role("alert")).to_contain_text("you are not signed in")


def test_support_sees_no_way_to_change_anything(log_in, shop):
    with log_in("support") as page:
        expect(page.get_by_text("read-only")).to_be_visible()
        for place in [f"jobs/{shop.ids['failed']}", *PLACES]:
            title = page.title()
            page.goto(f"{page.url.partition('#')[0]}#/{place}")
            expect(page).not_to_have_title(title)
            settle(page)
            expect(page.locator(".failure, [type=checkbox], button:not(.tabs *, [role=search] *)")).to_have_count(0)
        page.screenshot(path=PICTURES / "read-only.png")


def test_a_customer_sees_nothing(log_in):
    with log_in("customer", refused="40[34]") as page:
        expect(page.locator("body")).to_contain_text("you are not signed in with an account that may see")
