import pytest

from openmessaging.broker.maintenance.compaction import Pass
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation.seeding import seeds
from tests.simulation.tables import TableRun


@pytest.mark.parametrize("seed", seeds(40))
def test_invariants_hold(seed):
    _, run, failure = run_seed(TableRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


def test_a_seed_replays_exactly_and_compacts():
    trace, run, _ = run_seed(TableRun, 7)
    assert run_seed(TableRun, 7)[0] == trace != run_seed(TableRun, 8)[0]
    assert run.passes > 2


def test_a_pass_that_drops_too_much_is_detected(monkeypatch, capsys):
    monkeypatch.setattr(Pass, "_tombstones_before", lambda self: (1 << 60, 1 << 60))
    plain = Pass._survivors

    def keep(self, stored, lost_before):
        stored[2][0].data = b""  # the first of each batch is taken for a tombstone
        return plain(self, stored, lost_before)

    monkeypatch.setattr(Pass, "_survivors", keep)
    assert main(TableRun, ["--seeds", "3"]) == 1
    assert "3 seeds" in capsys.readouterr().out
