"""Jobs over HTTP."""

import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

import openmessaging as oms
from openmessaging.jobs import group
from tests.endpoint.security.helpers import add_user
from tests.server.cluster.nodes import Nodes
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.tasks.shop import ORDER, Shop
from tests.waiting import PATIENCE, until


@pytest.fixture
def node():
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as running:
        yield running


def operate(http, shop):
    """What an operator does, on any server."""

    def ask(method, path, status=200, **options):
        response = CLIENT.request(method, f"{http}/v1/{path}", **options)
        assert response.status_code == status, response.text
        return response.json() if response.content else None

    def listed(**query):
        return [each["id"] for each in ask("GET", "jobs", params=query)["jobs"]]

    ids = shop.fill()
    assert sorted(listed()) == sorted(ids.values())
    for state, job_id in ids.items():
        assert listed(state=state) == [job_id]
        assert ask("GET", f"jobs/{job_id}")["state"] == state
    assert listed(queue="slow.reports") == listed(task="shop.report") == [ids["running"]]
    [worker] = ask("GET", "job-workers")["workers"]
    assert [each["progress"] for each in worker["running"]] == [{"pages": 3}]

    assert sorted(each["state"] for each in ask("GET", "job-counts")["counts"]) == sorted(ids)
    assert [sum(each["failed"]) for each in ask("GET", "job-timeline")["tasks"]] == [1, 0]
    failing = {each["task"]: sum(each["retried"]) for each in ask("GET", "job-failures")["tasks"]}
    assert failing == {"shop.charge": 0, "shop.mail": 1}
    assert [each["usedSlots"] for each in ask("GET", "job-workers")["queues"]] == [1, 1]
    [errors] = ask("GET", "job-errors")["errors"]
    assert listed(error=errors["error"]) == [ids["failed"]]
    assert ask("GET", f"jobs/{ids['waiting']}?explain=true")["waitingFor"][0]["kind"] == "time"
    assert ask("POST", "job-retries", json={"ids": [ids["done"]]})["skipped"] == 1
    for unclear in ({}, {"task": "shop.echo"}, {"ids": [], "all": True}, {"ids": ["a"], "task": "b"}):
        ask("POST", "job-cancellations", 400, json=unclear)

    args, kwargs = ["1.10", {"$decimal": "1.10"}], {"self": {"$path": "a"}}
    made = ask("POST", "jobs", 201, json={"task": "shop.echo", "args": args, "kwargs": kwargs})
    assert ask("GET", f"jobs/{made['id']}?wait=50")["result"] == [args, kwargs]

    other = shop.charge.enqueue(2)
    until(lambda: len(ask("GET", f"queues/tasks/groups/{shop.app.group}/dead-letters")["messages"]) == 2)
    until(lambda: other.job().attempts[0].traceback)
    ask("DELETE", f"jobs/{other.id}", 204)
    ask("GET", f"jobs/{other.id}", 404)
    if shop.app.url.startswith(("oms:redis:", "oms:postgresql:")):  # A deleted row frees its id.
        ask("POST", "jobs", 201, json={"task": "shop.echo", "jobId": other.id})
        job = ask("GET", f"jobs/{other.id}?wait=50")
        assert (job["result"], len(job["attempts"])) == ([[], {}], 1)
    else:  # The records of the deleted job would pass for those of the new one.
        ask("POST", "jobs", 409, json={"task": "shop.echo", "jobId": other.id})
    assert listed(state="failed") == [ids["failed"]]
    shop.declines = False
    ask("POST", f"jobs/{ids['failed']}/retry", 204)
    job = ask("GET", f"jobs/{ids['failed']}?wait=50")
    assert (job["result"], [each["exception"] for each in job["attempts"]]) == (ORDER, ["builtins.ValueError", None])
    assert listed(state="failed") == ask("GET", f"queues/tasks/groups/{shop.app.group}/dead-letters")["messages"] == []

    for state in ("running", "waiting", "retrying"):
        ask("POST", f"jobs/{ids[state]}/cancel", 204)
        assert ask("GET", f"jobs/{ids[state]}?wait=50")["state"] == "cancelled"
    for method, step in (("POST", "/cancel"), ("POST", "/retry"), ("DELETE", "")):
        ask(method, f"jobs/{ids['done']}{step}", 409)
        ask(method, f"jobs/nothing{step}", 404)

    before = ask("GET", "schedules/closing")
    sent = ask("POST", "schedules/closing/run", 201)
    assert ask("GET", f"jobs/{sent['messageId']}?wait=50")["result"] == [["closing"], {}]
    assert ask("GET", "schedules/closing") == before
    ask("POST", "schedules/clos/run", 404)


def test_an_operators_day(node):
    with Shop(node.url).working() as shop:
        operate(node.http, shop)


@pytest.mark.slow
def test_through_a_follower(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        leader = nodes.leader()
        with Shop(nodes[leader].url).working() as shop:
            operate(nodes[min(nodes.running.keys() - {leader})].http_url, shop)


def test_a_wait_that_begins_before_the_first_worker(node, client):
    first, second = (client.post("/v1/jobs", json={"task": "shop.echo"}).headers["location"] for _ in "12")
    assert [(e["state"], e["group"]) for e in client.get("/v1/jobs").json()["jobs"]] == [("waiting", None)] * 2
    assert client.get(f"{first}?wait=0.01").json()["state"] == "waiting"
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(CLIENT.get, f"{node.http}{first}?wait=50")
        until(lambda: node.node.http.app.pending)
        assert client.post(f"{second}/cancel").json()["field"] == "group"
        assert client.post(f"{second}/cancel?group=shop").status_code == 204
        with Shop(node.url, group="shop").working():
            assert waiting.result(PATIENCE).json()["result"] == [[], {}]
            until(lambda: client.get("/v1/queues/tasks/groups/shop").json()["lag"] == 0)
    assert client.get(second).json()["state"] == "cancelled"


def test_options(client):
    call = {"task": "t", "dueTimestamp": 2_000_000_000_123, "unique": "k", "group": "default", "priority": 9, "ttl": 5}
    answers = [client.post("/v1/jobs", json=call | {"jobId": each}) for each in ("a", "b", "a")]
    assert [(each.status_code, each.json().get("id")) for each in answers] == [(201, "a"), (200, "a"), (409, None)]
    assert client.get("/v1/jobs/a").json()["dueTimestamp"] == call["dueTimestamp"]
    assert client.post("/v1/jobs", json=call | {"group": "other"}).json()["field"] == "group"


def test_a_delayed_job_runs_when_it_is_due(node, client):
    call = {"task": "shop.echo", "group": "shop"}
    with Shop(node.url, group="shop").working():
        began = time.time()
        late, soon = (client.post("/v1/jobs", json=call | {"delay": each}).headers["location"] for each in (3600, 0.2))

        assert client.get(f"{soon}?wait=50").json()["state"] == "done"
        waiting = client.get(late).json()

    assert waiting["state"] == "waiting"
    assert waiting["dueTimestamp"] / 1000 == pytest.approx(began + 3600, abs=PATIENCE)


def test_bad_calls(client):
    wrong = [{"task": ""}, {"task": "oms.join"}, {"args": [{"$date": "x"}]}, {"queue": "a*"}, {"delay": 1}]
    for each in [*wrong, {"retry": {"max_delivery": 0}}, {"jobId": "a/b", "group": "g"}]:
        assert client.post("/v1/jobs", json={"task": "t", **each}).status_code == 400, each
    packed = msgspec.msgpack.encode({"task": "t", "args": [b"x"]})
    assert "$bytes" in client.post("/v1/jobs", content=packed, headers={"content-type": "application/msgpack"}).text
    assert client.get("/v1/queues").json() == {"queues": []}
    large = client.post("/v1/jobs", json={"task": "t", "args": [2**70]}).headers["location"]
    assert client.get(large, headers={"accept": "application/msgpack"}).status_code == 406


def test_steps(node, client):
    def states():
        return sorted((each["task"], each["state"]) for each in client.get("/v1/jobs").json()["jobs"])

    with Shop(node.url).working() as shop:
        client.patch("/v1/queues/tasks/groups/default", json={"paused": True})
        last = oms.jobs.group([shop.charge.step(1)]).then(shop.echo).enqueue()
        assert states() == [(task, "waiting") for task in ("oms.group", "shop.charge", "shop.echo")]
        client.patch("/v1/queues/tasks/groups/default", json={"paused": False})
        until(lambda: states() == [(task, "failed") for task in ("oms.group", "shop.charge", "shop.echo")])
        [inner] = client.get("/v1/jobs?task=oms.group").json()["jobs"]
        assert "no dead letter" in client.post(f"/v1/jobs/{inner['id']}/retry").text
        assert client.delete(f"/v1/jobs/{last.id}").status_code == 204
        assert len(states()) == 2


@pytest.mark.parametrize("group", [None, "default"])
def test_a_dropped_job_cannot_be_deleted(client, group):
    job = client.post("/v1/jobs", json={"task": "t", "group": group, "jobId": group and "a"}).headers["location"]
    assert client.post("/v1/queues/tasks/purge").is_success

    refusal = client.delete(job)
    assert (refusal.status_code, "was dropped" in refusal.text) == (409, True)


def test_only_a_queue_that_waits_for_a_worker_has_jobs_without_one(client):
    for name, config in {"mail": {}, "archive": {"retention": "keep"}}.items():
        assert client.post("/v1/queues", json={"name": name, "config": config}).is_success
        assert client.post("/v1/jobs", json={"task": "t", "queue": name}).is_success

    assert [each["queue"] for each in client.get("/v1/job-workers").json()["queues"]] == ["default://mail"]


def test_an_idle_worker_is_seen_and_is_no_service(node, client):
    with Shop(node.url).working():
        [worker] = client.get("/v1/job-workers").json()["workers"]
        assert (worker["connected"], worker["queues"]) == (True, ["default://slow.reports", "default://tasks"])
        assert client.get("/v1/services").json() == {"services": []}
    until(lambda: client.get("/v1/job-workers").json()["workers"] == [])


def test_the_audit_log_names_the_jobs_that_a_user_has_changed(tmp_path):
    users, log = tmp_path / "users.json", tmp_path / "audit.log"
    ann = add_user(users, "ann", "browse,send default://*")
    bob = add_user(users, "bob", "browse default://*")
    url = memory()
    with (
        serving(url, http={"listen": "127.0.0.1:0"}, security={"users": str(users), "audit": str(log)}) as node,
        Shop(url).working() as shop,
    ):
        ids = shop.fill()
        CLIENT.post(f"{node.http}/v1/jobs/{ids['waiting']}/cancel", auth=("", bob))
        CLIENT.post(f"{node.http}/v1/job-cancellations", json={"all": True, "task": "shop.mail"}, auth=("", ann))

    lines = [line for line in map(msgspec.json.decode, log.read_text().splitlines()) if line.keys() & {"job", "jobs"}]
    assert [(line["user"], line.get("job") or line["jobs"], line["outcome"]) for line in lines] == [
        ("bob", ids["waiting"], "denied"),
        ("ann", [ids["retrying"]], "done"),
    ]


def test_rights(tmp_path):
    users = tmp_path / "users.json"
    rights = ("look", "send", "browse", "browse,send", "browse,send,receive")
    tokens = [add_user(users, f"u{at}", f"{each} default://tasks*") for at, each in enumerate(rights)]
    url = memory()
    with (
        serving(url, http={"listen": "127.0.0.1:0"}, security={"users": str(users)}) as node,
        Shop(url).working() as shop,
    ):
        ids, other = shop.fill(), shop.charge.enqueue(2)
        until(lambda: other.job().ended)

        def allowed(method, path, **options):
            ask = lambda token: CLIENT.request(method, f"{node.http}/v1/{path}", auth=("", token), **options)  # noqa: E731
            statuses = [ask(token).status_code for token in tokens]
            assert set(statuses) <= {200, 201, 204, 403, 404}
            return tuple(each for each, status in zip(rights, statuses, strict=True) if status < 300)

        assert allowed("POST", "jobs", json={"task": "shop.echo"}) == ("send", *rights[3:])
        for path in ("jobs", f"jobs/{ids['done']}", "job-workers", "job-failures"):
            assert allowed("GET", path) == rights[2:]
        assert allowed("GET", f"jobs/{ids['running']}") == allowed("GET", "jobs?queue=slow.reports") == ()
        assert (
            allowed("POST", f"jobs/{ids['waiting']}/cancel") == allowed("POST", "schedules/closing/run") == rights[3:]
        )
        assert allowed("DELETE", f"jobs/{other.id}") == allowed("POST", f"jobs/{ids['failed']}/retry") == rights[4:]

        run_now = f"{node.http}/v1/jobs/{shop.echo.using(delay=3600).enqueue().id}/run"
        assert [CLIENT.post(run_now, auth=("", token)).status_code for token in tokens[2:4]] == [403, 204]

        # Its member is in a queue on which nobody has rights.
        workflow = group([shop.report.using(delay=3600).step()]).then(shop.echo).enqueue()
        shown = CLIENT.get(f"{node.http}/v1/jobs/{workflow.id}", auth=("", tokens[-1])).json()
        assert (shown["workflowId"], shown["workflow"]) == (workflow.id, None)
        assert allowed("GET", f"jobs/{workflow.id}/members") == allowed("POST", f"jobs/{workflow.id}/cancel") == ()
        assert [job.state for job in workflow.members()] == ["waiting", "waiting"]


def test_pages_have_each_job_once_while_new_ones_arrive(client):
    def enqueue():
        return client.post("/v1/jobs", json={"task": "shop.echo"}).json()["id"]

    sent = [enqueue() for _ in range(5)]
    first = client.get("/v1/jobs", params={"limit": 3}).json()
    enqueue()
    second = client.get("/v1/jobs", params={"limit": 3, "before": first["cursor"]}).json()

    assert sorted(job["id"] for job in first["jobs"] + second["jobs"]) == sorted(sent)
    assert (first["more"], second["more"]) == (True, False)
    assert "cursor" not in second
    assert client.get("/v1/jobs", params={"before": "nonsense"}).status_code == 400
