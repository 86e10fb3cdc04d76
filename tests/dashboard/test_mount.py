"""The dashboard inside FastAPI and Django, without a browser."""

import json
import logging
import re
from types import ModuleType

import httpx
import pytest
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.test import override_settings
from django.urls import path
from fastapi import FastAPI, HTTPException
from fastapi.testclient import TestClient
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser
from starlette.middleware.authentication import AuthenticationMiddleware

import openmessaging as oms
from openmessaging.dashboard import Dashboard
from openmessaging.server.http.routes import all_routes
from tests.app.conftest import django_project as django_project
from tests.servers import memory
from tests.tasks.shop import Shop

FROM_PAGE = {"X-Requested-With": "test"}
BASE = "http://testserver/staff/jobs/"


@pytest.fixture
def shop(tmp_path):
    with Shop(tmp_path).working() as running:
        running.ids = running.fill()
        yield running


def in_fastapi(dashboard):
    site = FastAPI()
    site.mount("/staff/jobs", dashboard)
    return TestClient(site, BASE, raise_server_exceptions=False)


@pytest.fixture(params=["fastapi", "django-wsgi", "django-asgi"])
def mount(request, shop, django_project):
    urls = ModuleType("urls")

    def client_of(allow=lambda _: True, **options):
        dashboard = Dashboard(shop.app, allow=allow, **options)
        urls.urlpatterns = [path("staff/jobs/", dashboard.urls)]
        if request.param == "fastapi":
            return in_fastapi(dashboard)
        if request.param == "django-asgi":
            return TestClient(ASGIHandler(), BASE)
        return httpx.Client(transport=httpx.WSGITransport(WSGIHandler()), base_url=BASE, follow_redirects=True)

    middleware = ["django.middleware.csrf.CsrfViewMiddleware"]
    with override_settings(ROOT_URLCONF=urls, ALLOWED_HOSTS=["testserver"], MIDDLEWARE=middleware):
        yield client_of


def cancel_all(client, headers=FROM_PAGE):
    return client.post("v1/job-cancellations", json={"all": True, "state": "waiting"}, headers=headers)


def test_prometheus_gets_the_metrics_of_jobs_if_it_is_allowed(mount):
    client = mount(allow=lambda request: request.headers.get("Authorization") == "Bearer secret")
    assert 'state="failed"} 1' in client.get("metrics", headers={"Authorization": "Bearer secret"}).text
    assert client.get("metrics").status_code == 403


def test_the_page_and_its_api_work_under_a_prefix(mount):
    client = mount()
    page = client.get("")
    assert str(page.url) == f"{BASE}ui/"
    script = client.get("ui/" + re.search(r'src="\./(.*?)"', page.text)[1])
    assert script.headers["cache-control"].startswith("private, max-age")

    jobs = client.get("v1/jobs?state=failed&queue=default%3A%2F%2Ftasks")
    assert [job["task"] for job in jobs.json()["jobs"]] == ["shop.charge"]
    assert jobs.headers["cache-control"] == "private, no-store"
    assert cancel_all(client).json()["changed"] == 1

    assert client.post("v1/jobs", json={"task": "shop.echo"}, headers=FROM_PAGE).status_code == 405
    assert client.post("v1/job-retries", json={"task": "x" * (1 << 20)}, headers=FROM_PAGE).status_code == 413


def test_only_true_lets_a_visitor_in(mount):
    async def allow(request):
        return {"yes": True, "no": False, "redirect": "/login"}.get(request.headers.get("answer"))

    client = mount(allow)
    for answer, status in {"yes": 200, "no": 403, "nothing": 403, "redirect": 500}.items():
        for place in ("ui/", "v1/jobs"):
            assert client.get(place, headers={"answer": answer}).status_code == status


def test_read_only_refuses_every_change(mount):
    client = mount(read_only=lambda request: False if "admin" in request.headers else None)
    assert client.get("v1/dashboard").json()["readOnly"]
    assert "read-only" in cancel_all(client).text

    for route in all_routes():
        if getattr(route, "method", "GET") != "GET":
            answer = client.request(route.method, re.sub("{.*?}", "tasks", route.path[1:]), headers=FROM_PAGE)
            assert re.search("read-only|there is nothing at|is not allowed for", answer.text), route.path

    assert cancel_all(client, FROM_PAGE | {"admin": "yes"}).json()["changed"] == 1


@pytest.fixture
def audited(caplog):
    """Returns the lines of the audit log since the last call, without their times and addresses."""
    caplog.set_level(logging.INFO, "openmessaging.audit")

    def lines():
        found = [json.loads(each.message) for each in caplog.records if each.name == "openmessaging.audit"]
        caplog.clear()
        assert all(line.pop("time") and line.pop("peer") and line.pop("how") == "site" for line in found)
        return found

    return lines


def test_the_audit_log_names_the_visitor_and_the_jobs(mount, shop, audited):
    client = mount(
        visitor=lambda request: request.headers["user"], read_only=lambda request: "guest" in request.headers
    )
    ann = FROM_PAGE | {"user": "ann"}
    assert client.get("v1/jobs").status_code == 200
    assert audited() == []

    cancel_all(client, ann)
    assert audited() == [{"user": "ann", "operation": "cancelJobs", "jobs": [shop.ids["waiting"]], "outcome": "done"}]

    client.post("v1/job-retries", json={"ids": [shop.ids["done"], shop.ids["failed"]]}, headers=ann)
    assert [line["jobs"] for line in audited()] == [[shop.ids["failed"]]]

    client.post(f"v1/jobs/{shop.ids['retrying']}/run", headers=ann)
    assert audited() == [{"user": "ann", "operation": "runJobNow", "job": shop.ids["retrying"], "outcome": "done"}]

    client.post(f"v1/jobs/{shop.ids['done']}/cancel", headers=ann)
    assert [(line["outcome"], line["reason"]) for line in audited()] == [
        ("failed", f"the job {shop.ids['done']} is done")
    ]

    client.patch("v1/queues/tasks/groups/default", json={"paused": True}, headers=ann)
    [line] = audited()
    assert (line["user"], line["queue"], line["group"], line["given"]) == ("ann", "tasks", "default", {"paused": True})

    client.post("v1/queues/theirs/purge", headers=ann)
    cancel_all(client, FROM_PAGE | {"user": "bob", "guest": "yes"})
    assert [(line["user"], line["outcome"]) for line in audited()] == [("ann", "failed"), ("bob", "denied")]


def test_a_visitor_whom_the_site_does_not_name_is_unknown(mount, audited):
    cancel_all(mount())
    assert [line["user"] for line in audited()] == ["unknown"]


def test_the_visitor_is_the_user_of_starlette_by_default(shop, audited):
    class Everyone(AuthenticationBackend):
        async def authenticate(self, _):
            return AuthCredentials(), SimpleUser("ann")

    client = in_fastapi(Dashboard(shop.app, allow=lambda _: True))
    client.app.add_middleware(AuthenticationMiddleware, backend=Everyone())
    cancel_all(client)
    assert [line["user"] for line in audited()] == ["ann"]


def test_requests_of_other_sites_are_refused(mount):
    client = mount()
    assert cancel_all(client, {}).status_code == 403
    for foreign in ({"Origin": "http://other.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "same-site"}):
        assert cancel_all(client, FROM_PAGE | foreign).status_code == 403
        assert client.get("v1/jobs", headers=foreign).status_code == 403

    assert client.get("", headers={"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}).status_code == 200
    assert cancel_all(client, FROM_PAGE | {"Origin": "http://testserver"}).json()["changed"] == 1


def test_a_check_may_raise_the_exceptions_of_fastapi():
    def allow(_):
        raise HTTPException(303, headers={"Location": "/login"})

    assert in_fastapi(Dashboard(oms.App(memory()), allow=allow)).get("").url.path == "/login"


async def test_in_the_event_loop_of_an_app_that_restarts(tmp_path):
    shop = Shop(tmp_path)
    site = FastAPI()
    site.mount("/staff/jobs", Dashboard(shop.app, allow=lambda _: True))

    async with httpx.AsyncClient(transport=httpx.ASGITransport(site), base_url=BASE) as client:
        for _ in range(2):
            async with shop.app:
                assert (await client.get("v1/queues/default%253A%252F%252Ftasks")).json()["name"] == "default://tasks"
            assert (await client.get("v1/jobs")).status_code == 503


def test_it_is_never_open_by_omission():
    app = oms.App(memory())
    with pytest.raises(TypeError, match="allow"):
        Dashboard(app)

    no_function = {"allow": bool, "visitor": "ann"}
    for options in ({"allow": None}, {"allow": True}, {"allow": bool, "read_only": None}, no_function):
        with pytest.raises(oms.OMSRuntimeException, match=list(options)[-1]):
            Dashboard(app, **options)
