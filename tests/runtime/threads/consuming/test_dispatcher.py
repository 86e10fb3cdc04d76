# Generated from tests/runtime/aio/consuming/test_dispatcher.py by scripts/unasync.py: change that file instead.
"""The parts of the dispatcher that `test_push.py` cannot see."""

import asyncio
import logging
import time
from contextlib import contextmanager

import pytest

from openmessaging.model.spi import Backoff
from openmessaging.runtime import failures
from openmessaging.runtime.interceptor import ConsumerInterceptor
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.runtime.threads.consuming.dispatcher import halves, release
from openmessaging.runtime.threads.primitives import Event
from tests.runtime.threads.consuming.test_push import fill, lag
from tests.runtime.threads.quick import QUICK, connect
from tests.waiting import PATIENCE, until


def test_halves_are_never_empty() -> None:
    for size in range(2, 9):
        first, second = halves(range(size))
        assert [*first, *second] == list(range(size))
        assert first
        assert second
    release([])


def test_an_acknowledgement_that_comes_too_late_is_logged(memory: str, caplog: pytest.LogCaptureFixture) -> None:
    with connect(memory) as access_point, access_point.create_producer() as producer:
        producer.send([producer.create_message("q", b"good"), producer.create_message("q", b"bad")])
        manager = access_point.resource_manager()
        begun, done = [], Event()

        def listener(message, context) -> None:
            begun.append(message)
            until(lambda: len(begun) == 2)
            manager.seek_group("q", "g", "latest")
            if message.data == b"bad":
                done.set()
                raise ValueError("refused too late")

        caplog.set_level(logging.WARNING, "openmessaging")
        with access_point.create_push_consumer(group="g", concurrency=2) as consumer:
            consumer.bind_queue("q", listener)
            assert done.wait_within(PATIENCE)
        assert len([record for record in caplog.records if "delivered again" in record.message]) == 2


TWICE = Backoff(initial=0.01, jitter=0.0, max_delivery=2)
DEAD = "default://q.g.dead-letter"


class Mute(Exception):
    """An exception that has no text."""

    def __str__(self) -> str:
        raise RuntimeError("no text")


RAISED = {
    "Exception": lambda: ValueError("burnt"),
    "BaseException": lambda: BaseException("burnt"),
    "CancelledError": asyncio.CancelledError,
    "SystemExit": lambda: SystemExit("no such file"),
    "GeneratorExit": GeneratorExit,
    "StopIteration": lambda: StopIteration("done"),
    "nothing more": StopIteration,
    "groups": lambda: BaseExceptionGroup("several", [SystemExit(1), ValueError("burnt")]),
    "without text": Mute,
    "no Unicode": lambda: ValueError("cannot read \udcff.txt"),
}


def send(access_point, *bodies: bytes) -> None:
    with access_point.create_producer() as producer:
        producer.send([producer.create_message("q", body) for body in bodies])


def dead_letters(access_point) -> list[tuple[bytes, str]]:
    with access_point.create_pull_consumer(DEAD, group="look") as consumer:
        found = consumer.batch_receive(timeout=PATIENCE)
    return [(message.data, message.properties["dead-letter.reason"]) for message in found]


@pytest.mark.parametrize("kind", RAISED)
def test_whatever_a_listener_raises_costs_its_message_alone(memory: str, kind: str) -> None:
    counts: list[int] = []
    handled: list[bytes] = []
    done = Event()

    def listener(message, context) -> None:
        if message.data == b"bad":
            counts.append(message.delivery_count)
            raise RAISED[kind]()
        handled.append(message.data)
        if len(handled) == 3:
            done.set()

    with connect(memory) as access_point:
        send(access_point, b"bad", b"1", b"2", b"3")
        with access_point.create_push_consumer(group="g", backoff=TWICE) as consumer:
            consumer.bind_queue("q", listener)
            assert done.wait_within(PATIENCE)
            [(body, reason)] = dead_letters(access_point)
            assert consumer.problems() == []
        assert handled == [b"1", b"2", b"3"]
        assert counts == [1, 2]
        assert body == b"bad"
        if kind == "no Unicode":
            assert reason == "ValueError: cannot read \\udcff.txt"


@pytest.mark.parametrize("hook", ["around", "pre_receive", "post_receive", "on_error"])
def test_a_callback_that_raises_what_is_no_exception_stops_nothing(memory: str, hook: str) -> None:
    handled: list[bytes] = []
    done = Event()

    class Broken(ConsumerInterceptor):
        def __init__(self) -> None:
            self.left = 1

        def fail(self, *_) -> None:
            if self.left:
                self.left -= 1
                raise SystemExit(3)

    class BrokenAround(Broken):
        def around(self, reception):
            self.fail()
            return super().around(reception)

    broken = BrokenAround() if hook == "around" else Broken()
    if hook != "around":
        setattr(broken, hook, broken.fail)

    def listener(message, context) -> None:
        if message.data == b"bad" and message.delivery_count == 1:
            raise ValueError("burnt")
        handled.append(message.data)
        if len(handled) == 3:
            done.set()

    with connect(memory) as access_point:
        send(access_point, b"bad", b"1", b"2")
        with access_point.create_push_consumer(group="g", backoff=Backoff(initial=0.01)) as consumer:
            consumer.add_interceptor(broken)
            consumer.bind_queue("q", listener)
            assert done.wait_within(PATIENCE)
        assert sorted(handled) == [b"1", b"2", b"bad"]
        assert broken.left == 0


def test_failures_and_dead_letters_are_errors_in_the_log(memory: str, caplog: pytest.LogCaptureFixture) -> None:
    done = Event()

    def listener(message, context) -> None:
        if message.data == b"reject":
            raise Reject("no such dish")
        if message.data == b"retry":
            raise Retry(60.0, "the oven is cold")
        if message.data == b"fail":
            raise ValueError("burnt")
        done.set()

    with connect(memory) as access_point:
        send(access_point, b"fail", b"reject", b"retry", b"end")
        caplog.set_level(logging.INFO, "openmessaging")
        with access_point.create_push_consumer(group="g", backoff=TWICE) as consumer:
            consumer.bind_queue("q", listener)
            assert done.wait_within(PATIENCE)
            dead = dead_letters(access_point)
            if len(dead) == 1:  # the second delivery of the other one may not have failed yet
                dead += dead_letters(access_point)
            assert sorted(body for body, _ in dead) == [b"fail", b"reject"]  # a retry may come before the next fetch
    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    first, last = (record.getMessage() for record in errors)
    assert "the listener of default://q (group g) failed on delivery 1 of 2 of " in first
    assert first.endswith("it will be delivered again")
    assert "delivery 2 of 2" in last
    assert last.endswith(f"it is in the dead-letter queue {DEAD}")
    assert all("burnt" in str(record.exc_info[1]) for record in errors)
    said = [record.getMessage() for record in caplog.records if record.levelno != logging.ERROR]
    assert any(f"in the dead-letter queue {DEAD}" in text and "no such dish" in text for text in said)
    assert any("will be delivered again, as its listener asked" in text and "the oven is cold" in text for text in said)


def test_the_group_says_after_how_many_deliveries_a_message_is_dead(
    memory: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A group keeps the settings that it was made with."""
    failed = Event()

    def listener(message, context) -> None:
        failed.set()
        raise ValueError("burnt")

    with connect(memory) as access_point:
        with access_point.create_pull_consumer("q", group="g", backoff=Backoff(max_delivery=1)):
            send(access_point, b"bad")
        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("q", listener)
            assert failed.wait_within(PATIENCE)
            assert len(dead_letters(access_point)) == 1
    [record] = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert record.getMessage().endswith(f"it is in the dead-letter queue {DEAD}")


def test_many_failures_do_not_drown_the_log(memory: str, caplog: pytest.LogCaptureFixture) -> None:
    begun = time.monotonic()
    seen: list[int] = []
    done = Event()

    def listener(message, context) -> None:
        seen.append(message.offset)
        if len(seen) == 3_000:
            done.set()
        raise ValueError("burnt")

    with connect(memory) as access_point:
        send(access_point, *[b"secret" for _ in range(3_000)])
        with access_point.create_push_consumer(
            group="g", backoff=Backoff(initial=60.0), invisible_time=0.3
        ) as consumer:
            consumer.bind_queue("q", listener)
            assert done.wait_within(PATIENCE)
            until(lambda: [record for record in caplog.records if "more times" in record.getMessage()])
    intervals = (time.monotonic() - begun) / QUICK.log_summary + 2
    told = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert len(told) <= intervals * (failures.SHOWN + 1)
    assert "secret" not in caplog.text


def test_what_a_quick_listener_has_finished_is_acknowledged_while_a_call_waits(memory: str) -> None:
    seen, over = [], Event()

    def listener(message, context) -> None:
        seen.append(int(message.data))
        if seen[-1] == 150:
            over.wait_within(PATIENCE)

    with connect(memory) as access_point:
        fill(access_point, "orders", 200)
        with access_point.create_push_consumer(group="g") as consumer:
            consumer.bind_queue("orders", listener)
            until(lambda: lag(access_point), lambda left: left == 50)
            over.set()
            until(lambda: len(seen) == 200)

        assert lag(access_point) == 0
    assert seen == list(range(200))


def test_an_interceptor_that_fails_after_a_call_repeats_no_message(memory: str) -> None:
    seen = []

    class FailsAfterwards(ConsumerInterceptor):
        @contextmanager
        def around(self, reception):
            yield
            raise ValueError("too late")

    with connect(memory) as access_point:
        fill(access_point, "orders", 100)
        with access_point.create_push_consumer(group="g", retry=TWICE) as consumer:
            consumer.add_interceptor(FailsAfterwards())
            consumer.bind_queue("orders", lambda message, _: seen.append(int(message.data)))
            until(lambda: lag(access_point), lambda left: left == 0)

    assert seen == list(range(100))
