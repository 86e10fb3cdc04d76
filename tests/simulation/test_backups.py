"""Backups of the simulated broker, and bugs that its seeds must find."""

import pytest

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.seeds import main
from openmessaging.storage import backup
from tests.simulation.backups import BackupRun
from tests.simulation.seeding import finds


def runs(seeds: range) -> list[BackupRun]:
    runs = [BackupRun(seed) for seed in seeds]
    for run in runs:
        run.run()
    return runs


def test_a_few_seeds() -> None:
    assert sum(run.restored for run in runs(range(2, 4)))


def test_a_store_that_has_thinned_out_settled_messages_is_restored() -> None:
    (run,) = runs(range(270109123, 270109124))

    assert run.restored


@pytest.mark.slow
def test_every_moment_comes_back() -> None:
    done = runs(range(40))
    assert sum(run.restored for run in done) > 100
    assert sum(run.killed for run in done)
    assert any(run.store.runner.storage.min_index() > 0 for run in done), "segments were given up"
    assert any(len(run.targets) > 1 for run in done), "some of them before they were backed up"


def plant_manifest_before_its_segments(patch: pytest.MonkeyPatch) -> None:
    sign = backup._sign
    original = backup._check_continues

    def check(manifest, plan, read):
        original(manifest, plan, read)
        if manifest.points and manifest.points[-1].index < plan.index:
            manifest.points.append(backup.Point(plan.index, plan.position, plan.time_ms, plan.digest))
            sign(*disks[-1], manifest)  # before anything was copied

    begun = backup._begun
    disks = []

    def remember(disk, directory):
        disks.append((disk, directory))
        return begun(disk, directory)

    patch.setattr(backup, "_begun", remember)
    patch.setattr(backup, "_check_continues", check)


def plant_first_index_forgotten(patch: pytest.MonkeyPatch) -> None:
    original = backup._sign

    def sign(disk, directory, manifest):
        manifest.first_index = -1
        original(disk, directory, manifest)

    patch.setattr(backup, "_sign", sign)


@pytest.mark.parametrize(
    ("plant", "known"),
    [
        (plant_manifest_before_its_segments, 21),
        (plant_first_index_forgotten, 15),
    ],
)
def test_a_planted_bug_is_caught(plant, known, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert finds(BackupRun, known, lambda failure: isinstance(failure, AssertionError | OMSRuntimeException), 25)


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(BackupRun, ["--seeds", "2"]) == 0
    assert "2 seeds, 0 failed" in capsys.readouterr().out
