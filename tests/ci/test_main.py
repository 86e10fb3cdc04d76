"""The runner of suites, on suites that are shell commands."""

import os
import sys

import pytest

from scripts.ci import __main__ as ci
from scripts.ci import runner, shell
from scripts.ci.outcome import Outcome
from scripts.ci.suites import SUITES, Case, Suite, suite_of

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs a shell and process groups")


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run suites, each given as its name and its commands, and return the exit code."""
    monkeypatch.setattr(runner, "LOGS", tmp_path)

    def run(**suites):
        monkeypatch.setattr(ci, "SUITES", {name: Suite(name, "", commands=suites[name]) for name in suites})
        return ci.main(list(suites))

    return run


def test_a_run_goes_on_after_a_failure_and_reports_each_suite(run, capsys):
    code = run(
        bad=["false", "true"], down=["exit 75"], both=["exit 75", "exit 5"], killed=["kill -9 $$"], good=["true"]
    )

    assert code == 1
    output = " ".join(capsys.readouterr().out.split())
    for line in ("bad failed", "down not started", "both failed", "killed failed", "good passed", "in all failed"):
        assert line in output


def test_a_server_that_does_not_start_has_an_exit_code_of_its_own(run):
    assert run(good=["true"]) == 0
    assert run(down=["exit 75"], good=["true"]) == 75


def test_the_output_of_the_latest_run_is_printed_and_logged(run, tmp_path, capsys):
    run(sums=["expr 100 + 11"])
    capsys.readouterr()

    run(sums=["expr 200 + 22; false", "expr 300 + 33 >&2"])

    for output in (capsys.readouterr().out, (tmp_path / "sums.log").read_text()):
        assert [line for line in output.splitlines() if line.isdigit()] == ["222", "333"]


def test_an_unknown_suite_is_refused_with_the_known_ones(capsys):
    with pytest.raises(SystemExit, match="2"):
        ci.main(["reddis"])

    assert "redis, postgresql" in capsys.readouterr().err


def test_a_suite_that_has_lost_its_tests_does_not_pass(monkeypatch):
    monkeypatch.setattr(runner, "collect", dict)

    with pytest.raises(SystemExit, match="redis has no tests"):
        ci.main(["redis"])


def test_a_command_that_hangs_is_ended(tmp_path):
    assert shell.execute("exec sleep 3600", tmp_path / "log", limit=0.2) is Outcome.TIMED_OUT


def test_a_command_leaves_no_process_behind(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as reader:
        assert shell.execute(f"exec >{pipe}; echo started; sleep 3600 &", tmp_path / "log") is Outcome.PASSED
        os.set_blocking(reader.fileno(), True)
        assert reader.read() == "started\n"  # returns when the last writer is gone


def test_each_system_has_a_run_of_its_own_without_workers():
    cases = [Case("tests/a.py::test", "slow", system) for system in ("", "kafka", "pulsar")]

    plain, kafka, pulsar = runner.pytest_commands(SUITES["data"], cases)

    assert " -n 4 " in plain
    assert "--system=kafka" in kafka
    assert "--system=pulsar" in pulsar
    assert " -n " not in kafka + pulsar


@pytest.mark.parametrize(
    ("path", "tier", "system", "suite"),
    [
        ("new/test_it.py", "quick", "", "quick"),
        ("new/test_it.py", "slow", "", "apps"),
        ("new/test_it.py", "soak", "redis", "redis"),
        ("releases/test_it.py", "quick", "", "releases"),
        ("releases/test_it.py", "slow", "postgresql", "releases"),
    ],
)
def test_a_new_test_finds_its_suite_by_its_path_and_markers(path, tier, system, suite):
    assert suite_of(Case(f"tests/{path}::test", tier, system)) == suite
