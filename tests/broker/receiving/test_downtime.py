"""The time for which a store is down does not count against a lease that can be resumed."""

from contextlib import closing

import pytest

from openmessaging.broker.entry import SHARES_DIRECTORY
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import killed, open_client

HOLDER = 2
DAY = 86_400


@pytest.fixture
def clock():
    return SimulatedClock()


def opened(directory, clock):
    return closing(open_client(directory, clock=clock))


def lease_one(client, holder, invisible_time=30, **settings):
    group = client.join(invisible_time=invisible_time, **settings)
    client.send("a")
    assert client.runner.receive(group, 1, 1 << 20, None, remote=True, holder=holder)
    client.runner.flush()


def holders_after(client, seconds):
    runner = client.runner
    runner.clock.advance(seconds)
    with runner.lock:
        runner.tick_locked()
    return [lease.holder for lease in runner.engine.leases.values()]


@pytest.mark.parametrize("settings", [{}, {"filter": "color IS NULL"}], ids=str)
@pytest.mark.parametrize("directory", ["closed", "killed"])
def test_a_lease_outlasts_the_downtime_and_then_ends(tmp_path, clock, directory, settings):
    with opened(tmp_path / "closed", clock) as client:
        lease_one(client, HOLDER, **settings)
        killed(client, tmp_path / "closed", tmp_path / "killed")

    clock.advance(DAY)
    with opened(tmp_path / directory, clock) as client:
        assert holders_after(client, 29) == [HOLDER]
        assert holders_after(client, 2) == []


def test_a_lease_outlasts_a_frozen_store_and_then_ends(tmp_path, clock):
    with closing(open_client(tmp_path, clock=clock, background=True)) as client:
        lease_one(client, HOLDER)

        assert holders_after(client, DAY) == [HOLDER]
        assert [holders_after(client, 4) for _ in range(7)] == [[HOLDER]] * 6 + [[]]


def test_stalls_do_not_keep_a_dead_clients_lease_forever(tmp_path, clock):
    with closing(open_client(tmp_path, clock=clock, background=True)) as client:
        lease_one(client, HOLDER, invisible_time=12)

        assert [holders_after(client, DAY) for _ in range(3)] == [[HOLDER], [HOLDER], []]


def test_the_holder_of_a_short_lease_has_time_to_reconnect(tmp_path, clock):
    with opened(tmp_path, clock) as client:
        lease_one(client, HOLDER, invisible_time=0.5)

    with opened(tmp_path, clock) as client:
        assert holders_after(client, 4) == [HOLDER]
        assert holders_after(client, 2) == []


def test_restarts_do_not_keep_a_dead_clients_lease_forever(tmp_path, clock):
    with opened(tmp_path, clock) as client:
        lease_one(client, HOLDER, invisible_time=5)

    seen = []
    for _ in range(3):
        clock.advance(DAY)
        with opened(tmp_path, clock) as client:
            seen.append(holders_after(client, 3))
    assert seen == [[HOLDER], [HOLDER], []]


@pytest.mark.parametrize("holder", [0, HOLDER | SHARES_DIRECTORY], ids=["cannot resume", "would have taken over"])
def test_nobody_waits_for_a_client_that_will_not_resume(tmp_path, clock, holder):
    with opened(tmp_path, clock) as client:
        lease_one(client, holder)

    clock.advance(DAY)
    with opened(tmp_path, clock) as client:
        assert holders_after(client, 0) == []
