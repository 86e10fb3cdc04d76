"""A job that is enqueued by name obeys its task's declaration, as one from Python does."""

import asyncio
import json
import os
from datetime import date
from uuid import UUID

import pytest
from pydantic import SecretStr

import openmessaging as oms
from openmessaging import blocking
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.jobs import Debounce, Limit
from openmessaging.server.standalone import dashboard
from openmessaging.tasks.directory import TABLE
from tests.endpoint.security.helpers import add_user
from tests.released import FIFTH, released, run
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving

GRANTS = {"boss": "* *", "worker": "* default://tasks*", "clerk": "send default://texts", "web": "send default://tasks"}
CUSTOMER = UUID(int=7)


class Site:
    """A server, and the senders of its tasks."""

    def __init__(self, store, node, tokens):
        self.store = store
        self.node = node
        self.tokens = tokens
        self.apps = []

    def app(self, **options):
        self.apps.append(oms.App(self.store, **options))
        return self.apps[-1]

    def post(self, task, *args, user="boss", **fields):
        body = {"task": task, "args": args, **fields}
        return CLIENT.post(f"{self.node.http}/v1/jobs", json=body, auth=("", self.tokens[user]))

    def enqueue(self, task, *args, **fields):
        return self.post(task, *args, **fields).raise_for_status().json()["id"]

    def call(self, operation, *arguments, user="boss"):
        """Call an operation of the native protocol, as the Go and C++ clients do."""

        async def call():
            async with oms.connect(self.node.url, {"ACCOUNT_KEY": self.tokens[user]}) as broker:
                return await (await broker.get_driver())._channel.call_session_retrying(operation, *arguments)

        return asyncio.run(call())

    async def disconnect(self):
        """Close the connections that the apps have opened in order to enqueue."""
        for app in self.apps:
            for connection in app._standalone.values():
                await connection.run(lambda each: each.access_point.shutdown())

    def messages(self, queue):
        with blocking.connect(self.store) as connection:
            return list(connection.resource_manager().browse(queue))


@pytest.fixture
def site(tmp_path):
    users = tmp_path / "users.json"
    tokens = {name: add_user(users, name, grant) for name, grant in GRANTS.items()}
    tokens["asker"] = add_user(users, "asker", "send,browse default://tasks*")
    tokens["blind"] = add_user(users, "blind", "* default://tasks*", "look,send default://texts*")
    tokens["guest"] = add_user(users, "guest", "send shop://texts")
    tokens["slow"] = add_user(users, "slow", "send default://texts", quota=Quota(messages_per_s=1))
    store = memory()
    with serving(store, http={"listen": "127.0.0.1:0"}, security={"users": str(users)}) as node:
        site = Site(store, node, tokens)
        yield site
        asyncio.run(site.disconnect())


def new_job(task, *args, **fields):
    call = json.dumps({"args": args}).encode()
    return {"task": task, "namespace": "default", "call": call, "token": os.urandom(12).hex(), **fields}


def declare(app, function, **options):
    """Add the task `t`, and run a worker that publishes it."""
    task = app.task(name="t", **options)(function)
    app.run_sync(once=True)
    return task


async def nothing(*args): ...


def test_a_unique_job_is_the_same_job_from_python_and_by_name(site):
    async def export(customer: UUID, day: date | None = None, *, share: float = 1, style: str = "<a>", **more): ...

    task = declare(site.app(group="shop"), export, queue="texts", unique=True)
    first = task.enqueue(CUSTOMER, date(2026, 1, 31)).id
    halved = task.enqueue(CUSTOMER, share=0.5, color="red").id

    assert site.enqueue("t", str(CUSTOMER), "2026-01-31") == first
    assert site.enqueue("t", str(CUSTOMER), kwargs={"day": {"$date": "2026-01-31"}, "share": 1}) == first
    assert site.enqueue("t", str(CUSTOMER), None, kwargs={"color": "red", "share": 0.5}) == halved

    escaped = new_job("t") | {"call": b'{"args":["%s"],"kwargs":{"style":"\\u003ca>"}}' % str(CUSTOMER).encode()}
    third = site.call("enqueue_task", escaped)
    assert third["is_new"]
    assert task.enqueue(CUSTOMER).id == third["job_id"]


@pytest.mark.parametrize("limit", [None, Limit(key="shop", concurrency=1)])
def test_a_burst_has_the_enqueues_from_python_and_by_name(site, limit):
    async def index(page: int, title: str, shop: str = "main"): ...

    app = site.app()
    task = declare(app, index, debounce=Debounce(3600, key="page"), limit=limit)
    first = task.enqueue(1, "old")

    assert site.enqueue("t", 1, "new") == first.id
    assert first.job().args == (1, "new")
    assert site.enqueue("t", 2, "new") != first.id
    assert (site.enqueue("t", 1, "new", "other") == first.id) == (limit is None)
    assert site.enqueue("t", 1, "alone", delay=60) != first.id


@pytest.mark.parametrize(
    "options",
    [
        {"debounce": Debounce(1, key=lambda page, _: page)},
        {"debounce": Debounce(1, key="page"), "limit": Limit(key=lambda _, title: title, concurrency=1)},
    ],
)
def test_with_a_key_function_only_the_same_arguments_form_a_burst(site, options):
    runs = []

    async def index(page, title):
        runs.append(title)

    app = site.app()
    task = declare(app, index, **options)
    jobs = [site.enqueue("t", 1, title) for title in "aab"]

    async def work():
        async with app:
            for job_id in jobs:
                await task.handle(job_id).aresult()

    asyncio.run(work())
    assert sorted(runs) == ["a", "b"]


def test_the_declared_options_apply_unless_the_sender_gives_its_own(site):
    task = declare(site.app(), nothing, queue=["texts", "tasks"], delay=600, ttl=30, priority=9)
    route = site.call("route_task", "t", "default")
    assert route == {
        "queue": "default://texts",
        "group": "default",
        "delay_ms": 600_000,
        "ttl_ms": 30_000,
        "priority": 9,
        "merges_jobs": False,
    }

    delayed = task.handle(site.enqueue("t")).job()
    assert delayed.queue == "default://texts"
    assert 590 < (delayed.due_at - delayed.enqueued_at).total_seconds() < 610

    site.enqueue("t", delay=0, queue="tasks")
    site.enqueue("t", delay=0, queue="tasks", ttl=5, priority=2)
    sent = site.messages("tasks")
    assert {(each.get_header("priority"), json.loads(each.text)["ttl"]) for each in sent} == {(9, 30), (2, 5)}


def test_a_queue_that_the_app_does_not_read_has_none_of_its_rules(site):
    declare(site.app(), nothing, unique=True)
    assert site.enqueue("t", queue="other") != site.enqueue("t", queue="other")


@pytest.mark.parametrize("args", [(), (1, 2), ("no date",)])
def test_arguments_that_yield_no_key_are_left_to_the_worker(site, args):
    async def export(day: date): ...

    declare(site.app(), export, unique=True)
    assert site.post("t", *args).status_code == 201


def test_no_default_is_published_that_may_be_a_secret(site):
    async def sign_in(user: str, password: str = "sesame", key: SecretStr = SecretStr("sesame")): ...  # noqa: B008

    declare(site.app(), sign_in, debounce=Debounce(60, key="key"))
    [row] = [each.text for each in site.messages(TABLE)]

    assert "sesame" not in row
    assert json.loads(row)["tasks"]["t"]["parameters"][2].keys() == {"name", "kind", "is_optional"}
    assert site.enqueue("t", "ann") == site.enqueue("t", "ann", "sesame")


def test_each_app_has_its_own_rules_for_a_task_of_the_same_name(site):
    declare(site.app(title="a", group="a"), nothing, queue="a", unique=True)
    declare(site.app(title="b", group="b"), nothing, queue="b")

    assert site.post("t").json()["field"] == "queue"
    assert site.enqueue("t", queue="a") == site.enqueue("t", group="a")
    assert site.enqueue("t", queue="b") != site.enqueue("t", group="b")


def test_a_sender_that_names_no_group_means_the_default_one(site):
    declare(site.app(title="shop"), nothing, unique=True)
    declare(site.app(title="audit", group="audit"), nothing, unique=True)

    assert site.call("route_task", "t", "default", None, None)["group"] == "default"


def test_an_app_without_the_task_does_not_draw_it_to_the_default_queue(site):
    declare(site.app(title="a"), nothing, queue="texts")
    other = site.app(title="b")
    other.task(name="other")(nothing)
    other.run_sync(once=True)

    assert site.post("t").json()["queue"] == "default://texts"


def test_a_deploy_removes_a_rule(site):
    declare(site.app(), nothing, unique=True)
    declare(site.app(), nothing)
    assert site.enqueue("t") != site.enqueue("t")


def test_a_task_is_looked_up_in_the_senders_namespace(site):
    site.call("create_namespace", "shop")
    task = declare(site.app(namespace="shop"), nothing, queue="texts", unique=True)
    first = task.enqueue().id

    assert site.call("enqueue_task", new_job("t", namespace="shop"))["job_id"] == first
    assert site.enqueue("t", queue="shop://texts") == first
    assert site.call("route_task", "t", "default")["queue"] == "default://tasks"


@pytest.mark.parametrize("options", [{"unique": True}, {"debounce": Debounce(60)}, {"delay": 60}])
def test_the_right_to_send_to_the_tasks_queue_is_needed_and_enough(site, options):
    declare(site.app(), nothing, queue="texts", **options)

    assert site.post("t", user="clerk").status_code == 201
    assert site.post("t", user="clerk", unique="mine").status_code == 403
    assert site.post("t", user="web").status_code == 403
    for call in (("route_task", "t", "default", "texts"), ("enqueue_task", new_job("t"))):
        site.call(*call, user="clerk")
        with pytest.raises(oms.OMSSecurityException, match="send default://texts"):
            site.call(*call, user="web")


@pytest.mark.parametrize("user", ["web", "blind"])
def test_an_upgraded_native_sender_goes_on_with_its_rights_to_the_default_queue(site, caplog, user):
    declare(site.app(), nothing, queue="texts", unique=True)
    route = site.call("route_task", "t", "default", user=user)

    assert (route["queue"], route["merges_jobs"]) == ("default://tasks", False)
    assert f"the account {user} enqueues t, but lacks a right on default://texts" in caplog.text


@pytest.mark.parametrize("options", [{"unique": True}, {"debounce": Debounce(60)}, {"delay": 60}])
def test_the_right_to_send_is_enough_to_enqueue_in_another_namespace_than_the_apps(site, options):
    site.call("create_namespace", "shop")
    task = declare(site.app(), nothing, queue="shop://texts", **options)
    is_merged = "delay" not in options

    first, second = (site.enqueue("t", user="guest") for _ in range(2))
    assert first != second
    assert (task.handle(first).job().due_at is None) == is_merged
    assert site.post("t", user="guest", unique="mine").status_code == 403
    assert not site.call("route_task", "t", "default", user="guest")["merges_jobs"]

    assert (site.enqueue("t", 1) == site.enqueue("t", 1)) == is_merged


def test_a_unique_job_counts_against_its_senders_quota(site):
    declare(site.app(), nothing, queue="texts", unique=True)
    answers = [site.post("t", number, user="slow") for number in range(10)]

    assert answers[0].status_code == 201
    assert any(each.json().get("kind") == "quota_exceeded" for each in answers)


def test_version_0_5_reads_the_queues_from_a_row(site):
    declare(site.app(), nothing, queue="texts", unique=True)
    [row] = site.messages(TABLE)

    program = "from openmessaging.tasks.directory import *; print(msgspec.json.decode(%r, type=AppQueues).queues)"
    assert run(released(FIFTH), "-P", "-c", program % row.text) == "{'t': 'default://texts'}\n"


async def test_the_dashboard_applies_declarations_in_a_directory_that_the_app_owns(tmp_path):
    app = oms.App(str(tmp_path))
    task = app.task(name="t", queue="texts", unique=True, delay=3600)(nothing)

    async with app, oms.connect(str(tmp_path)) as access_point, dashboard(access_point, "127.0.0.1", 0) as http:
        first = await task.aenqueue(1)
        answer = await asyncio.to_thread(CLIENT.post, f"{http}/v1/jobs", json={"task": "t", "args": [1]})
    assert answer.json() == {"id": first.id, "queue": "default://texts"}


def test_a_sender_without_the_right_to_the_first_queue_uses_the_declared_default_queue(site):
    declare(site.app(), nothing, queue=["texts", "tasks"])
    assert site.post("t", user="web").json()["queue"] == "default://tasks"


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ({"unique": True}, {}),
        ({"debounce": Debounce(0.001)}, {}),
        ({}, {"unique": "key"}),
        ({}, {"job_id": "mine"}),
        ({"unique": True}, {"job_id": "mine"}),
    ],
)
def test_a_repeat_after_a_lost_answer_stores_nothing(site, options, fields):
    runs = []

    async def count():
        runs.append(1)

    app = site.app()
    task = declare(app, count, **options)
    job = new_job("t", **fields)
    first = site.call("enqueue_task", job)
    assert site.call("enqueue_task", job) == first

    async def work():
        async with app:
            await task.handle(first["job_id"]).aresult()

    asyncio.run(work())
    assert site.call("enqueue_task", job) == first
    app.run_sync(once=True)
    assert runs == [1]


def test_another_call_cannot_have_a_chosen_id(site):
    site.call("enqueue_task", new_job("t", job_id="mine", group="default"))
    with pytest.raises(oms.OMSRuntimeException) as refusal:
        site.call("enqueue_task", new_job("t", job_id="mine", group="default"))
    assert refusal.value.code == 1406


@pytest.mark.parametrize(
    "fields", [{"token": "x"}, {"call": b"["}, {"priority": 11}, {"job_id": "/"}, {"task": "oms.join"}, {"queue": ""}]
)
def test_a_wrong_field_is_refused(site, fields):
    with pytest.raises(oms.OMSRuntimeException) as refusal:
        site.call("enqueue_task", new_job("t", group="default") | fields)
    assert refusal.value.code == 1418


def test_a_declaration_from_another_namespace_lends_no_rights(site):
    declare(site.app(), nothing, queue="texts", unique=True)
    row = {
        "queues": {},
        "reads_default": False,
        "group": "g",
        "reads": ["default://texts"],
        "tasks": {"t": {"delay": 9}},
    }
    with blocking.connect(site.store) as connection:
        manager = connection.resource_manager()
        manager.create_namespace("other")
        manager.create_queue("other://app.task-queues", compact=True)
        connection.send("other://app.task-queues", json.dumps(row), key="app")
        queues = manager.list_queues()

        job = new_job("t", queue="default://texts", namespace="other", group="g")
        with pytest.raises(oms.OMSSecurityException):
            site.call("enqueue_task", job, user="clerk")
        assert manager.list_queues() == queues

    assert site.call("enqueue_task", job | {"group": "default"}, user="clerk")["is_new"]


def texting_app(url, runs, **options):
    app = oms.App(url, **options)
    app.task(name="other")(nothing)

    @app.task(name="t", queue="texts")
    async def text(label):
        runs.append(label)

    return app, text


def send_as_released_client(site, label, **more):
    with blocking.connect(site.store) as connection:
        return connection.send("tasks", json.dumps({"args": [label], **more}), properties={"task.name": "t"}).message_id


def test_a_job_of_a_released_client_waits_in_its_tasks_queue_and_is_still_found(site):
    runs = []
    app, text = texting_app(site.store, runs)
    site.apps.append(app)

    text.using(queue="tasks").enqueue("from Python")
    send_as_released_client(site, "chosen", routing="chosen")
    stray, cancelled = (send_as_released_client(site, label) for label in ("stray", "cancelled"))
    app.run_sync(once=True, only="tasks")
    assert sorted(runs) == ["chosen", "from Python"]

    assert site.call("cancel_job", cancelled, "default://tasks", "default")
    app.run_sync(once=True)
    assert runs[2:] == ["stray"]
    assert site.call("find_job", stray, "default://tasks", "default")["state"] == "done"


def test_such_a_job_is_open_to_a_client_with_rights_only_for_the_default_queue(site):
    app, text = texting_app(site.store, [])
    site.apps.append(app)
    stray, cancelled = (send_as_released_client(site, label) for label in ("stray", "cancelled"))
    of_another = text.enqueue("private").id
    app.run_sync(once=True, only="tasks")

    assert site.call("cancel_job", cancelled, "default://tasks", "default", user="asker")
    assert not site.call("cancel_job", of_another, "default://tasks", "default", user="asker")
    app.run_sync(once=True)

    states = [
        site.call("find_job", job_id, "default://tasks", "default", user="asker")["state"]
        for job_id in (stray, cancelled, of_another)
    ]
    assert states == ["done", "cancelled", "unknown"]
    with pytest.raises(oms.OMSSecurityException):
        site.call("find_job", stray, "default://tasks", "default", user="web")


@pytest.mark.parametrize(("tenant", "queue"), [("acme", "default://texts"), (7, "default://tasks")])
def test_such_a_job_keeps_the_properties_of_its_message(site, tenant, queue):
    seen = []
    app, _ = texting_app(site.store, [])
    site.apps.append(app)

    @app.middleware
    def note_tenant(handler):
        async def around(message, context):
            seen.append((message.properties.get("tenant"), message.destination))
            return await handler(message, context)

        return around

    with blocking.connect(site.store) as connection:
        connection.send("tasks", json.dumps({"args": ["stray"]}), properties={"task.name": "t", "tenant": tenant})
    app.run_sync(once=True)

    assert seen == [(tenant, queue)]


def test_a_worker_that_may_not_move_such_a_job_runs_it(site, caplog):
    runs = []
    app, _ = texting_app(site.node.url, runs, attributes={"ACCOUNT_KEY": site.tokens["worker"]})
    job_id = send_as_released_client(site, "stray")
    app.run_sync(once=True, only="tasks")

    assert runs == ["stray"]
    assert site.call("find_job", job_id, "default://tasks", "default")["state"] == "done"
    assert "cannot be moved" in caplog.text


def test_a_worker_that_may_only_send_to_a_later_steps_queue_fails_that_step(site):
    def declare_tasks(url, **options):
        app = oms.App(url, **options)
        site.apps.append(app)

        @app.task(name="broken")
        async def broken():
            raise oms.Reject("broken")

        return app, broken.step().then(app.task(name="t", queue="texts")(nothing))

    app, steps = declare_tasks(site.store)
    app.run_sync(once=True)
    handle = steps.enqueue()

    worker, _ = declare_tasks(site.node.url, attributes={"ACCOUNT_KEY": site.tokens["blind"]})
    worker.run_sync(once=True, only="tasks")

    assert handle.job().state == "failed"
