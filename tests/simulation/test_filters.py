import pytest

from openmessaging.broker.group import Cursor
from openmessaging.filters import Condition
from openmessaging.simulation.seeds import run_seed
from tests.simulation.filters import FilterRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(40))
def test_invariants_hold(seed):
    _, run, failure = run_seed(FilterRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(FilterRun, 7)[0] == run_seed(FilterRun, 7)[0] != run_seed(FilterRun, 8)[0]


def test_a_miss_that_waits_for_ever_is_detected(monkeypatch):
    monkeypatch.setattr(Cursor, "skip", lambda self, start, end: None)
    assert finds(FilterRun, counts=bool)


def test_a_match_that_is_passed_over_is_detected(monkeypatch):
    init = Condition.__init__

    def forgetful(self, text, root):
        init(self, text, root)
        select = self.select
        self.select = lambda records, at, header: select(records, at, header)[:3]

    monkeypatch.setattr(Condition, "__init__", forgetful)
    from openmessaging.filters import compile_condition

    compile_condition.cache_clear()
    try:
        assert finds(FilterRun)
    finally:
        compile_condition.cache_clear()
