"""The pages of pipelines and schemas."""

import json

import pytest

from tests.dashboard.conftest import PICTURES
from tests.dashboard.test_access import PHONE, settle, violations
from tests.dashboard.test_pages import expect
from tests.server.http.clients import client_of
from tests.server.http.connect.helpers import BEHIND, PIPELINES, failing, until_answer, working
from tests.servers import memory, serving

pytestmark = [pytest.mark.system("chromium"), pytest.mark.usefixtures("broker")]


@pytest.fixture(scope="module")
def broker():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node:
        yield node


@pytest.fixture
def client(broker):
    with client_of(broker) as made:
        yield made


def check_layout(page, name):
    settle(page)
    for suffix, size in (("phone", PHONE), ("light", {"width": 1200, "height": 600})):
        page.set_viewport_size(size)
        page.screenshot(path=PICTURES / f"{name}-{suffix}.png", full_page=True)
        assert page.evaluate("() => document.documentElement.scrollWidth") <= size["width"], "it scrolls sideways"
    assert violations(page) == []


def test_a_failed_pipeline_is_found_restarted_and_paused(visit, broker, client, tmp_path):
    def reaches(state):
        until_answer(client, f"{PIPELINES}/orders/status", lambda status: status["state"] == state)

    page = visit("#/pipelines")
    expect(page.get_by_text("oms connect apply")).to_be_visible()
    check_layout(page, "no-pipelines")
    client.put(f"{PIPELINES}/flights", json=BEHIND).raise_for_status()
    client.put(f"{PIPELINES}/orders", json=failing(tmp_path / "password")).raise_for_status()
    with working(broker.url):
        reaches("FAILED")
        assert "pipelines" not in page.request.get(f"{broker.http}/v1/dashboard/empty-pages").json()["pages"]
        expect(page.get_by_role("table", name="Pipelines").get_by_role("row").nth(1)).to_contain_text("ordersfailed")
        expect(page.get_by_role("table", name="Workers")).to_contain_text("worker-1")
        check_layout(page, "pipelines")
        page.get_by_role("link", name="flights").click()
        expect(page.locator(".tile", has_text="Source behind")).to_contain_text("1 min 30 s")
        expect(page.locator(".tile", has_text="Log kept for it")).to_contain_text("5.0 MB")
        expect(page.get_by_text("source-0 skipped empty rows: 3")).to_be_visible()
        check_layout(page, "pipeline-behind")
        page.go_back()
        page.get_by_role("link", name="orders").click()
        expect(page.get_by_role("alert")).to_contain_text("the <b>warehouse</b> refused the password ***")
        check_layout(page, "pipeline")
        (tmp_path / "password").write_text("the-right-one")
        page.get_by_role("button", name="Restart failed tasks").click()
        reaches("RUNNING")
        expect(page.locator(".tile", has_text="Written")).to_contain_text("10")
        page.get_by_role("button", name="Pause").click()
        reaches("PAUSED")
        page.get_by_role("button", name="Resume").click()
        reaches("RUNNING")


def test_the_versions_of_a_schema(visit, broker, client):
    page = visit("#/schemas")
    expect(page.get_by_text("There is no schema yet")).to_be_visible()
    fields = [{"name": "origin", "type": "string"}, {"name": "delay", "type": "int", "default": 0}]
    for count in (1, 2):
        schema = json.dumps({"type": "record", "name": "Flight", "fields": fields[:count]})
        client.post("/subjects/flights-value/versions", json={"schema": schema}).raise_for_status()
    assert "schemas" not in page.request.get(f"{broker.http}/v1/dashboard/empty-pages").json()["pages"]
    page.reload()
    page.get_by_role("link", name="flights-value").click()
    expect(page.get_by_role("region", name="Definition")).to_contain_text('"name": "delay"')
    expect(page.get_by_text("compatibility BACKWARD")).to_be_visible()
    check_layout(page, "schema")
    page.get_by_label("Version").select_option("1")
    expect(page.get_by_text("Version 1 ·")).to_be_visible()
    expect(page.get_by_role("region", name="Definition")).not_to_contain_text("delay")
