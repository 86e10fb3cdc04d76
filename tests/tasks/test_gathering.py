"""When a worker pauses between claims."""

import pytest

from openmessaging.tasks.worker.gathering import Linger

SLOTS = 32


@pytest.mark.parametrize(
    ("arrived", "gap", "pauses"),
    [
        pytest.param(lambda waited: round(waited * 1000), 0.001, range(980, 1000), id="a quick stream"),
        pytest.param(lambda waited: 1, 0.02, [0], id="a slow stream"),
        pytest.param(lambda waited: SLOTS, 0.001, [0], id="a backlog"),
        pytest.param(lambda waited: 1, 0.001, range(7), id="each job waits for the one before it"),
    ],
)
def test_a_worker_lingers_only_where_that_gathers_jobs(arrived, gap, pauses):
    linger = Linger()
    now = 0.0
    made = [0.0]
    for _ in range(1000):
        waited = made[-1] or gap
        now += waited
        made.append(linger.pause_after(arrived(waited), SLOTS, now))

    assert sum(map(bool, made)) in pauses
