import pytest

from tests.durability.handover import run


@pytest.mark.parametrize(("rounds", "processes"), [(1, 2), pytest.param(4, 3, marks=pytest.mark.slow)])
def test_the_holder_ends_again_and_again(rounds, processes):
    done = run(rounds, processes, seed=1)
    assert not done.findings.errors
    assert len(done.pauses) == rounds * (processes - 1)
    assert done.findings.counts["S"]
