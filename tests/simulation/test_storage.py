"""The production storage under a simulated disk."""

import pytest

from openmessaging.simulation.disk import SimulatedDisk, SimulatedFile
from openmessaging.simulation.seeds import main, run_seed
from openmessaging.storage import recovery
from openmessaging.storage.log import Log
from tests.simulation import storage
from tests.simulation.seeding import finds, seeds
from tests.simulation.storage import StorageRun


@pytest.mark.parametrize("seed", seeds(50))
def test_nothing_acknowledged_is_lost(seed: int) -> None:
    _, run, failure = run_seed(StorageRun, seed)
    assert failure is None, f"seed {seed}: {failure}; faults: {run and run.faults}"


@pytest.mark.parametrize("seed", [3, 7])
def test_a_seed_gives_one_run(seed: int) -> None:
    first, run, _ = run_seed(StorageRun, seed)
    second, _, _ = run_seed(StorageRun, seed)
    assert first == second != ""
    assert run is not None
    assert len(run.faults) > 0


def plant_unsynced_flush(patch: pytest.MonkeyPatch) -> None:
    def write_only(self: SimulatedFile, position: int, parts: list[bytes]) -> None:
        self.write_at(position, parts)

    patch.setattr(SimulatedFile, "write_durable", write_only)


def plant_names_not_synced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimulatedDisk, "sync_directory", lambda self, path: None)


def plant_tail_not_written_again(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(recovery, "_write_again", lambda file, segment, found: None)


def plant_tail_always_cut(patch: pytest.MonkeyPatch) -> None:
    real = recovery.judge

    def lenient(read, segment, found):
        try:
            return real(read, segment, found)
        except storage.OMSRuntimeException:
            return recovery.TornTail(segment.path, found.position, found.next_index, 1)

    patch.setattr(recovery, "judge", lenient)


def plant_forgotten_poison(patch: pytest.MonkeyPatch) -> None:
    real = Log.flush

    def flush(self: Log, *, sync: bool = True) -> int:
        try:
            return real(self, sync=sync)
        except storage.OMSRuntimeException:
            self._poison = None
            return self.max_index()

    patch.setattr(Log, "flush", flush)


@pytest.mark.parametrize(
    ("plant", "known"),
    [
        (plant_unsynced_flush, 0),
        (plant_names_not_synced, 0),
        (plant_tail_not_written_again, 46),
        (plant_tail_always_cut, 0),
        (plant_forgotten_poison, 0),
    ],
)
def test_a_planted_bug_is_caught(plant, known, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert finds(StorageRun, known, counts=bool)


def test_the_runner_reports_seed_faults_and_calls(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    assert main(StorageRun, ["--seeds", "2"]) == 0
    assert capsys.readouterr().out == "2 seeds, 0 failed\n"
    assert main(StorageRun, ["--seed", "1"]) == 0
    assert "seed 1: passed; trace " in capsys.readouterr().out

    def lose(self: storage.StorageRun, twin: SimulatedDisk) -> None:
        raise AssertionError("a bug")

    monkeypatch.setattr(storage.StorageRun, "_check_damaged", lose)
    monkeypatch.setattr(storage.StorageRun, "_append", storage.StorageRun._flip)
    assert main(StorageRun, ["--seed", "2"]) == 1
    shown = capsys.readouterr().out
    assert "seed 2: AssertionError: a bug; faults: " in shown
    assert "flip\n" in shown
    assert "\nsync /store/log\n" in shown
