"""`on_commit`: a job is sent when Django's transaction commits, and never if that is rolled back."""

import sys
from contextlib import contextmanager

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction
from django.test import TestCase as DjangoCase

import openmessaging as oms
from openmessaging.testing import SyncTestApp, TestApp

pytestmark = pytest.mark.usefixtures("django_project")


@pytest.fixture
def echo(app):
    return app.task(lambda value: value, name="echo", on_commit=True)


@pytest.fixture
def sent(app, echo):
    with SyncTestApp(app) as test:
        yield lambda: [call["args"][0] for call in test.sent("tasks")]


@contextmanager
def rolled_back(using=None):
    with transaction.atomic(using):
        yield
        transaction.set_rollback(True, using)


def test_the_id_and_the_arguments_are_fixed_before_the_commit(echo, sent):
    with transaction.atomic():
        handle = echo.enqueue(items := [1])
        items.append(2)
        job_id = handle.id
        assert handle.job().state == "unknown"
        with pytest.raises(TypeError):
            echo.enqueue(object())
    assert (echo.handle(job_id).job().state != "unknown", sent()) == (True, [[1]])


def test_only_what_no_rollback_covers_is_sent(echo, sent):
    with rolled_back(), transaction.atomic():
        echo.enqueue("in a released savepoint")
    with transaction.atomic():
        echo.enqueue(1)
        with rolled_back():
            echo.enqueue("in a savepoint")
        with transaction.atomic():
            echo.enqueue(2)
        assert sent() == []
    assert sent() == [1, 2]


def test_outside_a_transaction_it_is_sent_at_once_without_connecting(echo, sent):
    connections.close_all()
    echo.enqueue(1)
    assert (sent(), connections["default"].connection) == ([1], None)


def test_each_send_waits_for_its_own_database(echo, sent):
    with rolled_back():
        with transaction.atomic("other"):
            echo.using(on_commit="other").enqueue("other")
            echo.using(on_commit=False).enqueue("now")
            echo.enqueue("default")
        assert sent() == ["now", "other"]
    assert sent() == ["now", "other"]


def test_steps_wait_if_any_of_them_does_but_not_for_two_databases(echo, sent):
    with rolled_back():
        echo.using(on_commit=False).step(1).then(echo).then(echo.using(on_commit="default")).enqueue()
        with pytest.raises(oms.OMSRuntimeException, match="two databases"):
            echo.using(on_commit="other").step(1).then(echo).enqueue()
    assert sent() == []


def test_a_transaction_by_hand_is_refused_since_its_commit_has_no_hook(echo, sent):
    transaction.set_autocommit(False)
    try:
        with pytest.raises(transaction.TransactionManagementError):
            echo.enqueue(1)
    finally:
        transaction.set_autocommit(True)
    assert sent() == []


def test_async_code_waits_for_the_transaction_of_its_caller(echo, sent):
    with rolled_back():
        async_to_sync(echo.aenqueue)(1)
    with transaction.atomic():
        async_to_sync(echo.aenqueue)(2)
        assert sent() == []
    assert sent() == [2]


async def test_async_code_without_a_transaction_sends_at_once(app, echo):
    async with TestApp(app) as test:
        handle = await echo.aenqueue(1)
        await test.settle()
        assert await handle.aresult() == 1


def test_djangos_test_case_can_run_the_send(echo, sent):
    with rolled_back(), DjangoCase.captureOnCommitCallbacks(execute=True):
        echo.enqueue(1)
    assert sent() == [1]


def test_a_unique_job_has_the_id_of_the_waiting_one_after_the_commit(echo, sent):
    with transaction.atomic():
        first, second = (echo.using(unique=True, delay=60).enqueue(1) for _ in range(2))
    assert first.id == second.id


def test_without_django_it_is_refused(echo, monkeypatch):
    monkeypatch.delitem(sys.modules, "django.db")
    with pytest.raises(oms.OMSRuntimeException, match="use the outbox"):
        echo.enqueue(1)


def test_a_job_is_refused_or_cancelled_before_the_commit_and_the_others_are_sent(echo, sent):
    echo.using(job_id="a").enqueue(1)
    with transaction.atomic():
        with pytest.raises(oms.OMSDestinationException):
            echo.using(job_id="a").enqueue(2)
        with pytest.raises(oms.OMSMessageFormatException):
            echo.enqueue("x" * 5_000_000)
        assert echo.enqueue(3).cancel()
        echo.enqueue(4)
    assert sent() == [1, 4]
