"""Bits that flip between runs: bugs that the seeds must find. Without one the seeds run in `test_broker.py`."""

import pytest

from openmessaging.broker import contents
from openmessaging.simulation.seeds import run_seed
from openmessaging.storage import index, recovery, snapshot
from tests.simulation import rot
from tests.simulation.broker import BrokerRun
from tests.simulation.seeding import finds


def plant_index_believed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(index, "_extend", lambda seed, data: 0)


def plant_snapshot_believed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(snapshot, "check_snapshot", lambda data, index, path: None)


def plant_batch_believed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(contents, "is_whole", lambda data: True)


def plant_damage_cut(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        recovery,
        "judge",
        lambda read, segment, found: recovery.TornTail(segment.path, found.position, found.next_index, 1),
    )


def plant_damage_not_told(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(contents.StoredContents, "_log_damage", lambda *_: None)


@pytest.mark.parametrize(
    ("plant", "known"),
    [
        (plant_index_believed, 2),
        (plant_snapshot_believed, 3),
        (plant_batch_believed, 5),
        (plant_damage_cut, 5),
        (plant_damage_not_told, 5),
    ],
)
def test_a_planted_bug_is_caught(plant, known, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert finds(BrokerRun, known, counts=bool, within=100)


@pytest.mark.slow
def test_damage_is_met_and_survived(monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes: set[bool] = set()
    real = rot._take_all

    def noted(*arguments):
        told = real(*arguments)
        outcomes.add(bool(told))
        return told

    monkeypatch.setattr(rot, "_take_all", noted)
    for seed in range(10):
        assert run_seed(BrokerRun, seed)[2] is None
    assert outcomes == {True, False}
