"""`max_processing` of an app's listeners."""

import asyncio
import threading
import uuid
from collections.abc import Iterator
from contextlib import suppress

import pytest

import openmessaging as oms
from openmessaging.runtime.calls import MAX_ABANDONED, calls_ahead
from openmessaging.testing import TestApp
from tests.waiting import PATIENCE, until_async

ONCE = oms.Backoff(max_delivery=1)
FOREVER = 1e6


@pytest.fixture
def over() -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


def fresh_app() -> oms.App:
    return oms.App(f"memory://{uuid.uuid4().hex}")


async def dead_letters(app: oms.App, count: int) -> list[oms.Message]:
    async with app.access_point.create_pull_consumer("jobs.default.dead-letter", group="u") as dead:
        return [await dead.receive(timeout=PATIENCE) for _ in range(count)]


async def test_a_coroutine_is_cancelled_retried_and_dead_lettered(caplog) -> None:
    app = fresh_app()
    cleaned = []

    @app.listener("jobs", max_processing=600, invisible_time=600, retry=oms.Backoff(initial=1, max_delivery=2))
    async def work(job: str, context: oms.ListenerContext) -> None:
        try:
            await asyncio.sleep(FOREVER if job == "hangs" else 0)
        finally:
            cleaned.append((job, context.timed_out))

    async with TestApp(app) as test:
        await test.send("jobs", "hangs")
        await test.send("jobs", "next")
        await test.advance(400)
        assert cleaned == []
        await test.advance(1000)
        assert cleaned == [("hangs", True), ("next", False), ("hangs", True)]
        [letter] = test.dead_letters("jobs")
        assert app.health().reasons == []
    assert letter.properties["dead-letter.reason"] == "TimeoutError: the listener took longer than 600 s"
    assert "await asyncio.sleep(FOREVER" in letter.properties["dead-letter.traceback"]
    assert "failed on delivery 1 of 2" in caplog.text


async def test_the_result_of_a_call_that_swallows_its_cancellation_is_not_sent() -> None:
    app = fresh_app()

    @app.listener("jobs", max_processing=60, retry=ONCE, sends_to="done")
    async def work(job: str) -> str:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(FOREVER)
        return job

    async with TestApp(app) as test:
        await test.send("jobs", "x")
        await test.advance(61)
        assert (test.messages("done"), len(test.dead_letters("jobs"))) == ([], 1)


async def test_the_message_that_hangs_a_batch_is_found() -> None:
    app = fresh_app()
    done = []

    @app.listener("jobs", batch=4, max_processing=600, invisible_time=600, retry=ONCE)
    async def work(numbers: list[int]) -> None:
        await asyncio.sleep(FOREVER if 2 in numbers else 0)
        done.extend(numbers)

    async with TestApp(app) as test:
        await app.producer.send([app.message("jobs", number) for number in range(4)])
        await test.advance(2000)
        assert (done, [letter.data for letter in test.dead_letters("jobs")]) == ([0, 1, 3], [b"2"])


async def test_a_message_hangs_at_most_two_threads(over) -> None:
    app = fresh_app()
    begun = []

    @app.listener("jobs", max_processing=0.05, retry=oms.Backoff(initial=0.01, max_delivery=4))
    def work(job: str, message: oms.Message) -> None:
        begun.append(message.delivery_count)
        over.wait(PATIENCE)

    async with app:
        await app.send("jobs", "x")
        [letter] = await dead_letters(app, 1)
        assert "2 earlier calls with this message hang" in letter.properties["dead-letter.reason"]
        assert "2 call(s) of the listener" in app.health().reasons[0]
        await until_async(lambda: sorted(begun) == [1, 2])
        over.set()
        await until_async(lambda: app.health().live)


async def test_the_messages_of_a_batch_that_hangs_in_a_thread_come_again_singly(over) -> None:
    app = fresh_app()
    calls = []

    @app.listener("jobs", batch=3, max_processing=0.05, retry=oms.Backoff(initial=0.01, jitter=0, max_delivery=2))
    def work(numbers: list[int]) -> None:
        calls.append(numbers)
        if len(numbers) > 1:
            over.wait(PATIENCE)

    async with app:
        await app.producer.send([app.message("jobs", number) for number in range(3)])
        await until_async(lambda: sorted(calls) == [[0], [0, 1, 2], [1], [2]])


async def test_no_more_calls_start_while_too_many_threads_hang(over) -> None:
    app = fresh_app()
    begun = []

    @app.listener("jobs", max_processing=0.01, retry=ONCE)
    def work(number: int) -> None:
        begun.append(number)
        over.wait(PATIENCE)

    async with app:
        await app.producer.send([app.message("jobs", number) for number in range(MAX_ABANDONED + 3)])
        await dead_letters(app, MAX_ABANDONED)
        assert "starts no more calls" in app.health().reasons[-1]
        assert len(begun) <= MAX_ABANDONED
        over.set()
        await until_async(lambda: len(begun) == MAX_ABANDONED + 3)


async def test_a_service_cancels_the_handler_of_a_requester_that_sends_no_cancellation() -> None:
    app = fresh_app()

    @app.service("prices")
    async def price(item: str) -> int:
        await asyncio.sleep(FOREVER)
        return 1

    async with TestApp(app) as test:
        asking = asyncio.ensure_future(app.request("prices", "tea", timeout=600))
        await test.settle()
        test._time.clock.advance(601)  # the deadline has passed, but the requester's timer has not fired
        [endpoint] = app.running.endpoints.values()
        endpoint._keep()
        [call] = await until_async(lambda: test.calls(price))
        assert isinstance(call.error, asyncio.CancelledError)
        asking.cancel()


@pytest.mark.parametrize(("pace", "ahead"), [(None, 0), (0.0, 32), (0.001, 32), (0.02, 5), (0.2, 0)])
def test_only_what_begins_soon_is_fetched_ahead(pace, ahead) -> None:
    assert calls_ahead(32, 1, pace) == ahead
