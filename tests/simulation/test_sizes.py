"""Sizes near every limit, and bugs that the seeds must find."""

import sys

import pytest

from openmessaging.broker import draft, engine
from openmessaging.drivers.embedded import threads
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation import sizes
from tests.simulation.sizes import SizesRun


def plant_entries_without_a_bound(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(draft.Draft, "room", sys.maxsize)


def plant_lists_in_one_batch(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(draft, "divided", lambda batch: [batch])


def plant_answers_of_any_size(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(sizes, "fitting", lambda deliveries, _: (deliveries, []))


def plant_the_rest_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(threads, "ended_ranges", lambda *_: None)


@pytest.mark.parametrize(
    "plant",
    [
        plant_entries_without_a_bound,
        plant_lists_in_one_batch,
        plant_answers_of_any_size,
        plant_the_rest_forgotten,
    ],
)
def test_a_planted_bug_is_caught(plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert any(run_seed(SizesRun, seed)[2] is not None for seed in range(60))


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(SizesRun, ["--seeds", "10"]) == 0
    assert "10 seeds, " in capsys.readouterr().out
    assert engine.MAX_BATCH_BYTES == sizes.limits.MAX_BATCH_BYTES, "limits are as they were"
