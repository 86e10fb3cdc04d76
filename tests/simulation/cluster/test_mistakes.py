"""Planted mistakes are found, and a failing seed is explained."""

import re

import pytest

from openmessaging.simulation.seeds import quiet
from tests.simulation.cluster import mistakes
from tests.simulation.cluster.__main__ import main
from tests.simulation.cluster.mistakes import MISTAKES
from tests.simulation.cluster.shrink import shrink

SAMPLE = {
    "follower acknowledges before its sync": 0,
    "stale read: leadership not confirmed": 8,
    "node's term taken for its log's (DLedger issue 52)": 0,
    "preferred candidate never follows (DLedger issue 85)": 52,
    "commit beyond the log's end (DLedger issue 316)": 0,
    "repeated entries refused (DLedger issue 331)": 6,
    "no pre-vote": 0,
    "vote not synced": 3,
    "append confirmed by a deposed leader": 6,
    "deposed leader keeps its state": 15,
    "timers lost at a fail-over": 8,
    "copy votes like any node": 20,
    "lost end not noticed": 102,
    "old copy not noticed": 11,
    "fallen acknowledgement not noticed": 40,
    "hung read not reported": 28,
    "leader stays although no entry arrives": 32,
    "leader stays for followers that do not count": 42,
    "slow link taken for a broken one": 36,
    "leader serves on with damage": 30,
    "client takes whatever serves at an address": 19,
    "contradicted node goes on": 44,
    "same gap in lease ids after each restore": 1,
}
"""Mistakes that many seeds find, each with one of those. Others are searched if a change has shifted it."""


@pytest.mark.parametrize("name", SAMPLE)
def test_a_sample_is_found(name):
    with quiet():
        assert MISTAKES[name].find(known=SAMPLE[name])


def test_the_command_counts_what_was_found(capsys):
    assert mistakes.main(["no pre-vote"]) == 0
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
