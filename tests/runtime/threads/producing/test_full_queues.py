# Generated from tests/runtime/aio/producing/test_full_queues.py by scripts/unasync.py: change that file instead.
"""Sends to queues and namespaces that have reached a limit on their backlog, with both APIs."""

from functools import partial

import pytest

from openmessaging.broker.atomic.idempotent import MAX_RECENT
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.spi import Backoff
from openmessaging.runtime.threads.primitives import Task
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until


def take(mq, queue: str, count: int) -> list[str]:
    """Receive and acknowledge messages, and return their bodies."""
    bodies = []
    with mq.create_pull_consumer(queue, "kitchen") as consumer:
        for _ in range(count):
            message = consumer.receive(PATIENCE)
            bodies.append(message.text)
            message.ack()
    return bodies


def full_queue(mq, queue: str = "orders") -> None:
    mq.resource_manager().create_queue(queue, max_backlog=1)
    mq.send(queue, "first")


def refused_by(mq, queue: str) -> int:
    return (mq.resource_manager().describe_queue(queue)).backlog.refused


def test_a_refusal_is_not_repeated_and_fails_no_send_to_another_queue(url: str) -> None:
    with connect(url) as mq, mq.create_producer() as producer:
        full_queue(mq)
        futures = [producer.send_async(queue, "x") for queue in ("bills", "orders", "bills")]
        producer.flush()

        before, refusal, after = (future.get_throwable() for future in futures)
        assert (before, refusal.kind, after) == (None, ErrorKind.QUEUE_FULL, None)
        assert refused_by(mq, "orders") == 1


def test_a_namespace_has_limits_that_all_its_queues_share(url: str) -> None:
    with connect(url) as mq:
        manager = mq.resource_manager()
        manager.create_namespace("shop", max_backlog=2, max_backlog_bytes=10_000)
        mq.send("shop://orders", "a")
        mq.send("shop://bills", "b")
        with pytest.raises(OMSRuntimeException, match="the namespace shop is full"):
            mq.send("shop://misspelt", "c")

        manager.update_namespace("shop", max_backlog=None)
        mq.send("shop://orders", "d")
        info = manager.describe_namespace("shop")
        assert (info.config, info.backlog.messages) == ({"max_backlog_bytes": 10_000}, 3)


def test_a_namespace_whose_limits_are_refused_is_not_left_behind(url: str) -> None:
    with connect(url) as mq:
        with pytest.raises(OMSRuntimeException, match="max_backlog"):
            mq.resource_manager().create_namespace("shop", max_backlog=-1)

        assert mq.resource_manager().list_namespaces() == {"default"}


def test_senders_that_wait_for_room_are_stored_in_order(url: str) -> None:
    with connect(url) as mq, mq.create_producer() as producer:
        full_queue(mq)

        def waiting() -> int:
            return sum(len(line.turns) for line in list(producer._lines._lines.values()))

        senders = []
        for number in range(4):
            senders.append(Task(partial(producer.send, "orders", str(number), wait_for_room=PATIENCE)))
            until(waiting, lambda count: count == len(senders))

        producer.send("bills", "passes", wait_for_room=PATIENCE)
        assert take(mq, "orders", 5) == ["first", "0", "1", "2", "3"]
        for sender in senders:
            sender.join()
        assert waiting() == 0


def test_a_wait_ends_with_the_error_of_the_full_queue(url: str) -> None:
    with connect(url) as mq:
        full_queue(mq)
        with pytest.raises(OMSRuntimeException, match=r"after waiting for 0.05 s: the queue .* is full") as refusal:
            mq.send("orders", "second", wait_for_room=0.05)

        assert refusal.value.kind == ErrorKind.QUEUE_FULL


@pytest.mark.parametrize("wrong", [True, -1, "soon"])
def test_the_wait_is_a_number_of_seconds(memory: str, wrong: object) -> None:
    with connect(memory) as mq, pytest.raises(OMSRuntimeException, match="wait_for_room"):
        mq.send("orders", "x", wait_for_room=wrong)


def test_a_refused_sequence_number_is_no_duplicate(url: str) -> None:
    with connect(url) as mq, mq.create_producer(name="till") as producer:
        full_queue(mq)
        with pytest.raises(OMSRuntimeException, match="is full"):
            producer.send_once(producer.create_message("orders", "0"), sequence=0)
        with pytest.raises(OMSRuntimeException, match="is full"):
            producer.send("orders", "numbered by the producer")

        mq.resource_manager().update_queue("orders", max_backlog=None)
        producer.send_once(producer.create_message("orders", "5"), sequence=5)
        producer.send_once(producer.create_message("orders", "0"), sequence=0)
        producer.send("orders", "numbered by the producer")
        assert take(mq, "orders", 4) == ["first", "5", "0", "numbered by the producer"]


def test_a_refused_sequence_number_that_comes_too_late_is_not_reported_as_stored(memory: str) -> None:
    with connect(memory) as mq, mq.create_producer(name="till") as producer:
        full_queue(mq)
        with pytest.raises(OMSRuntimeException, match="is full"):
            producer.send_once(producer.create_message("orders", "0"), sequence=0)

        mq.resource_manager().update_queue("orders", max_backlog=None)
        for sequence in range(1, MAX_RECENT + 2):
            producer.send_once(producer.create_message("orders", "x"), sequence=sequence)

        with pytest.raises(OMSRuntimeException, match="under a new sequence number"):
            producer.send_once(producer.create_message("orders", "0"), sequence=0)


def test_a_route_with_a_function_waits_without_using_attempts_and_says_so(url: str) -> None:
    calls = []

    def work(message):
        calls.append(message.text)
        return message

    with connect(url) as mq:
        full_queue(mq, "out")
        mq.resource_manager().create_routing("r", "orders", "out", ["call work"], retry=Backoff(max_delivery=1))
        mq.send("orders", "second")

        with mq.create_router({"work": work}) as router:
            [problem] = until(router.problems)
            assert "the queue default://out is full" in problem
            assert take(mq, "out", 2) == ["first", "second"]

        assert calls == ["second"]
