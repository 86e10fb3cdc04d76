"""The suites fit the package and the hosted workflows."""

import yaml

from scripts.ci import ROOT
from scripts.ci.core import CORE_TESTS
from scripts.ci.suites import NIGHTLY, PORTABLE


def test_the_nightly_workflow_runs_every_suite():
    jobs = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())["jobs"]

    assert set(jobs["suite"]["strategy"]["matrix"]["suite"]) == {suite.name for suite in NIGHTLY}
    assert jobs["laptop"]["strategy"]["matrix"]["tests"] == list(PORTABLE)


def test_make_test_covers_every_package():
    packages = {path.parent.name for path in ROOT.glob("openmessaging/*/__init__.py")}
    covered = {path.partition("/")[0] for path in CORE_TESTS}

    assert not packages - covered, "add their main tests to scripts/ci/core.py"
