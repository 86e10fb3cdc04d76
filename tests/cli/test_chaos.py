"""`oms chaos` on real processes."""

import tempfile
from pathlib import Path

import pytest

from openmessaging.chaos.faults import KINDS
from openmessaging.chaos.injector import Injector
from openmessaging.chaos.run import ChaosRun
from tests.chaos.test_report import SENDS, report
from tests.cli.conftest import Oms


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.slow
def test_the_guarantees_hold_under_combined_faults(oms_cli: Oms, tmp_path: Path) -> None:
    faults = ("--fault", "leader-kill+minor-delay", "--fault", "leader-partition")
    found = oms_cli.json("chaos", *faults, "--rounds", "2", "--interval", "0", "--clients", "2", "--rate", "40")
    assert (found["valid"], found["lost"], found["duplicate"], found["rpo"]) == (True, 0, 0, 0)
    assert found["delivered"] == found["sends"]["ok"] + found["unknown_arrived"] > 0
    assert found["stranded"] == 0
    assert found["wait"]["max"] == max(found["wait_by_second"])
    first, second = found["timeline"]
    assert first["faults"][0]["nodes"] == [first["leader_before"]]
    assert len(second["rto"]) == 2
    assert not list(tmp_path.glob("oms-chaos-*"))


@pytest.mark.soak
@pytest.mark.parametrize("name", KINDS)
def test_every_fault_works(oms_cli: Oms, name: str) -> None:
    fixed = ("--fault-nodes", "a,b") if name.startswith("fixed") else ()
    assert oms_cli.json("chaos", "--nodes", "5", "--fault", name, *fixed, "--rounds", "1")["valid"]


@pytest.mark.soak
def test_a_node_that_does_not_come_back_fails_the_run(oms_cli: Oms, monkeypatch: pytest.MonkeyPatch) -> None:
    heal = Injector.heal

    def heal_badly(self: Injector) -> None:
        for node in self._cluster.nodes.values():
            node.arguments.append("--no-such-option")
        heal(self)

    monkeypatch.setattr(Injector, "heal", heal_badly)
    text = oms_cli("chaos", "--interval", "0", code=1).stdout
    assert "exited with 2" in text
    assert "not checked" in text


def test_a_violation_fails_and_keeps_the_files(oms_cli: Oms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def lose_one(_: ChaosRun) -> object:
        return report(SENDS[1:])

    monkeypatch.setattr(ChaosRun, "run", lose_one)
    result = oms_cli("chaos", code=1)
    for words in ("leader-kill a", "a -> b", "1.50 3.00", "1 (RPO 0.75 s)", "FAILED: 1 lost"):
        assert words in result.stdout
    [kept] = tmp_path.glob("oms-chaos-*")
    assert str(kept) in result.stderr


def test_a_stranded_message_fails_the_run(oms_cli: Oms, monkeypatch: pytest.MonkeyPatch) -> None:
    async def deliver_late(_: ChaosRun) -> object:
        return report(SENDS, at=31.0)

    monkeypatch.setattr(ChaosRun, "run", deliver_late)
    text = oms_cli("chaos", code=1).stdout
    assert "FAILED: 2 stranded" in text
    assert "30.75  ####" in text
    assert "Every guarantee held" not in text


@pytest.mark.parametrize(
    "arguments",
    ["--fault leader-kill+minor-disk-error", "--fault-nodes a", "--fault noop --fault bridge --rounds 1"],
)
def test_a_plan_is_refused_before_anything_starts(oms_cli: Oms, tmp_path: Path, arguments: str) -> None:
    assert oms_cli.error("chaos", *arguments.split())["code"] == 1418
    assert not list(tmp_path.glob("oms-chaos-*"))
