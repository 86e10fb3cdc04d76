"""The backend for `django.tasks`."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from django.core import checks
from django.core.management import CommandError, call_command, get_commands
from django.db import transaction
from django.tasks import default_task_backend, signals, task, task_backends
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.test import RequestFactory, override_settings
from django.utils import timezone
from django.utils.module_loading import import_string

import openmessaging as oms
from openmessaging.app.describe.feature_calls import feature_calls
from openmessaging.cli import root
from openmessaging.dashboard import Dashboard
from openmessaging.django import registry
from openmessaging.django.backend import app_of
from openmessaging.django.calling import priority_of
from openmessaging.django.options import TASK_OPTIONS
from openmessaging.django.results import StoredError
from openmessaging.jobs import Debounce, Limit
from openmessaging.model.errors import unsupported
from openmessaging.testing import SyncTestApp

BACKEND = "openmessaging.django.backend.Backend"
THRICE = {"retry": oms.Backoff(1, 1, max_delivery=3)}


def entry(queues=("default", "mails"), **options):
    return {"BACKEND": BACKEND, "QUEUES": queues, "OPTIONS": {"url": "memory://django", **options}}


@pytest.fixture(autouse=True)
def shop(django_project, monkeypatch):
    monkeypatch.setattr(registry, "_registries", [])
    monkeypatch.setattr(checks.registry.registry, "deployment_checks", set())
    with override_settings(INSTALLED_APPS=["openmessaging.django", "tests.django.shop"], TASKS={"default": entry()}):
        from tests.django.shop import tasks

        yield tasks


@pytest.fixture
def start(shop):
    def start(**options):
        stack.enter_context(override_settings(TASKS={"default": entry(**options)}))
        return stack.enter_context(SyncTestApp(app_of("default")))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def heard():
    found = []

    def hear(task_result, **_):
        found.append(task_result.status)

    all_three = signals.task_enqueued, signals.task_started, signals.task_finished
    for each in all_three:
        each.connect(hear)
    yield found
    for each in all_three:
        each.disconnect(hear)


@pytest.mark.parametrize("name", ["echo", "aecho"])
def test_a_result_tells_all_of_its_job(name, shop, start, heard):
    test = start()
    chosen = getattr(shop, name).using(priority=33, queue_name="mails", run_after=timezone.now() + timedelta(hours=1))
    result = chosen.enqueue("1.10", pair=(1, 2))
    test.advance(60)
    assert chosen.get_result(result.id) == result
    assert (result.task, result.status, result.args, result.kwargs) == (chosen, "READY", ["1.10"], {"pair": [1, 2]})
    test.advance(3900)
    result.refresh()
    assert (result.return_value, result.attempts, result.errors) == (["1.10", {"pair": [1, 2]}], 1, [])
    assert result.enqueued_at < result.started_at == result.last_attempted_at <= result.finished_at
    assert (heard, test.messages("mails")[0].get_header("priority")) == (["READY", "RUNNING", "SUCCESSFUL"], 7)


def test_async_calls_and_naive_times(shop, start):
    test = start()
    with override_settings(USE_TZ=False):
        result = asyncio.run(shop.echo.aenqueue(1))
        test.settle()
        asyncio.run(result.arefresh())
    assert (result.return_value, result.enqueued_at.tzinfo, result.finished_at.tzinfo) == ([1, {}], None, None)


@pytest.mark.parametrize("name", ["flaky", "aflaky"])
@pytest.mark.parametrize(("kind", "options", "attempts"), [("value", {}, 1), ("exit", {}, 1), ("value", THRICE, 3)])
def test_an_exception_is_final_unless_there_is_a_retry(name, kind, options, attempts, shop, start, heard):
    test = start(overrides={f"{shop.__name__}.{name}": options})
    result = getattr(shop, name).enqueue(9, kind)
    test.advance(10)
    result.refresh()
    assert (result.status, heard) == ("FAILED", ["READY", *["RUNNING"] * attempts, "FAILED"])
    assert [each.exception_class for each in result.errors] == [shop.FAILURES[kind]] * attempts
    assert "raise FAILURES" in result.errors[0].traceback


@pytest.mark.parametrize("name", ["flaky", "aflaky"])
@pytest.mark.parametrize(("kind", "options"), [("retry", {}), ("value", {"on_error": {ValueError: oms.Retry}})])
def test_a_later_attempt_knows_the_earlier_ones(name, kind, options, shop, start, heard):
    test = start(**options)
    result = getattr(shop, name).enqueue(2, kind)
    test.settle()
    result.refresh()
    assert (result.status, result.attempts) == ("READY", 1)
    test.advance(10)
    result.refresh()
    assert (result.return_value, result.attempts, "FAILED" in heard) == ([result.id, 2], 3, False)


def test_a_cancelled_job_has_failed(shop, start):
    test = start()
    result = shop.echo.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue(1)
    default_task_backend.app.cancel_job_sync(result.id)
    for _ in range(2):
        result.refresh()
        assert (result.status, result.errors[0].exception_class) == ("FAILED", asyncio.CancelledError)
        test.advance(900)


def test_no_message_has_a_module_imported_or_a_plain_function_called(start, tmp_path, monkeypatch):
    (tmp_path / "unlisted.py").write_text("from django.tasks import task\n@task\ndef run(path): ...")
    monkeypatch.syspath_prepend(tmp_path)
    test = start()
    for name in ("unlisted.run", "os.mkdir"):
        sent = test.send("default", {"args": [str(tmp_path / "made")]}, properties={"task.name": name})
        with pytest.raises(TaskResultDoesNotExist, match="not a task of this project"):
            default_task_backend.get_result(sent.message_id)
    with pytest.raises(ImportError):
        _ = StoredError(exception_class_path="unlisted.Error", traceback="").exception_class
    assert "unlisted" not in sys.modules
    assert not (tmp_path / "made").exists()
    with override_settings(TASKS={"default": entry(imports=["unlisted"])}):
        assert "unlisted.run" in app_of("default").tasks.by_name
    del sys.modules["unlisted"]


def test_a_call_from_another_language_runs(shop, start):
    sent = start().send("default", {"args": [1]}, properties={"task.name": shop.echo.module_path})
    assert shop.echo.get_result(sent.message_id).return_value == [1, {}]


def test_on_commit_also_holds_back_the_signal(shop, start, heard):
    test = start(tasks={"on_commit": True})
    with transaction.atomic():
        shop.echo.enqueue(1)
        async_to_sync(shop.echo.aenqueue)(2)
        assert (heard, test.sent("default")) == ([], [])
    assert heard.count("READY") == len(test.sent("default")) == 2


def test_a_job_joins_the_transaction_of_the_named_database(shop, start, heard, caplog):
    test = start(tasks={"connection": "other"})
    with transaction.atomic("other"):
        shop.echo.enqueue(1)
        async_to_sync(shop.echo.aenqueue)(2)
        assert "READY" not in heard
    assert heard.count("READY") == len(test.sent("default")) == caplog.text.count("a send with connection=") == 2
    with pytest.raises(InvalidTaskBackend, match="a key of DATABASES"):
        start(tasks={"connection": True})


def test_what_the_sender_refuses(shop, start, monkeypatch):
    test = start(queues=[])
    with pytest.raises(TypeError, match=r"echo\(\): missing"):
        shop.echo.enqueue()
    with pytest.raises(TypeError, match="Unsupported type"):
        shop.echo.enqueue(timezone.now())
    with pytest.raises(InvalidTask, match="List the queues"):
        shop.echo.using(queue_name="unread").enqueue(1)
    with pytest.raises(InvalidTask, match="a def of its own"):
        task(shop.flaky.func)
    with pytest.raises(TaskResultDoesNotExist):
        shop.echo.get_result("123")
    assert default_task_backend.supports_defer
    assert default_task_backend.supports_priority

    def refuse(*_):
        raise unsupported("priority")

    monkeypatch.setattr(type(test.app.producer), "send", refuse)
    with pytest.raises(InvalidTask, match="priority is not supported"):
        shop.echo.using(priority=1).enqueue(1)


@pytest.mark.parametrize("key", ["failures", lambda failures, kind: failures])
def test_a_limit_takes_its_key_from_the_tasks_arguments(shop, start, key):
    test = start(overrides={shop.flaky.module_path: {"limit": Limit(key=key, rate="1/m")}})
    results = [shop.flaky.enqueue(0), shop.flaky.enqueue(failures=0), shop.flaky.enqueue(-1)]

    def statuses():
        test.settle()
        return [shop.flaky.get_result(result.id).status for result in results]

    assert statuses() == ["SUCCESSFUL", "READY", "SUCCESSFUL"]
    test.advance(61)
    assert statuses() == ["SUCCESSFUL"] * 3
    with pytest.raises(InvalidTask, match="With a limit"):
        shop.flaky.using(queue_name="mails").enqueue(0)


@pytest.mark.parametrize(("key", "jobs"), [(None, 2), ("value", 1)])
def test_debouncing_ignores_the_time_of_the_send(shop, start, key, jobs):
    test = start(overrides={shop.echo.module_path: {"debounce": Debounce(5, key=key)}})
    ids = {shop.echo.enqueue(1).id}
    test.advance(1)
    ids.add(shop.echo.enqueue(value=1).id)
    newest = shop.echo.enqueue(1, page=2)
    test.advance(6)

    assert len(ids | {newest.id}) == jobs
    assert shop.echo.get_result(newest.id).return_value == [1, {"page": 2}]


def test_a_rate_limit_holds_for_each_queue(shop, start):
    test = start(tasks={"rate_limit": "1/m"})
    shop.echo.enqueue(1)
    second = shop.echo.enqueue(2)
    test.settle()
    assert shop.echo.get_result(second.id).status == "READY"

    test.advance(61)
    assert shop.echo.get_result(second.id).status == "SUCCESSFUL"


def test_at_most_once_replaces_the_default_retry(shop, start, heard):
    test = start(tasks=THRICE, overrides={shop.flaky.module_path: {"at_most_once": True}})
    result = shop.flaky.enqueue(1, "retry")
    test.advance(10)
    assert shop.flaky.get_result(result.id).attempts == 1
    assert heard.count("FAILED") == 1


@pytest.mark.parametrize("name", ["flaky", "aflaky"])
def test_the_end_is_signalled_after_the_attempt_that_the_worker_takes_for_the_last(shop, start, heard, name):
    test = start(tasks=THRICE)
    call = {"args": [5], "retry": {"initial": 1, "max_delivery": 2}}
    sent = test.send("default", call, properties={"task.name": getattr(shop, name).module_path})
    test.advance(10)

    assert getattr(shop, name).get_result(sent.message_id).attempts == 2
    assert heard == ["RUNNING", "RUNNING", "FAILED"]


def test_a_key_must_be_a_parameter(shop, start):
    with pytest.raises(InvalidTask, match=r"'user' is not a parameter of .*echo\(value, more\)"):
        start(overrides={shop.echo.module_path: {"limit": Limit(key="user")}})


def test_without_results(shop, start):
    start(tasks={"keep_results": None})
    assert not default_task_backend.supports_get_result
    with pytest.raises(NotImplementedError):
        shop.echo.enqueue(1).refresh()


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"BACKEND": BACKEND}, '"url" is missing'),
        (entry(imports="shop.views"), "must be a list"),
        (entry(tasks={"priority": 1}), "no option 'priority'"),
        (entry(overrides={"shop.a": {"ttl": -1}}), "ttl"),
        (entry(overrides={"shop.a": {}}), "shop.a, which is not a task"),
        (entry(grase=1), "grace"),
    ],
)
def test_wrong_settings(wrong, text):
    with override_settings(TASKS={"default": wrong}), pytest.raises(InvalidTaskBackend, match=text):
        app_of("default")


def test_threads_share_one_app():
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lambda: task_backends["default"].app).result() is default_task_backend.app


def test_priorities_keep_their_order_and_sign():
    assert list(map(priority_of, (-100, -26, -25, -1, 0, 1, 20, 21, 100))) == [1, 3, 4, 4, None, 6, 6, 7, 10]


def test_only_the_check_for_deployment_connects(tmp_path):
    (tmp_path / "file").touch()
    with override_settings(TASKS={"default": entry(), "broken": entry(url=tmp_path / "file")}):
        assert checks.run_checks() == []
        [found] = checks.run_checks(tags=["openmessaging"], include_deployment_checks=True)
    assert (found.id, found.obj) == ("openmessaging.E002", "TASKS['broken']")


def test_the_command_passes_its_options_on(monkeypatch):
    given = []
    monkeypatch.setenv("PYTHONPATH", "")
    monkeypatch.setattr(root, "run", lambda _, arguments: given.extend(arguments) or 2)
    with pytest.raises(SystemExit, match="2"):
        call_command("oms_run", "--except", "a", "--except=b", "--once", workers=3)
    assert set(given[2:]) == {"--except=a", "--except=b", "--once", "--workers=3"}
    with pytest.raises(CommandError, match="Give --backend default"):
        call_command("oms_run", backend="other")


class User:
    class DoesNotExist(Exception):
        pass


def test_the_class_of_an_error_may_be_inside_another():
    def class_of(name):
        return StoredError(exception_class_path=f"{__name__}.{name}", traceback="").exception_class

    assert class_of("User.DoesNotExist") is User.DoesNotExist
    with pytest.raises(ValueError, match="valid exception"):
        class_of("User")


def test_the_check_does_not_take_the_backend_for_code_of_the_project():
    functions = [each.function for each in app_of("default").tasks.by_name.values()]
    assert functions
    assert feature_calls(functions, frozenset()) == []


def test_the_names_that_settings_and_commands_rely_on(monkeypatch):
    monkeypatch.delitem(sys.modules, "openmessaging.django.workers", raising=False)
    backend = task_backends["default"]
    assert type(backend) is import_string("openmessaging.django.backend.Backend")
    assert import_string("openmessaging.django.workers.default") is backend.app
    del sys.modules["openmessaging.django.workers"]
    assert get_commands()["oms_run"] == "openmessaging.django"
    assert set(TASK_OPTIONS) >= {"retry", "max_processing", "keep_results", "ttl", "run_in", "on_commit"}


def test_restricted_tasks_run_only_in_their_own_queue(shop, start):
    start(restrict_tasks=True)
    adapters = default_task_backend._registry.adapters.values()
    assert all(each.options.queue == (each.task.queue_name,) for each in adapters)

    ordinary = next(each.task for each in adapters if each.task.queue_name == "default")
    with pytest.raises(InvalidTask, match="restrict_tasks"):
        ordinary.using(queue_name="mails").enqueue()


def test_a_plain_redis_url_has_delays_and_priorities(django_project, redis_server):
    with override_settings(TASKS={"plain": {"BACKEND": BACKEND, "OPTIONS": {"url": redis_server.url}}}):
        assert task_backends["plain"].supports_defer
        assert task_backends["plain"].supports_priority


def test_a_broker_without_delays_defers_tasks_without_an_option(django_project, nats_server):
    url = f"{nats_server.url}?native_delays=false"
    with override_settings(TASKS={"plain": {"BACKEND": BACKEND, "OPTIONS": {"url": url}}}):
        assert task_backends["plain"].supports_defer


@pytest.mark.parametrize("name", ["echo", "aecho"])
def test_an_eager_backend_returns_the_finished_result(name, shop, heard):
    with override_settings(TASKS={"default": entry(eager=True)}):
        chosen = getattr(shop, name).using(priority=33, run_after=timezone.now() + timedelta(hours=1))
        for result in (chosen.enqueue(1), async_to_sync(chosen.aenqueue)(1)):
            assert result.return_value == chosen.get_result(result.id).return_value == [1, {}]
    assert heard == ["READY", "RUNNING", "SUCCESSFUL"] * 2


async def test_a_mounted_dashboard_shows_the_jobs_of_tasks_that_its_process_has_not_used(shop):
    async with app_of("default").sending():
        result = await shop.echo.aenqueue(1)

        # Another entry has an app of its own, in which no task is declared yet.
        with override_settings(TASKS={"default": entry(title="site")}, ALLOWED_HOSTS=["testserver"]):
            site = task_backends["default"].app
            patterns, _, _ = Dashboard(site, allow=lambda _: True).urls
            async with site.sending():
                response = await asyncio.to_thread(patterns[0].callback, RequestFactory().get("/v1/jobs"), "v1/jobs")

    assert [job["id"] for job in json.loads(response.content)["jobs"]] == [result.id]


def test_hooks_add_properties(shop, start):
    test = start(before_enqueue=[lambda job: {"for": job.task}])
    shop.echo.enqueue(1)
    assert test.messages("default")[0].properties["for"] == shop.echo.module_path
