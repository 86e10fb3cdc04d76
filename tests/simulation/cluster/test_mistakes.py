"""Planted mistakes are found, and a failing seed is explained. Seeds are searched for, since any change shifts them."""

import re

import pytest

from tests.simulation.cluster import mistakes
from tests.simulation.cluster.__main__ import main
from tests.simulation.cluster.mistakes import MISTAKES
from tests.simulation.cluster.shrink import shrink

SAMPLE = [
    "follower acknowledges before its sync",
    "stale read: leadership not confirmed",
    "DLedger issue 52",
    "DLedger issue 85",
    "DLedger issue 316",
    "DLedger issue 331",
    "no pre-vote",
    "vote not synced",
    "append confirmed by a deposed leader",
    "deposed leader keeps its state",
    "timers lost at a fail-over",
]
"""Mistakes that many seeds find."""


@pytest.mark.parametrize("name", SAMPLE)
def test_a_sample_is_found(name, capsys):
    assert mistakes.main([name]) == 0
    assert "1 of 1 found" in capsys.readouterr().out


@pytest.mark.soak
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("name", MISTAKES)
def test_each_is_found(name):
    assert MISTAKES[name].find()


def test_each_replaces_a_function_that_exists():
    assert [name for name, each in MISTAKES.items() if not hasattr(each.owner, each.function)] == []


def test_a_harmless_change_is_not_found(monkeypatch, capsys):
    harmless = MISTAKES["vote for any log"]._replace(wrong=lambda right, *arguments: right(*arguments))
    monkeypatch.setitem(MISTAKES, "harmless", harmless)
    assert mistakes.main(["harmless", "--seeds", "2"]) == 1
    assert "NOT FOUND" in capsys.readouterr().out


def test_a_failing_seed_shrinks_and_prints_the_same_timeline_each_time(capsys):
    mistake = MISTAKES["commit beyond the log's end (DLedger issue 316)"]
    seed, _ = mistake.find()
    outputs = []
    with mistake.planted():
        for _ in range(2):
            assert main(["--level", "core", "--seed", str(seed)]) == 1
            outputs.append(capsys.readouterr().out)
    assert outputs[0] == outputs[1]
    planned, needed = re.search(r"shrinking (\d+) faults\nit fails with (\d+)", outputs[0]).groups()
    assert int(needed) < int(planned)
    assert "is elected in term" in outputs[0]


def test_shrinking_keeps_only_what_is_needed():
    assert shrink(range(30), lambda some: {3, 17, 29} <= set(some)) == [3, 17, 29]
    assert shrink(range(30), lambda some: True) == []


def test_shrinking_leaves_out_faults_that_only_go_together():
    assert shrink(range(4), lambda some: some in ([0, 1, 2, 3], [1, 3])) == [1, 3]
