"""Tests that need a foreign server or program: their marker, and the report of one that does not start."""

import os
from collections import Counter
from collections.abc import Generator

import pytest

from openmessaging.testing.servers import SYSTEMS, Missing, OmsServer, Server, SqsMoto
from openmessaging.testing.servers.server import NotStarted
from scripts.ci.outcome import Outcome


def system_of(item: pytest.Item) -> str:
    mark = item.get_closest_marker("system")
    return mark.args[0] if mark else ""


def other_systems_of(item: pytest.Item) -> list[str]:
    marked = {mark.args[0] for mark in item.iter_markers("system")}
    return sorted(marked.union(_systems_of_fixtures(item)) - {system_of(item)})


def _systems_of_fixtures(item: pytest.Item) -> list[str]:
    fixtures = getattr(item, "fixturenames", ())
    return [name for name in (*SYSTEMS, SqsMoto.name) if f"{name.replace('-', '_')}_server" in fixtures]


def pytest_itemcollected(item: pytest.Item) -> None:
    """A test needs the system whose fixture it uses, directly or through another."""
    systems = _systems_of_fixtures(item)
    if systems and not system_of(item):
        item.add_marker(pytest.mark.system(systems[0]))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    return (yield from _with_systems(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    return (yield from _with_systems(item))


def _with_systems(item: pytest.Item) -> Generator[None]:
    """Only a marked test may start a broker. One that raises `Missing` is skipped, except in CI."""
    begin = Server.begin

    def refuse(server: Server) -> None:
        if isinstance(server, tuple(SYSTEMS.values())):
            pytest.fail(f'this test starts {server.name}: mark it with @pytest.mark.system("{server.name}")')
        begin(server)

    try:
        if not system_of(item):
            Server.begin = refuse
        return (yield)
    except Missing as missing:
        if os.environ.get("CI") or not system_of(item):
            raise
        pytest.skip(str(missing))
    finally:
        Server.begin = begin


def _why_not_started(error: BaseException | None) -> str | None:
    """The cause of an error, if that is a foreign server. When our own does not start, the product has failed."""
    while error is not None and not isinstance(error, AssertionError):
        foreign = isinstance(error, NotStarted) and not isinstance(error.server, OmsServer)
        if foreign or isinstance(error, Missing):
            return str(error)
        error = error.__cause__ or error.__context__
    return None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and call.excinfo and system_of(item):
        report.not_started = _why_not_started(call.excinfo.value)
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    return (Outcome.NOT_STARTED, "N", "NOT STARTED") if getattr(report, "not_started", None) else None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = terminalreporter.stats.get(Outcome.NOT_STARTED, [])
    for reason, count in Counter(report.not_started for report in reports).items():
        first = next(report.nodeid for report in reports if report.not_started == reason)
        terminalreporter.section("a server did not start", red=True)
        terminalreporter.line(f"{reason}\ntests without a result: {count}, from {first}")


def pytest_sessionfinish(session: pytest.Session) -> None:
    stats = getattr(session.config.pluginmanager.get_plugin("terminalreporter"), "stats", {})
    only = len(stats.get(Outcome.NOT_STARTED, [])) == session.testsfailed
    if only and session.exitstatus == pytest.ExitCode.TESTS_FAILED:
        session.exitstatus = Outcome.NOT_STARTED.exit_code
