import pytest

from openmessaging.broker.jobs import attempts, changes, dropping, drops, indexer
from openmessaging.broker.limits.lanes import Lanes
from openmessaging.broker.limits.starts import RecentStarts
from openmessaging.simulation.seeds import run_seed
from tests.simulation.jobs import JobsRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(40))
def test_invariants_hold(seed):
    _, _, failure = run_seed(JobsRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "mistake"),
    [
        (indexer.GroupIndex, "_recheck_anchors", lambda *_: None),
        (attempts.Attempts, "_is_cancelled", lambda *_: False),
        (changes, "_settle_letters", lambda *_: None),
        (changes, "_free_key", lambda *_: None),
        (drops, "add_lists", lambda *_: None),
        (dropping, "_notes_of_end", lambda *_: []),
        (Lanes, "_has_place", lambda *_: True),
        (Lanes, "_schedule_opening", lambda *_: None),
        (RecentStarts, "refund", lambda *_: None),
    ],
)
def test_a_mistake_is_detected(monkeypatch, owner, name, mistake):
    monkeypatch.setattr(owner, name, mistake)
    assert finds(JobsRun, within=30)
