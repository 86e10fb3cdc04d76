import pytest

from tests.durability.findings import Findings
from tests.durability.kill_loop import run


@pytest.mark.parametrize("kills", [3, pytest.param(12, marks=pytest.mark.slow)])
def test_kill_nine_loses_nothing_and_repeats_nothing_settled(kills):
    findings = run(kills, seed=20261125)
    assert findings.errors == []
    assert findings.counts["S"]
    assert findings.counts["A"]


@pytest.mark.parametrize(
    ("events", "error"), [("S1", "1 lost"), ("S1 R1 A1 R1", "1 duplicate"), ("R2 R1", "1 out of order")]
)
def test_a_broken_guarantee_is_found(events, error):
    findings = Findings()
    for kind, number in events.split():
        findings.record(kind, "key", int(number))
    findings.check()
    assert error in findings.errors[0]
