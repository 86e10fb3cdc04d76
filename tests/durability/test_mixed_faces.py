import pytest

from tests.durability.mixed_faces import run, verdict


@pytest.mark.parametrize("seconds", [0.5, pytest.param(3, marks=pytest.mark.slow)])
def test_threads_and_tasks_share_a_store(seconds):
    tally = run(seconds, threads=16, tasks=16)
    assert verdict(tally) == []
    assert tally.sent
