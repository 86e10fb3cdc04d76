import pytest

from openmessaging.broker import bookkeeping, books
from openmessaging.simulation.disk import SimulatedFile
from openmessaging.simulation.seeds import run_seed
from tests.simulation.broker import BrokerRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(50))
def test_invariants_hold(seed):
    _, run, failure = run_seed(BrokerRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


def test_a_seed_replays_exactly():
    assert run_seed(BrokerRun, 7)[0] == run_seed(BrokerRun, 7)[0] != run_seed(BrokerRun, 8)[0]


def test_a_disk_that_does_not_sync_is_detected(monkeypatch):
    monkeypatch.setattr(SimulatedFile, "write_durable", SimulatedFile.write_at)
    monkeypatch.setattr(SimulatedFile, "sync", lambda self: None)
    assert finds(BrokerRun, counts=bool)


@pytest.mark.parametrize("mistake", [(bookkeeping, "record_dead_letters"), (books, "load")], ids=lambda each: each[1])
def test_a_mistake_in_the_books_is_detected(mistake, monkeypatch):
    monkeypatch.setattr(*mistake, lambda *_: None)
    assert finds(BrokerRun)


def test_a_damaged_index_does_not_keep_a_store_closed_that_has_copies_to_replay() -> None:
    assert run_seed(BrokerRun, 50697)[2] is None
