import pytest

from openmessaging.broker.receiving.key_order import InFlight, KeyOrder
from openmessaging.simulation.seeds import run_seed
from tests.simulation.order import OrderRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(50))
def test_invariants_hold(seed):
    _, run, failure = run_seed(OrderRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(OrderRun, 7)[0] == run_seed(OrderRun, 7)[0] != run_seed(OrderRun, 8)[0]


def test_uncoordinated_priority_partitions_are_detected(monkeypatch):
    monkeypatch.setattr(InFlight, "claim", lambda *_: True)
    assert finds(OrderRun)


def test_a_failed_message_that_lets_the_next_go_first_is_detected(monkeypatch):
    returned = KeyOrder.returned

    def step_aside(self, start, end, visible_ms):
        for offset in range(start, end):
            line = self._lines.get(self._keys.get(offset), ())
            if len(line) > 1:
                line.rotate(-1)
                self.unblock(line[0])
        return returned(self, start, end, visible_ms)

    monkeypatch.setattr(KeyOrder, "returned", step_aside)
    assert finds(OrderRun)
