import pytest

from openmessaging.broker import snapshot
from openmessaging.simulation.seeds import run_seed
from tests.simulation.seeding import finds, seeds
from tests.simulation.topics import TopicsRun


@pytest.mark.parametrize("seed", seeds(20))
def test_invariants_hold(seed):
    _, run, failure = run_seed(TopicsRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


@pytest.mark.parametrize(("part", "finding"), [("producers", "lost or doubled"), ("commits", "commit is lost")])
def test_a_snapshot_without_a_part_is_detected(monkeypatch, part, finding):
    load = snapshot._load_kafka

    def forgetful(state, kafka):
        setattr(kafka, part, [])
        load(state, kafka)

    monkeypatch.setattr(snapshot, "_load_kafka", forgetful)
    assert finds(TopicsRun, counts=lambda failure: finding in str(failure), within=30)
