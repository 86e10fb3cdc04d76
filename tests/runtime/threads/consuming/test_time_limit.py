# Generated from tests/runtime/aio/consuming/test_time_limit.py by scripts/unasync.py: change that file instead.
"""The time limit and `context.cancel()` of push consumers, both APIs. Under TestApp: tests/app/test_time_limit.py."""

import asyncio
from contextlib import suppress

from openmessaging.model.spi import Backoff
from openmessaging.runtime.interceptor import ConsumerInterceptor
from openmessaging.runtime.threads.primitives import Event
from tests.runtime.threads.consuming.test_push import fill, lag
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE, until

ONCE = Backoff(max_delivery=1)


def hang(begun: Event, until: Event) -> None:
    begun.set()
    while not until.is_set():
        with suppress(asyncio.CancelledError):
            until.wait_within(PATIENCE)


def test_a_call_that_cannot_be_ended_fails_and_the_queue_goes_on(memory: str, caplog) -> None:
    seen, errors, begun, over = [], [], Event(), Event()

    class Errors(ConsumerInterceptor):
        def on_error(self, message, context, error) -> None:
            errors.append((message.data, str(error)))

    def listener(message, context) -> None:
        seen.append(message.data)
        if message.data == b"0":
            hang(begun, over)

    with connect(memory) as access_point:
        fill(access_point, "orders", 1)
        consumer = access_point.create_push_consumer(group="g", backoff=ONCE)
        consumer.add_interceptor(Errors())
        consumer.bind_queue("orders", listener)
        with consumer, access_point.create_pull_consumer("orders.g.dead-letter", group="u") as dead:
            try:
                assert begun.wait_within(PATIENCE)
                consumer.max_processing = 0.05  # only now, or the limit could pass before the call hangs
                consumer._dispatchers["default://orders"]._alarm.ring_soon()
                letter = dead.receive(timeout=PATIENCE)
                [problem] = consumer.problems()
                consumer.max_processing = PATIENCE  # the next call is in no hurry
                access_point.send("orders", b"next")
                until(lambda: b"next" in seen and errors)
            finally:
                over.set()
            consumer.max_processing = 0.05
            until(lambda: not consumer.problems())
    assert "1 call(s) of the listener take longer than 0.05 s and cannot be ended" in problem
    assert letter.properties["dead-letter.reason"] == "TimeoutError: the listener took longer than 0.05 s"
    assert "in hang" in letter.properties["dead-letter.traceback"]
    assert errors == [(b"0", "the listener took longer than 0.05 s")]
    assert "is cancelled but still runs" in caplog.text


def test_a_call_that_heeds_its_cancellation_has_still_failed(memory: str) -> None:
    def listener(message, context) -> None:
        with suppress(asyncio.CancelledError):
            until(lambda: context.timed_out)

    with connect(memory) as access_point:
        fill(access_point, "orders", 1)
        with access_point.create_push_consumer(group="g", max_processing=0.01, backoff=ONCE) as consumer:
            consumer.bind_queue("orders", listener)
            with access_point.create_pull_consumer("orders.g.dead-letter", group="u") as dead:
                assert "took longer" in (dead.receive(timeout=PATIENCE)).properties["dead-letter.reason"]


def test_a_cancelled_call_is_acknowledged(memory: str) -> None:
    contexts = []

    def listener(message, context) -> None:
        contexts.append(context)
        until(lambda: context.cancelled)
        raise ValueError("no longer counts")

    with connect(memory) as access_point:
        fill(access_point, "orders", 1)
        with access_point.create_push_consumer(group="g", ack="manual", max_processing=0) as consumer:
            consumer.bind_queue("orders", listener)
            [context] = until(lambda: contexts)
            context.cancel()
            until(lambda: lag(access_point), lambda left: left == 0)
            context.cancel()
        assert (len(contexts), context.timed_out) == (1, False)
        assert "default://orders.g.dead-letter" not in access_point.resource_manager().list_queues()
