"""The gate and the night, on parts that are shell commands."""

import os
import sys

import pytest

from scripts.ci import __main__ as ci
from scripts.ci import results, runner
from scripts.ci.parts import PARTS, Part
from scripts.ci.results import Outcome

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs a shell and process groups")


@pytest.fixture
def run(checkout, monkeypatch):
    def run(command, **lines):
        parts = {name: Part(name, "", commands=tuple(text.splitlines())) for name, text in lines.items()}
        for name, value in {"PARTS": parts, "NIGHT": parts.values(), "ALWAYS": parts.values()}.items():
            monkeypatch.setattr(ci, name, value)
        monkeypatch.setattr(sys, "argv", ["ci", *command.split()])
        return ci.main()

    monkeypatch.setattr(ci, "ROOT", checkout.root)
    monkeypatch.setattr(runner, "ROOT", checkout.root)
    monkeypatch.setattr(runner, "collect", dict)
    return run


def outcomes(checkout):
    return {name: result.outcome for name, result in results.read(checkout.root).items()}


def test_the_night_goes_on_after_a_failure_and_records_each_part(run, checkout):
    parts = {"bad": "false\ntrue", "down": "exit 75", "both": "exit 75\nexit 5", "killed": "kill -9 $$", "good": "true"}
    assert run("night all", **parts) == 1
    assert outcomes(checkout) == dict.fromkeys(parts, "failed") | {"down": "not started", "good": "passed"}
    assert {result.commit for result in results.read(checkout.root).values()} == {checkout.first}
    assert (run("status", **parts), run("status", good=""), run("status", good="", new="")) == (1, 0, 1)


def test_next_takes_a_part_that_never_ran_and_then_the_oldest(run, checkout):
    run("night all", a="false", b="false")
    last = results.read(checkout.root)["b"]
    results.record(checkout.root, "b", last._replace(at=last.at.replace(year=2020)))
    run("night next", a="true", b="true", c="true")
    assert outcomes(checkout) == {"a": "failed", "b": "failed", "c": "passed"}
    run("night next", a="true", b="true", c="true")
    assert outcomes(checkout) == {"a": "failed", "b": "passed", "c": "passed"}


@pytest.mark.parametrize(("old", "new"), [('commit = "', 'commit = "HEAD~'), ("passed", "fine"), ("# The", "<<<<<<<")])
def test_spoilt_results_are_refused_by_name(run, checkout, old, new):
    run("night all", a="true")
    file = checkout.root / results.FILE
    file.write_text(file.read_text().replace(old, new))
    with pytest.raises(SystemExit, match=r"results\.toml cannot be read"):
        run("status", a="true")


def test_a_commit_gets_no_credit_for_uncommitted_files(run, checkout):
    assert run("night all", during="touch mended.py", before="rm mended.py") == 0
    assert outcomes(checkout) == {}


def test_the_gate_ends_at_a_failure_but_not_at_a_server_that_does_not_start(run, checkout):
    assert run("gate main", check="true", down="exit 75", later="touch ../ran") == 75
    assert run("gate main", check="true", down="exit 75", bad="false", later="rm ../ran") == 1
    assert (checkout.root.parent / "ran").exists()


def test_a_part_that_hangs_is_ended():
    assert runner.execute(["exec sleep 3600"], limit=0.2) is Outcome.TIMED_OUT


def test_a_command_leaves_no_process_behind(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as reader:
        assert runner.execute([f"exec >{pipe}; echo started; sleep 3600 &"]) is Outcome.PASSED
        os.set_blocking(reader.fileno(), True)
        assert reader.read() == "started\n"  # returns when the last writer is gone


def test_each_system_has_a_run_of_its_own_without_workers():
    first, second = runner.steps(PARTS["spark-long"], {"kafka": ["tests/a.py"], "pulsar": ["tests/a.py"]})
    assert "--system=kafka -n 0" in first
    assert "--system=pulsar -n 0" in second
