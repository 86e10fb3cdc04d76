"""A job that names no queue belongs to its task's own."""

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.tasks.directory import TABLE
from tests.endpoint.security.helpers import add_user
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving

GRANTS = {"web": "send default://tasks*", "clerk": "send default://payroll", "boss": "* default://*"}


class Office:
    def __init__(self, url, http, tokens):
        self.url = url
        self.http = http
        self.tokens = tokens
        self.payments = 0

    def work(self, queue="payroll", greet_queue="tasks", only=None, **options):
        """Run a worker until no job is due."""
        app = oms.App(self.url, **options)

        @app.task(name="greet", queue=greet_queue)
        async def greet(): ...

        @app.task(name="pay", queue=queue)
        async def pay():
            self.payments += 1

        app.run_sync(once=True, only=only)

    def request(self, method, path, user="boss", **options):
        return CLIENT.request(method, f"{self.http}/v1/jobs{path}", auth=("", self.tokens[user]), **options)

    def pay(self, user="boss", **fields):
        return self.request("POST", "", user, json={"task": "pay", **fields})

    def job(self, job_id):
        return self.request("GET", f"/{job_id}").json()


@pytest.fixture
def office(tmp_path):
    users = tmp_path / "users.json"
    tokens = {name: add_user(users, name, grant) for name, grant in GRANTS.items()}
    url = memory()
    with serving(url, http={"listen": "127.0.0.1:0"}, security={"users": str(users)}) as node:
        yield Office(url, node.http, tokens)


@pytest.mark.parametrize("options", [{}, {"restrict_tasks": True}, {"greet_queue": "greetings"}])
def test_the_sender_needs_rights_on_the_tasks_queue(office, options):
    office.work(**options)
    assert office.pay("web").status_code == 403
    assert office.pay("clerk").json()["queue"] == "default://payroll"

    office.work(**options)
    assert office.payments == 1


def test_a_worker_is_told_the_whole_grant_that_lets_it_publish(tmp_path, caplog):
    users = tmp_path / "users.json"
    advised = "browse,send,manage default://app.task-queues"
    limited = add_user(users, "limited", "* default://payroll*")
    granted = add_user(users, "granted", "* default://payroll*", advised)

    with serving(memory(), security={"users": str(users)}) as node:
        office = Office(node.url, None, {})
        office.work(greet_queue="payroll", attributes={"ACCOUNT_KEY": granted})
        assert "cannot publish" not in caplog.text

        office.work(greet_queue="payroll", attributes={"ACCOUNT_KEY": limited})
        assert advised in caplog.text


def test_a_listener_with_a_pattern_does_not_get_the_table_of_queues():
    assert not matches("default://app.*", f"default://{TABLE}")
    assert matches("default://app.*", "default://app.events")


def test_a_deploy_changes_the_queue(office):
    for queue in ("payroll", "wages", "tasks"):
        office.work(queue)
        assert office.pay().json()["queue"] == f"default://{queue}"


def test_apps_with_the_same_task_do_not_get_each_others_jobs(office):
    office.work("a", "a", title="a")
    office.work("b", "b", title="b")
    assert office.pay().json()["field"] == "queue"

    office.work("tasks", title="c")
    assert office.pay().json()["queue"] == "default://tasks"


def test_an_early_job_of_a_limited_sender_is_rejected_also_after_a_retry(office):
    job_id = office.pay("web").json()["id"]
    office.work()
    assert office.request("POST", f"/{job_id}/retry").status_code == 204
    office.work()

    assert office.payments == 0
    assert "to the queue payroll" in office.job(job_id)["error"]


@pytest.mark.parametrize("fields", [{}, {"jobId": "chosen", "ttl": 3600}])
def test_an_early_job_is_moved_with_its_id_and_unique_key(office, fields):
    job_id = office.pay(unique="march", group="default", **fields).json()["id"]
    office.work(only="tasks")

    [listed] = office.request("GET", "").json()["jobs"]
    for job in (office.job(job_id), listed):
        assert (job["state"], job["queue"]) == ("waiting", "default://payroll")
    assert office.pay(unique="march").json()["id"] == job_id

    office.work()
    assert office.job(job_id)["state"] == "done"
    assert office.payments == 1


def test_an_early_job_can_be_cancelled_before_during_and_after_its_move(office):
    before, during, after = (office.pay().json()["id"] for _ in range(3))
    office.request("POST", f"/{before}/cancel?group=default").raise_for_status()
    office.work(only="tasks")

    with blocking.connect(office.url) as connection:  # as a canceller that still saw the job in the old queue
        connection.send("tasks.default.job-cancellations", b"1", key=during)
    office.request("POST", f"/{after}/cancel").raise_for_status()
    office.work()

    assert [office.job(each)["state"] for each in (before, during, after)] == ["cancelled"] * 3
    assert office.payments == 0


def test_a_retry_does_not_follow_a_forged_dead_letter(office):
    office.work()
    forged = {"dead-letter.queue": "default://payroll", "dead-letter.group": "default"}
    with blocking.connect(office.url) as connection:
        connection.send("tasks.default.dead-letter", b"{}", properties={"task.name": "pay", "task.id": "x", **forged})

    assert office.request("POST", "/x/retry").status_code == 409
    office.work()
    assert office.payments == 0
