"""What the test kits offer for tasks."""

import asyncio
from datetime import date
from unittest import mock

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

import openmessaging as oms
from openmessaging.testing import SyncTestApp


def test_waiting_for_a_result_advances_the_clock_up_to_the_timeout(app):
    @app.task(delay=600, retry=oms.Backoff(100, jitter=0))
    def flaky():
        if oms.jobs.current_job().attempt == 1:
            raise KeyError("first")
        return 7

    with SyncTestApp(app):
        handle = flaky.enqueue()
        with pytest.raises(oms.OMSTimeOutException, match="still waiting"):
            handle.result(599)
        with pytest.raises(oms.OMSTimeOutException, match=r"still retrying .* KeyError: 'first'"):
            handle.result()
        later = flaky.enqueue()
        assert asyncio.run(handle.aresult(3600)) == 7  # as an async view would
        assert later.job().state == "waiting"
        assert flaky.handle("nobody").job(wait=3600).state == "unknown"


def test_the_clock_is_not_moved_under_a_running_call(app):
    @app.task
    async def asks():
        await asyncio.sleep(3600)

    with SyncTestApp(app):
        handle = asks.enqueue()
        assert handle.job(wait=0.01).state == "running"
        handle.cancel()
        assert handle.job(wait=3600).state == "cancelled"


def test_tasks_enqueue_tasks_and_wait_for_them(app):
    mail = app.task(name="mail")(lambda n: None)

    @app.task
    def factorial(n):
        mail.enqueue(n)
        return n * factorial.enqueue(n - 1).result() if n else 1

    with SyncTestApp(app) as test:
        assert factorial.enqueue(3).result() == 6
        assert len(test.calls(mail)) == 4


def test_what_was_enqueued_is_seen_before_and_after_it_runs(app):
    mail = app.task(name="mail")(lambda to, day=None: to.upper())
    app.schedule("daily", mail.step("all"), every=100)
    day = date(2026, 1, 31)
    with SyncTestApp(app) as test:
        mail.using(delay=60).enqueue("ann", day=day)
        mail.step("bob").then(mail).enqueue()
        assert (test.enqueued(mail), test.calls(mail)) == ([(("ann",), {"day": day}), (("bob",), {})], [])
        test.advance(101)
        assert [to for (to,), _ in test.enqueued(mail)] == ["ann", "bob", "BOB", "all"]
        with pytest.raises(TypeError, match=r"test\.sent"):
            test.enqueued("tasks")


@pytest.mark.parametrize("autospec", [None, True])
async def test_enqueue_can_be_patched_also_behind_using(app, autospec):
    mail = app.task(name="mail")(lambda to: None)
    with mock.patch.object(mail, "enqueue", autospec=autospec) as enqueue:
        mail.enqueue("ann")
        mail.using(delay=60).enqueue("bob")
    assert enqueue.call_args_list == [mock.call("ann"), mock.call("bob")]
    with mock.patch.object(mail, "aenqueue", autospec=autospec) as aenqueue:
        await mail.aenqueue("ann")
    aenqueue.assert_awaited_once_with("ann")
    mock.create_autospec(mail).enqueue("ann")
    assert mail.enqueue.__self__ is mail


@pytest.mark.parametrize("client_first", [True, False])
def test_a_test_client_is_entered_before_or_after_the_kit(app, client_first):
    double = app.task(name="double")(lambda n: 2 * n)
    site = FastAPI(lifespan=app.sending)

    @site.post("/")
    async def view():
        return (await double.aenqueue(2)).id

    client, kit = TestClient(site), SyncTestApp(app)
    outer, inner = (client, kit) if client_first else (kit, client)
    with outer:
        with inner:
            assert double.handle(client.post("/").json()).result() == 4
        assert app.running.ready
