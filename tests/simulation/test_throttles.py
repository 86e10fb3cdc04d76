import pytest

from openmessaging.broker import snapshot
from openmessaging.broker.receiving import throttle
from openmessaging.simulation.seeds import run_seed
from tests.simulation.seeding import finds, seeds
from tests.simulation.throttles import ThrottlesRun


@pytest.mark.parametrize("seed", seeds(40))
def test_invariants_hold(seed):
    _, run, failure = run_seed(ThrottlesRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


def test_a_turn_that_is_not_recorded_is_detected(monkeypatch):
    monkeypatch.setattr(throttle, "after", lambda *_: [])
    assert finds(ThrottlesRun, counts=lambda failure: "exceeds its limit" in str(failure), within=30)


def test_a_snapshot_without_pauses_is_detected(monkeypatch):
    load = snapshot._load

    def forgetful(state, stored):
        stored.throttles = []
        load(state, stored)

    monkeypatch.setattr(snapshot, "_load", forgetful)
    assert finds(ThrottlesRun, counts=lambda failure: "lost its pause" in str(failure), within=30)
