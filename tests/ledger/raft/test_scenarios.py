"""The stories in `scenarios/`: a command per line, each a case of `play`. Time is in election timeouts.

`ab` means nodes a and b. Messages travel only during `run`, `settle`, `deliver`, `campaign` and `elect`.
"""

from pathlib import Path

import pytest

from openmessaging.ledger.raft import Core, Refused
from openmessaging.ledger.raft.policy import Policy
from tests.ledger.raft.cluster import Cluster

SCENARIOS = Path(__file__).parent / "scenarios"


def observe(cluster, node, fact):
    match fact:
        case "log":
            return "".join(map(str, cluster.terms(node)))
        case "voters" | "learners":
            return "".join(sorted(getattr(cluster[node].membership, fact)))
    return str(getattr(cluster[node], fact)).lower()


def play(cluster, words):
    match words:
        case ["campaign" | "elect" | "start" | "crash" | "kill" | "wipe" | "compact" as action, nodes]:
            for node in nodes:
                getattr(cluster, action)(node)
        case ["isolate" | "cut" | "disk" | "settle" | "converged" as action, *arguments]:
            getattr(cluster, action)(*arguments)
        case ["heal"]:
            cluster.cuts.clear()
            cluster.stalled.clear()
        case ["applied", index, "on", node]:
            cluster[node].applied = float(index)
        case ["stall", nodes]:
            cluster.stalled.update(nodes)
        case ["disconnect", nodes, "from", peer]:
            for node in nodes:
                cluster[node].disconnected(peer, cluster.now)
        case ["run", timeouts]:
            cluster.run(float(timeouts))
        case ["deliver", "until", node, "has", count, "entries"]:
            cluster.settle(until=lambda: len(cluster.terms(node)) == int(count))
        case ["write", count]:
            cluster.write(cluster.leader, int(count))
        case ["write", count, "on", node]:
            cluster.write(node, int(count))
        case ["transfer", node]:
            cluster[cluster.leader].transfer(node, cluster.now)
        case ["add" | "remove" as action, node]:
            leader = cluster[cluster.leader]
            change = leader.membership.with_learner if action == "add" else leader.membership.without
            leader.change_membership(change(node), cluster.now)
        case ["refused", *command]:
            try:
                play(cluster, command)
            except Refused:
                return
            raise AssertionError("not refused")
        case ["expect", "snapshots", count]:
            assert cluster.installed == int(count)
        case ["expect", nodes, *facts]:
            for fact, wanted in (fact.split("=") for fact in facts):
                for node in nodes:
                    assert observe(cluster, node, fact) in wanted.split("|"), f"{fact} of {node}"
        case _:
            raise ValueError(f"unknown command: {words}")


def run(name, seed):
    """Play a file. It begins with `nodes abc`, and optionally `preferred=a` and the terms of logs, as in `a=0011`."""
    text = (SCENARIOS / f"{name}.txt").read_text()
    lines = [(at, words) for at, line in enumerate(text.splitlines(), 1) if (words := line.partition("#")[0].split())]
    _, names, *rest = lines[0][1]
    options = dict(option.split("=") for option in rest)
    preferred = tuple(options.pop("preferred", ""))
    logs = {node: list(map(int, terms)) for node, terms in options.items()}
    cluster = Cluster(names, seed=seed, logs=logs, preferred=preferred)
    for at, words in lines[1:]:
        try:
            play(cluster, words)
        except Exception as failure:
            failure.add_note(f"{name}.txt:{at}, seed {seed}: {' '.join(words)}")
            raise


@pytest.mark.parametrize("name", sorted(path.stem for path in SCENARIOS.glob("*.txt")))
def test_scenario(name):
    for seed in range(3):
        run(name, seed)


@pytest.mark.parametrize(
    ("name", "rule", "mistake"),
    [
        ("paper_figure_8", "_may_commit", lambda core, index: True),
        ("dledger_52_lagging_candidate", "_last_entry", lambda core: (core.term, core.log.max_index())),
        ("dledger_316_commit_beyond_log", "_follower_commit", lambda core, commit: commit),
        ("dledger_287_failed_disk", "_may_take_over", lambda policy, peer: policy._core.caught_up(peer)),
        ("dledger_331_lost_batch", "_send_probe", lambda core, peer, progress: None),
        ("dledger_25_half_cut_node", "_hears_leader", lambda core: False),
        ("membership_two_leaders", "_may_change_membership", lambda core: core.membership_index <= core.commit_index),
        ("wiped_node_does_not_vote", "_nonce", lambda core: 0),
        ("wiped_node_and_stale_leader", "_counts", lambda core, progress: True),
        ("wiped_node_waits_for_all", "_has_recovered", lambda core, peer, progress: True),
        ("first_election", "_has_enough_votes", lambda core, votes: core.membership.has_majority(votes)),
    ],
)
def test_scenario_fails_without_its_rule(name, rule, mistake, monkeypatch):
    monkeypatch.setattr(Policy if hasattr(Policy, rule) else Core, rule, mistake)
    with pytest.raises(AssertionError):
        run(name, 0)
