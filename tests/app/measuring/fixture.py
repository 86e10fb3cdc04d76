"""Includes the coverage of child processes in the report of `pytest --cov`."""

import os
import sys
from collections import defaultdict
from pathlib import Path

import pytest

import openmessaging
from tests.app.measuring import sitecustomize


@pytest.fixture(autouse=True, scope="module")
def measured_processes(tmp_path_factory):
    coverage = sys.modules["coverage"].Coverage.current() if "coverage" in sys.modules else None
    if coverage is None or not hasattr(sys, "monitoring"):
        yield
        return
    package, log = Path(openmessaging.__file__).parent, tmp_path_factory.mktemp("lines") / "run"
    log.touch()
    os.register_at_fork(after_in_child=sitecustomize.start)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LINES_RUN", str(log))
        patch.setenv("LINES_OF", f"{package}{os.sep}")
        patch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)
        patch.syspath_prepend(Path(__file__).parent)  # some tests make PYTHONPATH from it
        yield
    held = tuple(
        f"{package.parent.joinpath(*each.split('.'))}{os.sep}" for each in coverage.get_option("run:source_pkgs")
    )
    lines = defaultdict(set)
    for each in set(log.read_text().splitlines()):
        line, _, file = each.partition(" ")
        if file.startswith(held) and os.path.isfile(file):
            lines[os.path.realpath(file)].add(int(line))
    coverage.get_data().add_lines(lines)
