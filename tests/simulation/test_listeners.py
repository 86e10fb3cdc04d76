"""Listeners that fail in every way: promises hold from seeds; planted faults are found."""

from collections.abc import Callable
from typing import Any

import pytest

from openmessaging.broker.receiving import in_flight
from openmessaging.broker.store import Store
from openmessaging.runtime.aio.consuming import dispatcher
from openmessaging.runtime.lease import Lease
from openmessaging.simulation.seeds import main, run_seed
from tests.simulation.listeners import ListenersRun
from tests.simulation.seeding import finds, seeds


@pytest.mark.parametrize("seed", seeds(20))
def test_invariants_hold(seed: int) -> None:
    _, run, failure = run_seed(ListenersRun, seed)
    assert failure is None, f"seed {seed}: {failure!r}; crashes: {run.crashes if run else 'at the first opening'}"


def test_a_seed_replays_exactly() -> None:
    traces = [run_seed(ListenersRun, seed)[0] for seed in range(15)]

    assert [run_seed(ListenersRun, seed)[0] for seed in reversed(range(15))] == traces[::-1]
    assert len(set(traces)) == len(traces)


def only_exceptions(raised: BaseException, *, ending: bool) -> bool:
    return isinstance(raised, Exception)


@pytest.mark.parametrize(
    ("where", "name", "planted"),
    [
        pytest.param(dispatcher, "is_failure", only_exceptions, id="what is no Exception ends a worker"),
        pytest.param(Store, "in_flight_tracker", lambda _: None, id="who dies at once was never called"),
        pytest.param(in_flight, "left_behind", lambda *_: (b"", True), id="what was fetched ahead counts as delivered"),
        pytest.param(Lease, "begin", lambda *_: None, id="nobody notes what is begun"),
    ],
)
def test_planted_faults_are_detected(
    monkeypatch: pytest.MonkeyPatch, where: Any, name: str, planted: Callable[..., Any]
) -> None:
    monkeypatch.setattr(where, name, planted)
    assert finds(ListenersRun, within=50)


def test_the_command_says_how_many_crashes_there_were(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(ListenersRun, ["--seeds", "2"]) == 0
    assert "2 seeds" in capsys.readouterr().out
