"""Seeded runs of a cluster. No test depends on what a particular seed does."""

import os
import subprocess
import sys
import threading
from collections import Counter
from random import Random

import pytest

from openmessaging.simulation.seeds import quiet, run_seed
from tests.simulation.cluster.__main__ import main
from tests.simulation.cluster.availability import SCENARIOS, AvailabilityRun
from tests.simulation.cluster.faults import KINDS, Fault
from tests.simulation.cluster.levels import LEVELS
from tests.simulation.cluster.log import LogRun
from tests.simulation.seeding import QUICK_SEEDS

EVERY_LEVEL = ["a node truncates its log", "a node installs a snapshot", "a node changes the members"]
REGISTER = ["calls answered: cas", "calls with an unknown outcome", "calls while two nodes lead"]
BROKER = [
    "acknowledgements confirmed", "compactions", "delayed messages fired", "messages removed by retention",
    "messages routed", "resends recognized", "scheduled messages sent", "states compared", "transactions committed",
]  # fmt: skip
KAFKA = ["transactions committed", "transactions aborted", "transactions that timed out", "compactions"]


@pytest.mark.parametrize("seed", range(QUICK_SEEDS))
@pytest.mark.parametrize("level", LEVELS)
def test_invariants_hold(level, seed):
    with quiet():
        failure = run_seed(LEVELS[level], seed)[2]
    assert failure is None, f"python -m tests.simulation.cluster --level {level} --seed {seed}"


@pytest.mark.parametrize("seed", [7006, 7084])
def test_a_refilled_follower_survives_an_index_that_points_beyond_its_log(seed):
    test_invariants_hold("broker", seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("level", "seeds", "wanted"),
    [("core", 80, REGISTER), ("log", 30, REGISTER), ("broker", 24, BROKER), ("kafka", 8, KAFKA)],
)
def test_invariants_hold_and_the_seeds_are_not_idle(level, seeds, wanted):
    threads, reached = set(threading.enumerate()), Counter()
    for seed in range(10 * seeds):
        with quiet():
            _, run, failure = run_seed(LEVELS[level], seed)
        assert failure is None, f"python -m tests.simulation.cluster --level {level} --seed {seed}"
        reached += run.reached
        missing = [what for what in EVERY_LEVEL + wanted if not reached[what]]
        if seed >= seeds and not missing:
            break
    assert not missing
    assert set(threading.enumerate()) <= threads


@pytest.mark.parametrize("kind", KINDS)
def test_read_write_and_cas_are_linearizable_under_each_fault(kind):
    seed = Random(kind).randrange(1, 1_000, 2)
    run = LogRun(seed, [Fault(at, kind, "leader", 1.2, seed + at) for at in (2, 4, 5)])
    run.run()
    assert run.reached[f"fault: {kind}"]


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("scenario", SCENARIOS, ids=" ".join)
def test_a_follower_rejoins_and_a_leader_is_replaced_in_time(scenario, size):
    run = AvailabilityRun(2 * SCENARIOS.index(scenario) + (size == 5))
    assert ((run.role, run.fault), len(run.cluster.founders)) == (scenario, size)
    run.run()


def test_a_seed_replays_in_another_process_with_other_hashes(capsys):
    assert main(["--seed", "3"]) == 0
    here = capsys.readouterr().out
    assert here.count("passed; trace") == len(LEVELS)
    command = [sys.executable, "-m", "tests.simulation.cluster", "--seed", "3"]
    assert subprocess.check_output(command, env={**os.environ, "PYTHONHASHSEED": "77"}, text=True) == here


def test_the_command_counts_what_the_seeds_reached(capsys):
    assert main(["--level", "core", "--seeds", "2"]) == 0
    output = capsys.readouterr().out
    assert "core: 2 seeds, 0 failed" in output
    assert "entries committed" in output
