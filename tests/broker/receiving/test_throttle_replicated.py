"""Pauses, rate limits and redrives through a fail-over. After each test, all nodes have the same state."""

import pytest

from tests.broker.receiving.test_reserved import drain, fail, redrive, send
from tests.broker.receiving.test_throttle import HOUR, backlog, limit, pause
from tests.broker.stores import QUEUE
from tests.broker.test_replicated import cluster  # noqa: F401 - a fixture


@pytest.mark.parametrize("step", [0, -2 * HOUR])
def test_a_new_leader_keeps_the_pause_and_gives_no_extra_turn(cluster, step):  # noqa: F811
    old = cluster.start()
    group = backlog(old, 3)
    limit(old, 1 / HOUR)
    assert old.receive(group) == ["0"]
    pause(old)
    cluster.jump(step)
    new = cluster.fail_over()
    assert new.admin.describe_group(QUEUE, "g").paused
    pause(new, False)
    assert new.receive(new.join()) == []
    cluster.jump(HOUR)
    assert new.receive(new.join()) == ["1"]


def test_a_new_leader_knows_whom_a_redrive_is_for(cluster):  # noqa: F811
    old = cluster.start()
    send(old, "a")
    old.join("mailer")
    fail(old)
    redrive(old)
    new = cluster.fail_over()
    assert [drain(new, new.join(name)) for name in ("billing", "mailer")] == [["a"], ["a"]]
