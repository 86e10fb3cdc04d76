"""Schedules under a clock that is set back, or was ahead for a moment."""

import pytest

from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import open_client, simulated
from tests.broker.timers.test_schedules import HOUR, create, tick

DAY = 24 * HOUR


@pytest.fixture
def clock():
    return SimulatedClock(19_675 * DAY * 1000)  # midnight


def work(client):
    with client.runner.lock:
        client.runner.tick_locked()


def until_next(client, clock):
    """Seconds."""
    return (client.admin.list_schedules()[0].next_ms - clock.now_ms()) / 1000


def sent(client):
    return client.admin.list_schedules()[0].sent


@pytest.mark.parametrize("back", [2, HOUR, 400 * DAY])
def test_an_interval_keeps_its_length(client, clock, back, caplog):
    create(client)
    clock.advance(14)
    work(client)
    clock.jump(-back)
    assert until_next(client, clock) == 6
    assert "the clock was set back" in caplog.text
    clock.advance(26)
    assert sent(client) == 4


def test_a_growing_interval_keeps_its_steps(client, clock):
    create(client, growth=2.0)
    clock.advance(35)
    assert (sent(client), until_next(client, clock)) == (2, 35)
    clock.jump(-HOUR)
    assert until_next(client, clock) == 35
    clock.advance(35)
    assert (sent(client), until_next(client, clock)) == (3, 80)


@pytest.mark.parametrize("rule", [{}, {"start_ms": 1_000}, {"cron": "*/10 * * * * *"}])
@pytest.mark.parametrize("ends", [False, True])
def test_a_clock_that_was_ahead_for_a_moment(client, clock, rule, ends):
    create(client, catch_up=1, end_ms=clock.now_ms() + HOUR * 1000 if ends else 0, **rule)
    clock.jump(365 * DAY)
    assert sent(client) == 1
    clock.jump(-365 * DAY)
    assert 0 < until_next(client, clock) <= 10
    clock.advance(10)
    assert sent(client) == 2


@pytest.mark.parametrize("rule", [{"every_ms": 60_000}, {"cron": "* * * * *"}, {"cron": "0 0 * * *"}])
def test_a_clock_that_was_set_back_while_the_store_was_closed(tmp_path, clock, rule):
    client = open_client(tmp_path, clock=clock)
    create(client, **rule)
    client.close()
    clock.jump(-3 * DAY - 30)
    client = open_client(tmp_path, clock=clock)
    assert until_next(client, clock) <= 60
    client.close()


@pytest.mark.parametrize(
    ("rule", "back"),
    [
        ({"cron": "0 8 * * *"}, 2 * HOUR),
        ({"cron": "0 7,8 * * *"}, 2 * HOUR),
        ({"cron": "0 * * * *"}, 600),
        ({"every_ms": DAY * 1000, "start_ms": 8 * HOUR * 1000}, 2 * HOUR),
        ({"every_ms": HOUR * 1000, "start_ms": HOUR * 1000}, 600),
    ],
)
def test_a_time_of_the_clock_is_not_repeated_after_a_small_step(client, clock, rule, back):
    create(client, **rule)
    clock.advance(8 * HOUR + 1)
    before = client.admin.list_schedules()
    clock.jump(-back)
    assert client.admin.list_schedules() == before
    clock.advance(back + 60)
    assert client.admin.list_schedules() == before


@pytest.mark.parametrize("rule", [{"cron": "0 8 * * *"}, {"every_ms": DAY * 1000, "start_ms": 8 * HOUR * 1000}])
def test_after_a_large_step_it_keeps_its_time_of_day(client, clock, rule):
    create(client, **rule)
    clock.advance(9 * HOUR)
    assert sent(client) == 1
    clock.jump(-2 * DAY - 4 * HOUR)
    assert until_next(client, clock) == 3 * HOUR


def test_a_start_in_the_future_stays(client, clock):
    start_ms = clock.now_ms() + DAY * 1000
    create(client, start_ms=start_ms)
    clock.jump(-HOUR)
    assert client.admin.list_schedules()[0].next_ms == start_ms


def test_a_schedule_that_has_ended_stays_so(client, clock):
    create(client, "counted", count=1, end_ms=clock.now_ms() + HOUR * 1000)
    create(client, "timed", end_ms=clock.now_ms() + 15_000)
    clock.advance(20)
    work(client)
    clock.jump(-5)
    assert [info.over for info in client.admin.list_schedules()] == [True, True]


def test_a_paused_schedule_goes_on_when_it_is_resumed(client, clock):
    create(client)
    client.admin.pause_schedule("s", True)
    clock.jump(-HOUR)
    assert client.admin.pause_schedule("s", False).next_ms == clock.now_ms() + 10_000


def test_one_that_is_created_just_after_the_step_is_not_moved(client, clock):
    work(client)
    clock.jump(-HOUR)
    create(client)
    assert (sent(client), until_next(client, clock)) == (0, 10)


def test_the_move_survives_a_power_cut(clock):
    disk = simulated()
    client = open_client("/store", disk=disk, clock=clock)
    create(client)
    clock.advance(4)
    clock.jump(-HOUR)
    tick(client)
    client.runner.flush()
    disk.crash()
    client = open_client("/store", disk=disk, clock=clock)
    assert until_next(client, clock) == 6
    client.close()
