"""The age of the oldest message that could start: what counts, and what is only waiting for something else."""

import pytest

from openmessaging.broker.limits.declaring import decide_declare
from openmessaging.broker.maintenance.figures import StoreFigures
from openmessaging.model.jobs.call import TASK
from openmessaging.model.jobs.types import TaskLimit
from openmessaging.model.message import Record
from tests.broker.stores import QUEUE, bodies

LONG = {"invisible_time": 3600.0}


def ages(client, with_jobs=()):
    with client.runner.lock:
        client.runner.tick_locked()
    client.runner.flush()
    return {(each.queue, each.group): each.ready_age for each in StoreFigures(client.runner).services(with_jobs)}


def age(client, group="g"):
    return ages(client)[QUEUE, group]


def job(task):
    return Record(task.encode(), None, {TASK: task})


def limit(client, group, **settings):
    client.runner.change(lambda _, now_ms: decide_declare(now_ms, group, {"limited": TaskLimit(**settings)}, ()))


def test_a_message_counts_until_it_is_delivered(client, clock):
    group = client.join(**LONG)
    client.send("a")
    clock.advance(10)
    client.send("b")
    clock.advance(5)
    assert age(client) == 15

    client.fetch(group, 1)
    assert age(client) == 5

    client.fetch(group, 1)
    clock.advance(1000)
    assert age(client) == 0


@pytest.mark.parametrize("settings", [{}, {"order": "key"}, {"filter": "color IS NULL"}], ids=str)
def test_a_retry_counts_from_the_end_of_its_backoff(client, clock, settings):
    group = client.join(**settings)
    client.send("a")
    client.nack(group, *client.fetch(group), delay=200)

    clock.advance(199)
    assert age(client) == 0
    clock.advance(8)
    assert age(client) == 7
    assert client.receive(group) == ["a"]


def test_a_delayed_message_counts_once_it_is_due(client, clock):
    client.join()
    client.send_later({b"a": 100})
    clock.advance(100)
    assert age(client) == 0
    clock.advance(3)
    assert age(client) == 3


def test_a_paused_group_has_nothing_that_could_start(client, clock):
    client.join()
    client.send("a")
    client.admin.pause_group(QUEUE, "g", True)
    clock.advance(50)
    assert age(client) == 0

    client.admin.pause_group(QUEUE, "g", False)
    assert age(client) == 50


def test_under_a_rate_limit_the_age_begins_with_the_turn(client, clock):
    group = client.join()
    client.admin.limit_group(QUEUE, "g", 0.01)
    client.send("a", "b")
    assert client.receive(group) == ["a"]

    clock.advance(99)
    assert age(client) == 0
    clock.advance(5)
    assert age(client) == 4


def test_a_message_behind_another_of_its_key_does_not_count(client, clock):
    group = client.join(order="key", **LONG)
    client.send(Record(b"first", "x"))
    (first,) = client.fetch(group)
    client.send(Record(b"second", "x"))
    clock.advance(20)
    assert age(client) == 0

    client.send(Record(b"other", "y"))
    clock.advance(2)
    assert age(client) == 2

    client.ack(group, first)
    assert age(client) == 22
    assert client.receive(group) == ["second", "other"]


@pytest.mark.parametrize("settings", [{"concurrency": 1}, {"starts": 1, "period_ms": 1_000_000}], ids=str)
def test_a_job_that_waits_for_its_limit_does_not_count(client, clock, settings):
    group = client.join(**LONG)
    limit(client, group, **settings)
    client.send(job("limited"), job("limited"))
    assert bodies(client.fetch(group)) == ["limited"]
    clock.advance(20)
    assert age(client) == 0

    client.send(job("free"))
    clock.advance(3)
    assert age(client) == 3
    assert bodies(client.fetch(group)) == ["free"]


def test_a_backlog_that_nobody_has_sorted_into_lanes_counts(client, clock):
    limit(client, client.join(), concurrency=1)
    client.send(*[job("limited")] * 5_000)
    clock.advance(30)
    assert age(client) == 30


def test_a_message_that_misses_the_filter_does_not_count(client, clock):
    client.join(filter="color = 'red'")
    client.send("plain")
    clock.advance(20)
    client.send(Record(b"red", None, {"color": "red"}))
    clock.advance(4)
    assert age(client) == 4


def test_dead_letters_wait_only_for_a_group_that_reads_them(client, clock):
    group = client.join()
    client.send("a")
    client.reject(group, *client.fetch(group))
    clock.advance(9)
    assert ages(client) == {(QUEUE, "g"): 0}

    client.join("redrive", group.dead_letter_queue)
    client.join("archive", group.dead_letter_queue)
    assert ages(client) == {(QUEUE, "g"): 0, (group.dead_letter_queue, "archive"): 9}


def test_a_queue_without_a_group_counts_unless_it_is_a_log_or_a_table(client, clock):
    client.admin.create_queue("default://log", 1, {"retention": "keep"})
    client.admin.create_queue("default://table", 1, {"compact": True})
    for queue in (QUEUE, "default://log", "default://table"):
        client.send(Record(b"a", "key"), queue=queue)
    clock.advance(6)

    assert ages(client) == {(QUEUE, None): 6}
    assert ages(client, with_jobs={"default://log"}) == {(QUEUE, None): 6, ("default://log", None): 6}
    assert {each.name: each.lag for each in client.admin.totals() if each.lag} == {QUEUE: 1}
