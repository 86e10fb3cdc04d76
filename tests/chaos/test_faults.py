"""Each fault hits the nodes and links that its name says, or is refused."""

from random import Random

import pytest

from openmessaging import OMSRuntimeException
from openmessaging.chaos.faults import KINDS, RING, Fault, check, choose, leaves_quorum

NODES = list("abcde")


def chosen(name: str, seed: int = 0, nodes: list[str] = NODES) -> Fault:
    check(name, nodes, ["b"])
    return choose(name, nodes, "c", ["b"], Random(seed))


def reached(fault: Fault, node: str) -> int:
    return len(NODES) - sum(node in link for link in fault.links)


@pytest.mark.parametrize("name", sorted(set(KINDS) - {"noop"}))
def test_every_fault_has_victims_that_the_seed_decides(name: str) -> None:
    for count in range(4 if name == RING else 3, 8):
        for seed in range(10):
            nodes = list("abcdefg"[:count])
            fault = chosen(name, seed, nodes)
            assert bool(fault.nodes) != bool(fault.links)
            assert fault == chosen(name, seed, nodes)
            if name.startswith(("leader", "minor", "bridge", RING)):
                assert leaves_quorum([fault], nodes)


def test_targets() -> None:
    assert str(chosen("leader-kill")) == "leader-kill c"
    assert str(chosen("fixed-loss")) == "fixed-loss a-b b-c b-d b-e"
    assert (len(chosen("minor-suspend").nodes), len(chosen("major-suspend").nodes)) == (2, 3)
    assert {len(chosen("random-kill", seed).nodes) for seed in range(50)} == {1, 2, 3, 4, 5}


def test_shapes_of_partitions() -> None:
    for seed in range(10):
        assert reached(chosen("leader-partition", seed), "c") == 2
        assert sorted(reached(chosen("bridge", seed), node) for node in NODES) == [3, 3, 3, 3, 5]
        assert [reached(chosen(RING, seed), node) for node in NODES] == [3] * 5


def test_faults_together_can_cost_the_quorum() -> None:
    nodes = list("abc")
    kill = chosen("leader-kill", nodes=nodes)
    assert leaves_quorum([kill, chosen("fixed-delay", nodes=nodes)], nodes)
    assert not leaves_quorum([kill, chosen("fixed-partition", nodes=nodes)], nodes)
    assert not leaves_quorum([chosen("major-kill")], NODES)


@pytest.mark.parametrize(
    ("name", "fixed", "words"),
    [
        ("minor-cpu-high", "", "all nodes of this machine"),
        ("fixed-io-hang", "a", "needs root"),
        ("leader-kil", "", "unknown fault 'leader-kil'"),
        (RING, "", "--nodes 5"),
        ("fixed-kill", "", "some of a,b,c"),
        ("fixed-kill", "z", "some of a,b,c"),
        ("fixed-partition", "abc", "cuts no link"),
    ],
)
def test_what_cannot_work_is_refused(name: str, fixed: str, words: str) -> None:
    with pytest.raises(OMSRuntimeException, match=words):
        check(name, list("abc"), list(fixed))
