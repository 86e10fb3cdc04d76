"""Priority queues. Each test runs with native and with emulated priorities."""

import pytest

import openmessaging.blocking as oms

EMULATED = {"DRIVER_IMPL": "tests.drivers.emulation.reduced_driver:without_priority"}


@pytest.fixture(params=[{}, EMULATED], ids=["native", "emulated"])
def mq(request):
    """An access point whose queue `jobs` has one message each of the priorities 5, 2 and 9."""
    with oms.connect("oms:memory:priorities", request.param, emulate=["priority"]) as mq:
        assert ("priority" in mq.emulated) == bool(request.param)
        mq.resource_manager().create_queue("jobs", 2, retention="keep")
        for priority in (5, 2, 9):
            mq.send("jobs", str(priority), priority=priority)
        yield mq


def consume(mq, count):
    """Acknowledge `count` messages as the group `g`, and return their texts."""
    texts = []
    with mq.create_pull_consumer("jobs", group="g", prefetch=1) as consumer:
        for _ in range(count):
            message = consumer.receive(timeout=30)
            texts.append(message.text)
            message.ack()
    return texts


def test_a_backlog_is_delivered_highest_first(mq):
    assert consume(mq, 3) == ["9", "5", "2"]


def test_all_priorities_appear_as_one_queue_and_one_group(mq):
    manager = mq.resource_manager()
    consume(mq, 1)
    assert manager.list_queues() == {"default://jobs"}
    assert manager.describe_queue("jobs").messages == 3
    assert [(group.queue, group.name, group.lag) for group in manager.list_groups()] == [("default://jobs", "g", 2)]
    browsed = {message.text: message.destination for message in manager.browse("jobs")}
    assert browsed == dict.fromkeys("259", "default://jobs")


def test_a_priority_that_is_first_used_while_the_group_is_away_counts_as_lag(mq):
    consume(mq, 3)
    mq.send("jobs", "7", priority=7)
    assert mq.resource_manager().describe_group("jobs", "g").lag == 1
    assert consume(mq, 1) == ["7"]


def test_a_running_consumer_gets_a_priority_that_is_new(mq):
    with mq.create_pull_consumer("jobs", group="g", start="latest") as consumer:
        assert consumer.receive(timeout=0) is None
        mq.send("jobs", "7", priority=7)
        assert consumer.receive(timeout=30).text == "7"


def test_a_seek_moves_the_group_in_all_priorities(mq):
    manager = mq.resource_manager()
    consume(mq, 1)
    mq.send("jobs", "7", priority=7)
    manager.seek_group("jobs", "g", "latest")
    assert manager.describe_group("jobs", "g").lag == 0
    manager.seek_group("jobs", "g", "earliest")
    assert consume(mq, 4) == ["9", "7", "5", "2"]


def test_a_pause_also_holds_a_priority_that_is_first_used_later(mq):
    manager = mq.resource_manager()
    consume(mq, 1)
    assert manager.pause_group("jobs", "g").paused
    mq.send("jobs", "7", priority=7)
    with mq.create_pull_consumer("jobs", group="g") as consumer:
        assert consumer.receive(timeout=0.2) is None
    manager.resume_group("jobs", "g")
    assert consume(mq, 3) == ["7", "5", "2"]


def test_a_deleted_group_starts_again_in_all_priorities(mq):
    consume(mq, 3)
    mq.resource_manager().delete_group("jobs", "g")
    assert consume(mq, 3) == ["9", "5", "2"]


def test_a_purge_empties_all_priorities(mq):
    manager = mq.resource_manager()
    assert manager.purge_queue("jobs") == 3
    assert list(manager.browse("jobs")) == []


def test_delayed_messages_of_all_priorities_are_listed_rescheduled_and_cancelled(mq):
    def delayed():
        listed = mq.resource_manager().list_delayed("jobs")
        return [each.message_id for each in sorted(listed, key=lambda each: each.due_ms)]

    late = mq.send("jobs", "late", delay=7200).message_id
    early = mq.send("jobs", "early", delay=3600, priority=9).message_id
    assert delayed() == [early, late]
    with mq.create_producer() as producer:
        assert producer.reschedule("jobs", early, delay=10_800)
        assert delayed() == [late, early]
        assert producer.cancel("jobs", early)
    assert delayed() == [late]
