"""What pytest reports with `tests/systems.py` and `tests/tiers.py`."""

import json
import os
import re
import subprocess
import sys

import pytest

from scripts.ci import ROOT

pytestmark = pytest.mark.slow

TESTS = """
import pytest
from openmessaging.testing.servers import Missing, OmsServer, Redis

pytestmark = pytest.mark.system("redis")

class Broken(Redis):
    programs = {}
    def launch(self):
        self.spawn(["sh", "-c", "echo no space left; exit 3"])

@pytest.fixture(scope="session")
def server():
    return Broken().start()

def test_down(server): ...
def test_down_too(server): ...

def test_missing():
    raise Missing("it is not installed")

def test_wrong():
    assert 1 == 2

def test_ours():
    OmsServer(arguments=["--no-such-option"]).start()

@pytest.mark.system("nats")
def test_two(): ...

@pytest.mark.system("cassandra")
def test_stray(): ...
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_some.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = system")
    command = [sys.executable, "-Pm", "pytest", "-p", "xdist", "-p", "tests.systems", "-p", "tests.tiers"]
    environment = os.environ | {"CI": "1", "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return lambda *more: subprocess.run(
        [*command, *more], cwd=tmp_path, env=environment, capture_output=True, text=True
    )


@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_server_that_does_not_start_is_reported_once_and_is_no_failed_test(run, workers):
    done = run("-n", workers, "-k", "down or missing")
    assert done.returncode == 75, done.stdout + done.stderr
    assert done.stdout.count("redis ended with 3: no space left") == 1
    assert "3 not started" in done.stdout
    assert "failed" not in done.stdout


def test_a_failed_test_and_our_own_server_still_fail(run):
    done = run("-k", "down or wrong or ours")
    assert done.returncode == 1
    assert "2 failed" in done.stdout
    assert "2 not started" in done.stdout


def test_a_test_that_no_suite_would_run_is_refused(run):
    done = run("--write-suites=suites.json")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_stray (slow, on cassandra) is in no suite" in done.stderr


def test_every_system_of_a_test_is_listed_for_its_suite_to_install(run, tmp_path):
    run("--write-suites=suites.json", "-k", "two")
    listed = json.loads((tmp_path / "suites.json").read_text())
    assert listed == {"nats": [["tests/test_some.py::test_two", "slow", "nats", ["redis"]]]}


def test_a_file_that_cannot_be_imported_fails_the_listing(run, tmp_path):
    assert run("--write-suites=suites.json", "-k", "not stray").returncode == 0

    (tmp_path / "tests/test_broken.py").write_text("import no_such_module")
    done = run("--write-suites=suites.json", "-k", "not stray")

    assert done.returncode == 1
    assert "no_such_module" in done.stdout


PROPERTY = """
from hypothesis import given, strategies

@given(strategies.lists(strategies.integers(), min_size=20))
def test_any(numbers):
    print("drawn", numbers)
"""


def test_fixed_examples_do_not_depend_on_what_else_is_imported(run, tmp_path):
    """With `CI` set, Hypothesis fixes them by itself."""
    (tmp_path / "tests/test_property.py").write_text(PROPERTY)
    alone, beside = (
        re.findall("drawn .*", run("-s", "tests/test_property.py", *more).stdout)
        for more in ([], ["-p", "openmessaging.server.http.openapi.document"])
    )
    assert alone
    assert alone == beside
