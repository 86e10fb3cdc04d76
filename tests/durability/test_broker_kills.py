import pytest

from tests.durability.broker_kills import run


@pytest.mark.slow
def test_broker_producer_and_consumer_are_killed():
    findings = run(rounds=6, seed=1)
    assert findings.errors == []
    assert findings.counts["S"]
    assert findings.counts["A"]
