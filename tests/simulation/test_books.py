import pytest

from openmessaging.broker import backlog, bookkeeping, books
from openmessaging.simulation.seeds import run_seed
from tests.simulation.books import BooksRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(50))
def test_the_books_equal_the_models(seed):
    _, run, failure = run_seed(BooksRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; faults: {run.faults if run else 'at the first opening'}"


MISTAKES = {
    "books not loaded from a snapshot": (books, "load"),
    "dead letters counted as acknowledged": (bookkeeping, "record_dead_letters"),
    "trimmed messages not counted": (bookkeeping, "record_trim"),
    "messages before the first group not counted": (bookkeeping, "record_first_group"),
    "books of a deleted group lost": (books.Books, "add"),
    "sends not seen by the limit": (backlog.Gauge, "add"),
    "replayed messages not seen by the limit": (backlog.Gauge, "doubt"),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_planted_mistake_is_found(name, monkeypatch):
    monkeypatch.setattr(*MISTAKES[name], lambda *_: None)
    assert finds(BooksRun)
