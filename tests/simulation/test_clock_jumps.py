import pytest

from openmessaging.broker.state import State
from openmessaging.simulation.seeds import run_seed
from tests.simulation.clock_jumps import ClockJumpsRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(60))
def test_a_clock_that_is_set_holds_up_nothing(seed: int) -> None:
    _, _, failure = run_seed(ClockJumpsRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}"


def test_a_seed_replays_exactly() -> None:
    assert run_seed(ClockJumpsRun, 7)[0] == run_seed(ClockJumpsRun, 7)[0] != run_seed(ClockJumpsRun, 8)[0]


def test_a_clock_that_is_not_looked_at_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(State, "set_back", lambda *_: None)
    assert finds(ClockJumpsRun, within=60)
