"""How the exception of a task reaches a test."""

import pytest

import openmessaging as oms
from openmessaging.testing import SyncTestApp, TestApp


@pytest.fixture(autouse=True)
def no_other_warning(recwarn):
    yield
    assert not [each for each in recwarn if "a job of" in str(each.message)]


@pytest.fixture
def buggy(app):
    @app.task
    def buggy():
        raise KeyError("bug")

    return buggy


@pytest.mark.parametrize("rules", [{}, {Exception: oms.Reject}])
def test_it_is_raised_by_whatever_runs_the_job(app, buggy, rules):
    app.rules.update(rules)
    with SyncTestApp(app, raise_errors=True) as test:
        buggy.enqueue()
        with pytest.raises(KeyError) as caught:
            test.settle()
        with pytest.raises(KeyError):
            buggy.enqueue().result()
    assert caught.traceback[-1].name == "buggy"


async def test_an_async_test_does_not_wait_for_the_timeout(app, buggy):
    async with TestApp(app, raise_errors=True):
        handle = await buggy.aenqueue()
        with pytest.raises(KeyError):
            await handle.aresult(3600)


def test_a_retry_that_a_rule_asks_for_is_not_raised(app, buggy):
    app.rules[KeyError] = oms.Retry
    with SyncTestApp(app, raise_errors=True):
        assert buggy.enqueue().job(wait=2).attempt == 2


def test_it_is_the_cause_of_a_timeout_also_in_a_later_step(app, buggy):
    with SyncTestApp(app, raise_errors=False), pytest.raises(oms.OMSTimeOutException) as caught:
        buggy.step().then(buggy.step()).enqueue().result()
    assert isinstance(caught.value.__cause__, KeyError)


async def test_it_is_the_cause_of_a_failed_result(app, buggy):
    app.rules[KeyError] = oms.Reject
    async with TestApp(app):
        handle = await buggy.aenqueue()
        with pytest.raises(oms.OMSRemoteException) as caught:
            await handle.aresult()
    assert isinstance(caught.value.__cause__, KeyError)


def test_a_missed_failure_is_warned_of(app, buggy):
    def passing_test():
        with SyncTestApp(app) as test:
            buggy.enqueue()
            test.settle()

    with pytest.warns(RuntimeWarning, match=r'raise KeyError\("bug"\)'):
        passing_test()


def test_the_warning_cannot_clear_the_terminal(app):
    @app.task
    def clear():
        raise ValueError("\x1b[2J")

    def passing_test():
        with SyncTestApp(app) as test:
            clear.enqueue()
            test.settle()

    with pytest.warns(RuntimeWarning, match=r"ValueError: \\x1b\[2J") as caught:
        passing_test()

    assert "\x1b" not in str(caught[0].message)


@pytest.mark.parametrize("by_handle", [True, False])
def test_one_that_the_test_has_looked_at_is_not(app, buggy, by_handle):
    with SyncTestApp(app) as test:
        handle = buggy.enqueue()
        test.settle()
        assert (handle.job() if by_handle else test.calls(buggy)[0]).error
