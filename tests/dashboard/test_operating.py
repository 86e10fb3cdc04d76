"""The questions of an operator: since when a task fails, whether the workers suffice, and where the messages went."""

import re
import threading
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.testing.servers import SYSTEMS
from tests.dashboard.conftest import PICTURES
from tests.dashboard.test_access import PHONE, settle, violations
from tests.dashboard.test_jobs import follow, press, row
from tests.dashboard.test_pages import expect
from tests.dashboard.test_site import django_site, log_in_to
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.tasks.shop import Shop
from tests.waiting import PATIENCE, until

pytestmark = pytest.mark.system("chromium")


@pytest.fixture
def node():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as running:
        yield running


@pytest.fixture(params=["serve", "postgresql", "redis"])
def shop(request, visit, tmp_path):
    """A shop with two slots. Its `open` returns the dashboard: that of `oms serve`, or else one in a Django site."""
    with ExitStack() as stack:
        stack.enter_context(patch("socket.gethostname", return_value="worker-1"))
        if request.param == "serve":
            node = request.getfixturevalue("node")
            url, page_of = node.url, lambda: visit(http=node.http)
        else:
            url = stack.enter_context(SYSTEMS[request.param]()).url
            http = stack.enter_context(django_site(url, tmp_path))
            page_of = lambda: log_in_to(visit(http=http), "admin")  # noqa: E731

        shop = stack.enter_context(Shop(url, concurrency=2).working())
        shop.open, shop.name = page_of, request.param
        yield shop


def look(page, name):
    """Leave pictures of a page in both themes and on a phone, and check that everybody can use it."""
    wide = {"width": 1200, "height": 700}
    for file, scheme, size in ((name, "light", wide), (f"{name}-dark", "dark", wide), (f"{name}-phone", "dark", PHONE)):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=PICTURES / f"{file}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")
        assert violations(page) == []
    page.set_viewport_size(wide)


def test_a_task_is_seen_to_fail_before_its_attempts_run_out(shop):
    handle = shop.mail.enqueue()
    first = until(handle.job, lambda job: job.state == "retrying").attempts[0]

    with shop.open() as page:
        follow(page, "Jobs")
        press(page, "Run now: shop.mail")
        press(page, "Put away")
        until(handle.job, lambda job: (job.state, job.attempt) == ("retrying", 2))

        follow(page, "Tasks")
        failing = row(page.get_by_role("region", name="Failing tasks"), "shop.mail")
        expect(failing).to_contain_text(f"every attempt since {first.ended_at:%H:%M:%S}")
        expect(failing).to_contain_text("the mail server is away")
        expect(page.get_by_role("img", name="shop.mail: 0 done, 0 failed, 2 retried")).to_be_visible()
        look(page, f"failing-{shop.name}")


@contextmanager
def arriving(task):
    """Enqueue ten jobs a second."""
    stop = threading.Event()

    def send():
        while not stop.wait(0.1):
            task.enqueue()

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_workers_that_do_not_suffice(shop):
    with shop.open() as page:
        follow(page, "Jobs")
        follow(page, "Workers")
        tasks = row(page.get_by_role("region", name="Do the workers suffice?"), "tasks")
        expect(tasks).to_contain_text(re.compile("keeping up.*0 of 2"))

        with arriving(shop.report.using(queue="tasks")):
            expect(tasks).to_contain_text(re.compile(r"falling behind.*2 of 2.*1 worker.*\+\d+/min"))
        worker = page.get_by_role("region", name="Workers", exact=True).get_by_role("row").last
        expect(worker).to_contain_text(re.compile(r"busy2 of 2.*shop\.report.*\d MB"))
        look(page, f"capacity-{shop.name}")


def test_a_queue_without_a_worker(visit, node):
    CLIENT.post(f"{node.http}/v1/jobs", json={"task": "shop.refund", "queue": "urgent"}).raise_for_status()
    with visit("#/workers", http=node.http) as page:
        expect(row(page, "urgent")).to_contain_text("no worker")


def test_a_full_queue_stands_out_and_its_books_add_up(visit, node):
    with blocking.connect(node.url) as access_point:
        manager = access_point.resource_manager()
        manager.create_queue("orders", max_backlog=4)
        manager.update_namespace("default", max_backlog=100, max_backlog_bytes=1_000_000)

        with access_point.create_pull_consumer("orders", group="billing") as consumer:
            access_point.send("orders", "paid")
            consumer.receive(timeout=PATIENCE).ack()
        for _ in range(3):
            access_point.send("orders", "a mistake")
        manager.purge_queue("orders")

        for _ in range(4):
            access_point.send("orders", "open")
        with pytest.raises(oms.OMSRuntimeException, match="is full"):
            access_point.send("orders", "one too many")

        with visit(http=node.http) as page:
            expect(page.get_by_role("alert")).to_contain_text("The queue orders is full")
            follow(page, "Queues")
            expect(row(page.get_by_role("region", name="Queues", exact=True), "orders")).to_contain_text("full")
            expect(row(page, "the namespace default")).to_contain_text(re.compile(r"4 of 100\d+ B of 1.0 MB"))
            look(page, "full-queues")

            page.get_by_role("alert").get_by_role("link").click()
            expect(row(page, "the queue orders").get_by_role("cell")).to_have_text(["4 of 4", "1"])
            expect(page.get_by_role("region", name="Where the messages went").get_by_role("row")).to_have_text(
                [
                    re.compile("Group billing"),
                    "Waiting44",
                    "In flight00",
                    "Settled11",
                    "Dead00",
                    "Dropped: purged33",
                    "Accepted in all88",
                ]
            )
            settle(page)
            look(page, "full-queue")

            manager.update_queue("orders", max_backlog=10)
            expect(page.get_by_role("alert")).to_have_count(0)


def test_a_team_with_only_jobs_gets_no_empty_pages_but_their_addresses_work(visit, node):
    def names(label):
        return page.get_by_role("navigation", name=label, exact=True).get_by_role("link")

    with Shop(node.url).working() as shop, visit("#/queues", http=node.http) as page:
        shop.fill()
        expect(names("Groups of pages")).to_have_text(["Overview", "Jobs", "Queues", "Server"])
        expect(names("Pages")).to_have_text(["All queues", "Dead letters", "Delayed"])

        for name in ("Routes", "Windows", "Pipelines", "Schemas", "Connections", "Users", "Errors", "Schedules"):
            page.goto(f"{node.http}/ui/#/{name.lower()}")
            expect(page.locator("h1")).to_have_text(name)

        with blocking.connect(node.url) as access_point:
            access_point.resource_manager().create_routing("copy", "tasks", ["archive"])
        follow(page, "Queues")
        page.reload()
        expect(names("Pages")).to_have_text(["All queues", "Dead letters", "Delayed", "Routes"])


def test_a_dropped_job_says_why_it_has_ended(shop):
    handle = shop.echo.using(delay=3600).enqueue("later")

    with shop.open() as page:
        follow(page, "Queues")
        follow(page, "tasks")
        page.get_by_role("heading", name="Settings").click()
        press(page, "Drop all messages…")
        press(page, "Drop them")
        expect(page.locator(".said")).to_contain_text("Dropped")

        follow(page, "Jobs")
        page.get_by_label("Or a job's id").fill(handle.id)
        press(page, "Find")
        expect(page.locator(".facts")).to_contain_text(
            re.compile("failed.*it was dropped, because its queue was purged")
        )
        expect(page.locator(".heading").get_by_role("button")).to_have_count(0)
        look(page, f"dropped-{shop.name}")
