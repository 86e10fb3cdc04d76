"""The dashboard in a real Chromium, on a node of this process with 20,000 flights in it and traffic going on.

Needs Chromium (CHROMIUM says where, else it is looked for by its names).
"""

import os
import re
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from openmessaging import blocking as oms
from openmessaging.demo.data import Flight, read
from openmessaging.testing.servers import Missing
from tests.server.http.callbacks.receiver import Receiver
from tests.server.http.callbacks.test_manager import section
from tests.server.http.clients import CLIENT
from tests.servers import Serving, serving
from tests.waiting import PATIENCE

ROOT = Path(__file__).parent.parent.parent
PICTURES = ROOT / "build" / "dashboard"
# Nothing of the browser's own may reach for the network; in a container it has no sandbox.
OPTIONS = (
    "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync",
)  # fmt: skip
CALLS = 8
PATIENCE_MS = 1000 * PATIENCE
"""The machine may be busy."""


def chromium() -> str | None:
    names = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
    return os.environ.get("CHROMIUM") or next(filter(None, map(shutil.which, names)), None)


@pytest.fixture(scope="module")  # another module may run a loop of its own, and counts threads
def browser():
    path = chromium()
    if path is None:
        raise Missing("there is no Chromium: apt-get install chromium, or say where with CHROMIUM=/path")
    from playwright.sync_api import sync_playwright

    with sync_playwright() as running:
        started = running.chromium.launch(executable_path=path, args=list(OPTIONS))
        yield started
        started.close()


def message(producer: oms.Producer, flight: Flight) -> oms.Message:
    body = (
        f'{{"date": "{flight.date}", "delay": {flight.delay}, "distance": {flight.distance}, '
        f'"origin": "{flight.origin}", "destination": "{flight.destination}"}}'
    )
    properties = {"delay": flight.delay, "distance": flight.distance, "late": flight.late}
    return producer.create_message("flights", body.encode(), message_key=flight.origin, properties=properties)


def fill(access_point: oms.AccessPoint, flights: list[Flight]) -> None:
    """Flights; a group that is behind, with dead letters; delayed calls; schedules; a route."""
    manager = access_point.resource_manager()
    manager.create_queue("flights", 2)
    manager.create_routing("late", "flights", ["late-flights"], ["filter late = TRUE", "set hours = delay / 60"])
    manager.create_schedule("timetable-for-next-year", "reports", "", cron="0 3 1 1 *", zone="Europe/Berlin")
    manager.create_schedule("weather", "reports", "", every=5_400, count=12)
    with access_point.create_producer() as producer:
        for at in range(0, len(flights), 2_000):
            producer.send([message(producer, flight) for flight in flights[at : at + 2_000]])
        for number in range(CALLS):
            delay = 3_600.0 + 60 * number
            producer.send(producer.create_message("calls", b"Boarding", message_key=f"gate-{number}", delay=delay))
    with access_point.create_pull_consumer("flights", group="board") as consumer:
        for received in consumer.batch_receive(500, timeout=PATIENCE):
            if int(received.properties["delay"]) > 120:
                received.reject("later than two hours: ask the passengers")
            else:
                received.ack()
        consumer.flush()
    manager.limit_group("flights", "board", "100/m")
    manager.pause_group("flights", "board")


def traffic(url: str, flights: list[Flight], stop: threading.Event) -> None:
    """Some flights more, several times a second, of which a group keeps up with most."""
    with (
        oms.connect(url) as access_point,
        access_point.create_producer() as producer,
        access_point.create_pull_consumer("flights", group="statistics") as consumer,
    ):
        at = 0
        while not stop.wait(0.2):
            more = 20 + at * 7 % 60
            producer.send([message(producer, flight) for flight in flights[at : at + more]])
            at = (at + more) % (len(flights) - 100)
            for received in consumer.batch_receive(500, timeout=0.1):
                received.ack()


def call_back(http: str, receiver: Receiver) -> None:
    """Two callbacks: one whose receiver takes late flights, one whose receiver fails."""
    receiver.answer = lambda call: (500 if call.fields["x-oms-consumerid"] == "lounge" else 204, {})
    for group in ("lounge", "desk"):  # what fails makes little traffic while the other one proves itself
        path = f"{http}/v1/queues/late-flights/groups/{group}/callback"
        CLIENT.put(path, json={"url": f"{receiver.url}&for={group}"}).raise_for_status()


@pytest.fixture(scope="module")  # another module may run a loop of its own, and counts threads
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Serving]:
    flights = read(None)
    store = f"oms:embedded://{tmp_path_factory.mktemp('dashboard')}/store"
    stop = threading.Event()
    with oms.connect(store, {"flush": "never"}) as access_point:
        fill(access_point, flights)
    receiver = Receiver()
    with (
        closing(receiver),
        serving(store, {"flush": "never"}, http={"listen": "127.0.0.1:0"}, callbacks=section()) as node,
    ):
        call_back(node.http, receiver)
        thread = threading.Thread(target=traffic, args=(node.url, flights, stop))
        thread.start()
        try:
            yield node
        finally:
            stop.set()
            thread.join()


@pytest.fixture
def visit(browser, request: pytest.FixtureRequest) -> Iterator[Callable]:
    """Opens a page of the dashboard; what the browser complains about, a breach of the security policy too, fails.

    A module that visits `broker` must use that fixture itself: a store that is first opened within a test ends with it.
    """
    contexts, complaints = [], []

    def opened(path="", width=1200, height=800, scheme="light", http="", refused=None):
        def heard(text: str) -> None:
            # The browser notes each answer that is an error.
            if refused is None or not re.search(f"status of (?:{getattr(refused, 'pattern', refused)})", text):
                complaints.append(text)

        size = {"width": width, "height": height}
        context = browser.new_context(viewport=size, color_scheme=scheme, timezone_id="UTC", reduced_motion="reduce")
        context.set_default_timeout(PATIENCE_MS)
        contexts.append(context)
        page = context.new_page()
        page.on("console", lambda said: heard(said.text) if said.type in ("error", "warning") else None)
        page.on("response", lambda got: complaints.append(f"{got.url}: {got.text()}") if got.status >= 500 else None)
        page.on("pageerror", lambda failure: heard(str(failure)))
        page.goto(f"{http or request.getfixturevalue('broker').http}/ui/{path}")
        return page

    yield opened
    for context in contexts:
        context.close()
    assert complaints == []
