"""Sizes near every limit, and bugs that the seeds must find."""

import sys

import pytest

from openmessaging.broker import draft, queue
from openmessaging.drivers.embedded import threads
from openmessaging.simulation.seeds import main
from tests.simulation import sizes
from tests.simulation.seeding import finds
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
    ("plant", "known"),
    [
        (plant_entries_without_a_bound, 5),
        (plant_lists_in_one_batch, 0),
        (plant_answers_of_any_size, 22),
        (plant_the_rest_forgotten, 0),
    ],
)
def test_a_planted_bug_is_caught(plant, known, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert finds(SizesRun, known, counts=bool, within=60)


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(SizesRun, ["--seeds", "10"]) == 0
    assert "10 seeds, " in capsys.readouterr().out
    assert queue.MAX_BATCH_BYTES == sizes.limits.MAX_BATCH_BYTES, "limits are as they were"
