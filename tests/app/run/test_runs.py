"""A `def` listener takes a run of messages in one visit to its thread, and each message is still treated as its own."""

import asyncio
import subprocess
import sys
import threading
import uuid
from collections import Counter
from contextvars import ContextVar
from typing import Annotated

import pytest
from opentelemetry import trace
from opentelemetry.trace import StatusCode

import openmessaging as oms
from openmessaging import blocking
from openmessaging.runtime import calls, prefetch
from openmessaging.runtime.aio.consuming import dispatcher, runs
from openmessaging.runtime.lease import Lease
from openmessaging.system import loops, visits
from tests.test_tracing import spans as spans
from tests.waiting import ENDLESS, PATIENCE, calls_of, until_async

COUNT = 200
MIDDLE = 120
AT_ONCE = oms.Backoff(initial=0.001, jitter=0.0, max_delivery=3)
LATER = oms.Backoff(initial=ENDLESS, maximum=ENDLESS, max_delivery=3)


@pytest.fixture
def quick(monkeypatch):
    """Every listener counts as quick, however busy the machine is."""
    monkeypatch.setattr(calls, "HORIZON", ENDLESS)
    monkeypatch.setattr(prefetch, "QUICK_HORIZON", ENDLESS)


@pytest.fixture
def long_runs(quick, monkeypatch):
    """No run ends because its time is up."""
    monkeypatch.setattr(runs, "RUN_SECONDS", ENDLESS)


@pytest.fixture
def app():
    """An app whose queue `numbers` has a backlog."""
    url = f"memory://{uuid.uuid4().hex}"
    with blocking.connect(url) as access_point:
        fill(access_point, "numbers")
        yield oms.App(url)


class Block:
    """Holds up a call until the test lets it go on."""

    def __init__(self):
        self.begun, self.over = threading.Event(), threading.Event()

    def __call__(self):
        self.begun.set()
        self.over.wait(PATIENCE)


@pytest.fixture
def block():
    made = Block()
    yield made
    made.over.set()


def fill(access_point, queue, count=COUNT):
    with access_point.create_producer() as producer:
        producer.send([producer.create_message(queue, b"%d" % at, key=f"key-{at % 20}") for at in range(count)])


async def group_of(app, queue="numbers"):
    return await app.access_point.resource_manager().describe_group(queue, "default")


async def drained(app, left=0):
    await until_async(lambda: group_of(app), lambda group: group.lag == left)


async def the_rest(url, count):
    """Receive in the listener's group. Returns each number with its delivery count."""
    found = []
    async with oms.connect(url) as access_point, access_point.create_pull_consumer("numbers", "default") as consumer:
        while len(found) < count:
            message = await consumer.receive(PATIENCE)
            found.append((message.json(), message.delivery_count))
            await message.ack()
    return found


async def test_a_backlog_takes_few_visits_and_each_call_has_its_own_values(app, long_runs):
    variable = ContextVar("variable", default=None)
    events = []

    def session(message: oms.Message):
        events.append(("open", message.offset))
        yield message.offset
        events.append(("close", message.offset))

    @app.listener("numbers")
    def work(number: int, context: oms.ListenerContext, offset: Annotated[int, oms.Depends(session)]):
        events.append((number, offset, variable.get(), dict(context.attributes)))
        variable.set(number)
        context.attributes["number"] = number

    with calls_of(visits, "submit") as trips:
        async with app:
            await drained(app)

    assert events == [each for at in range(COUNT) for each in (("open", at), (at, at, None, {}), ("close", at))]
    assert trips.call_count < COUNT / 10


async def test_each_outcome_in_a_run_settles_only_its_own_message(app, long_runs):
    deliveries = Counter()

    @app.listener("numbers", retry=AT_ONCE, sends_to="results", on_error={KeyError: None})
    def work(number: int, message: oms.Message, context: oms.ListenerContext) -> int | None:
        deliveries[number] += 1
        assert message.delivery_count == deliveries[number]
        match number, message.delivery_count:
            case 50, 1:
                raise ValueError("once")
            case 60, _:
                raise oms.Reject("never")
            case 70, _:
                raise KeyError("handled by a rule")
            case 80, _:
                context.cancel()
            case 90, _:
                return number
        return None

    async with oms.connect(app.url) as access_point:
        await access_point.send("numbers", "unreadable")
        await access_point.send("numbers", COUNT)
        async with app:
            await drained(app)
        dead = [each.text async for each in access_point.receive("numbers.default.dead-letter", timeout=0)]
        results = [each.json() async for each in access_point.receive("results", timeout=0)]

    assert deliveries == Counter([*range(COUNT + 1), 50])
    assert (dead, results) == (["60", "unreadable"], [90])


async def test_a_failure_in_a_run_holds_back_the_later_messages_of_its_key(app, long_runs):
    handled = []

    @app.listener("numbers", order="key", retry=LATER)
    def work(number: int):
        if number == MIDDLE:
            raise ValueError("later")
        handled.append(number)

    held_back = range(MIDDLE, COUNT, 20)
    async with app:
        await drained(app, left=len(held_back))

    assert sorted(handled) == [number for number in range(COUNT) if number not in held_back]
    for key in range(20):
        of_key = [number for number in handled if number % 20 == key]
        assert of_key == sorted(of_key)


async def test_finished_messages_are_acknowledged_while_a_call_blocks(app, quick, block, monkeypatch):
    monkeypatch.setattr(dispatcher, "PATIENCE", ENDLESS)

    @app.listener("numbers")
    def work(number: int):
        if number == MIDDLE:
            block()

    async with app:
        await drained(app, left=COUNT - MIDDLE)
        block.over.set()


async def test_a_call_that_blocks_holds_up_no_other_thread(app, long_runs, block):
    @app.listener("numbers", concurrency=2)
    def work(number: int):
        if number == MIDDLE:
            block()

    async with app:
        await drained(app, left=1)
        block.over.set()


async def test_a_listener_that_turns_slow_hands_back_what_it_has_fetched(app, long_runs, block):
    @app.listener("numbers")
    def work(number: int):
        if number == MIDDLE:
            block()

    async with app:
        await until_async(block.begun.is_set)
        rest = await the_rest(app.url, COUNT - MIDDLE - 1)
        block.over.set()

    assert rest == [(number, 1) for number in range(MIDDLE + 1, COUNT)]


async def test_the_time_limit_fails_the_call_that_hangs_and_its_thread_takes_no_more(app, long_runs, block, caplog):
    handled, hung = [], []

    @app.listener("numbers", retry=LATER)
    def work(number: int, message: oms.Message, context: oms.ListenerContext):
        if number == MIDDLE:
            hung.append((message.message_id, context))
            block()
        if number == MIDDLE + 1:
            block.over.set()
        handled.append(number)

    async with app:
        await until_async(block.begun.is_set)
        [(message_id, call)] = hung
        call.since -= ENDLESS
        call.wake()

        await drained(app, left=1)
        await until_async(lambda: MIDDLE in handled)
        assert (await group_of(app)).retrying == 1

    handled.remove(MIDDLE)
    assert handled == [number for number in range(COUNT) if number != MIDDLE]
    assert f"failed on delivery 1 of 3 of {message_id}" in caplog.text
    assert "in work\n    block()" in caplog.text


@pytest.mark.parametrize("grace", [0, PATIENCE])
async def test_a_stop_in_a_run_keeps_what_is_finished_and_releases_the_rest(app, long_runs, block, grace):
    app = oms.App(app.url, grace=grace)
    handled = []

    @app.listener("numbers")
    def work(number: int):
        handled.append(number)
        if number == MIDDLE:
            block()

    async with app:
        await until_async(block.begun.is_set)
        [consumer] = app.running.consumers.values()
        [serving] = consumer._dispatchers.values()
        stopping = asyncio.create_task(consumer.stop())
        await until_async(lambda: serving._stopping)
        if grace:
            block.over.set()
        await stopping

    first_left = MIDDLE + 1 if grace else MIDDLE
    assert handled == list(range(MIDDLE + 1))
    assert await the_rest(app.url, COUNT - first_left) == [(number, 1) for number in range(first_left, COUNT)]


async def test_middleware_runs_in_the_event_loop_around_one_call_at_a_time(app, long_runs):
    variable, events = ContextVar("variable"), []

    @app.middleware
    def note(handler):
        async def around(message, context):
            events.append("before")
            variable.set(message.offset)
            await asyncio.create_task(handler(message, context))
            await asyncio.sleep(0)
            events.append("after")

        return around

    @app.listener("numbers")
    def work(number: int):
        events.append((number, variable.get()))

    async with app:
        await drained(app)

    assert events == [each for at in range(COUNT) for each in ("before", (at, at), "after")]


async def async_dependency():
    return asyncio.get_running_loop()


def plain_dependency():
    return asyncio.get_running_loop()


@pytest.mark.parametrize("dependency", [async_dependency, plain_dependency])
async def test_a_dependency_that_needs_the_event_loop_gets_it_for_every_message(app, long_runs, dependency):
    loops = []

    @app.listener("numbers", retry=LATER)
    def work(loop: Annotated[object, oms.Depends(dependency)]):
        loops.append(loop)

    async with app:
        await drained(app)

    assert loops == [asyncio.get_running_loop()] * COUNT


async def test_each_message_of_a_run_has_its_own_span(app, long_runs, spans):
    current = []

    @app.listener("numbers", retry=LATER)
    def work(number: int):
        current.append(trace.get_current_span().get_span_context().span_id)
        if number == MIDDLE:
            raise ValueError("later")

    with calls_of(visits, "submit") as trips:
        async with app:
            await drained(app, left=1)

    ended = spans.named("process numbers")
    assert [span.context.span_id for span in ended] == current
    assert [span.attributes["messaging.openmessaging.message.offset"] for span in ended] == list(range(COUNT))
    assert [at for at, span in enumerate(ended) if span.status.status_code is StatusCode.ERROR] == [MIDDLE]
    assert {span.parent for span in ended} == {None}
    assert trips.call_count < COUNT / 10


async def test_djangos_connection_is_renewed_between_the_calls_of_a_run(app, long_runs, django_project):
    from django.db import connection

    were_open = []

    @app.listener("numbers", retry=LATER)
    def work(number: int):
        were_open.append(connection.connection is not None)
        connection.ensure_connection()

    with calls_of(visits, "submit") as trips:
        async with app:
            await drained(app)

    assert were_open == [False] * COUNT
    assert trips.call_count < COUNT / 10


async def test_listeners_in_runs_keep_to_the_limit_that_they_share(app, quick):
    app = oms.App(app.url, concurrency=1)
    only_one, handled = threading.Lock(), []

    def work(number: int):
        assert only_one.acquire(blocking=False)
        handled.append(number)
        only_one.release()

    app.listener("numbers", retry=LATER)(work)
    app.listener("others", retry=LATER)(work)
    with blocking.connect(app.url) as access_point:
        fill(access_point, "others")

    async with app:
        await until_async(lambda: len(handled) == 2 * COUNT)


@pytest.mark.parametrize(
    ("options", "most"),
    [({}, COUNT), ({"prefetch": 32}, 33), ({"prefetch": 0}, 1), ({"retry": oms.Backoff(max_delivery=1)}, 33)],
)
async def test_only_the_default_prefetch_grows(app, long_runs, options, most):
    in_flight = []

    @app.listener("numbers", **options)
    async def work(number: int):
        in_flight.append((await group_of(app)).in_flight)

    async with app:
        await drained(app)

    assert most / 2 < max(in_flight) <= most


CRASHES = """
import os
import openmessaging as oms

app = oms.App("./store")
calls = open("calls", "a", buffering=1)

@app.listener("numbers")
def work(number: int, message: oms.Message):
    calls.write(f"{number} {message.delivery_count}\\n")
    if (number, message.delivery_count) == (1_500, 1):
        os._exit(9)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "most_crashes"),
    [
        (["-c", "from program import app; app.run_sync(once=True)"], 1),
        # The supervisor has the store, and may miss one crash of a busy client.
        (["-m", "openmessaging.cli", "run", "program:app", "--once", "--quiet"], 2),
    ],
)
def test_a_crash_in_a_run_loses_nothing_and_costs_waiting_messages_no_delivery(tmp_path, arguments, most_crashes):
    count, poison = 2_000, 1_500
    (tmp_path / "program.py").write_text(CRASHES)
    with blocking.connect(tmp_path / "store") as access_point:
        fill(access_point, "numbers", count)

    crashes = 0
    while subprocess.run([sys.executable, *arguments], cwd=tmp_path, timeout=PATIENCE, check=False).returncode:
        crashes += 1
        assert crashes <= most_crashes

    made = [tuple(map(int, line.split())) for line in (tmp_path / "calls").read_text().splitlines()]
    assert made[: poison + 1] == [(number, 1) for number in range(poison + 1)]
    assert (poison, 2) in made
    assert [each for each in made if each[0] > poison] == [(number, 1) for number in range(poison + 1, count)]


async def test_a_listener_in_a_thread_settles_its_message_in_the_event_loop(app, monkeypatch):
    threads = []
    for name in ("ack", "reject"):
        settle = getattr(Lease, name)

        def record(*arguments, settle=settle):
            threads.append(threading.current_thread())
            settle(*arguments)

        monkeypatch.setattr(Lease, name, record)

    refusals = []

    @app.listener("numbers")
    def settle_itself(message: oms.Message, context: oms.ListenerContext):
        context.ack()
        try:
            context.reject(message)
        except oms.OMSRuntimeException as refusal:
            refusals.append(refusal.kind)

    async with app:
        await until_async(lambda: len(refusals) == COUNT)

    assert threads == [threading.current_thread()] * 2 * COUNT
    assert set(refusals) == {oms.errors.ErrorKind.BAD_ARGUMENT}


async def test_a_thread_can_settle_while_the_event_loop_waits_for_it(app, monkeypatch):
    monkeypatch.setattr(loops, "_RESPONDS_WITHIN", 0.001)
    settled = []

    @app.listener("numbers")
    async def wait_for_thread(message: oms.Message, context: oms.ListenerContext):
        thread = threading.Thread(target=context.ack)
        thread.start()
        thread.join(PATIENCE)
        settled.append(message.leased_offset not in message.lease.pending)

    async with app:
        await until_async(lambda: len(settled) == COUNT)

    assert all(settled)
