"""`enqueue_many` does what a loop of enqueues does, in few writes, and tells after a failure what is stored."""

import asyncio
import signal
import sys
import threading
import uuid
import weakref
from itertools import islice

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

import openmessaging as oms
from openmessaging.jobs import Debounce, EnqueueProgress, Limit, aenqueue_many, enqueue_many, group
from openmessaging.model.errors import Code, ErrorKind, error
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.tasks import write_buffer
from openmessaging.tasks.client import JobClient
from openmessaging.testing import SyncTestApp, TestApp
from tests.tasks.conftest import JOB_TABLES, disconnect
from tests.waiting import ENDLESS, PATIENCE

NATIVE = ["directory", "oms", *(pytest.param(name, marks=pytest.mark.system(name)) for name in JOB_TABLES)]
EMULATED = ["emulated", pytest.param("state-url", marks=pytest.mark.system("nats"))]
on_native_stores = pytest.mark.parametrize("app", NATIVE, indirect=True)
on_one_store = pytest.mark.parametrize("app", ["directory"], indirect=True)


@pytest.fixture(params=[*NATIVE, *EMULATED])
def app(request, tmp_path):
    url = str(tmp_path / "jobs")
    attributes = {}
    if request.param == "emulated":
        request.getfixturevalue("emulated_jobs")
    elif request.param == "state-url":
        url = request.getfixturevalue("nats_server").url
        attributes["STATE_URL"] = str(tmp_path / "state")
    elif request.param != "directory":
        url = request.getfixturevalue(f"{request.param}_server").url

    app = oms.App(url, attributes, tasks={"queue": f"tasks-{uuid.uuid4().hex[:8]}"}, concurrency=1)
    yield app
    disconnect(app)


@pytest.fixture
def calls():
    return []


@pytest.fixture
def echo(app, calls):
    @app.task(name="echo")
    async def echo(value: int | str) -> int | str:
        calls.append(value)
        return value

    return echo


@pytest.fixture
def writes(monkeypatch):
    """Limit a write to ten jobs, and list how many steps each has had."""
    monkeypatch.setattr(write_buffer, "MAX_JOBS", 10)
    sizes = []
    last = {}
    changes_of = JobClient._changes_of

    def count(client, tasks, request):
        if request is not last.get("request"):  # One that is left to the event loop comes here twice.
            sizes.append(len(request.steps))
        last["request"] = request
        return changes_of(client, tasks, request)

    monkeypatch.setattr(JobClient, "_changes_of", count)
    return sizes


@pytest.fixture(params=["blocking", "awaited"])
def send(request):
    """Either form of the function, as a coroutine function."""
    if request.param == "awaited":
        return aenqueue_many
    return lambda steps, **options: asyncio.to_thread(enqueue_many, steps, **options)


async def all_calls(app, echo, calls):
    """Run the stored jobs, and return their arguments."""
    async with app:
        await (await echo.aenqueue("end")).aresult(PATIENCE)
    return calls[:-1]


# ---- what is stored --------------------------------------------------------------------------------------------------


async def test_jobs_share_writes_and_run_in_their_order(app, echo, calls, writes, send):
    handles = []
    assert await send((echo.step(n) for n in range(25)), on_stored=handles.append) == 25
    assert writes == [10, 10, 5]

    async with app:
        assert [await each.aresult(PATIENCE) for each in handles] == list(range(25))
    assert calls == list(range(25))


async def test_tasks_options_and_workflows_can_be_mixed(app, echo, send):
    @app.task(name="add", queue=f"other-{uuid.uuid4().hex[:8]}")
    async def add(a: int, b: int = 1) -> int:
        return a + b

    steps = [
        echo.step(0),
        add.step(1, b=2),
        echo.using(job_id="chosen").step(4),
        echo.using(job_id="chosen-too", ttl=ENDLESS).step(5),
        add.step(5).then(add, 10),
        group([echo.step(7), add.step(7)]),
        echo.using(unique=True).step(9),
        echo.using(unique=True).step(9),
        echo.step(10),
        echo.using(delay=ENDLESS).step(11),
    ]
    handles = []
    assert await send(steps, on_stored=handles.append) == len(steps)
    assert [handles[2].id, handles[3].id, handles[6].id] == ["chosen", "chosen-too", handles[7].id]

    async with app:
        assert [await each.aresult(PATIENCE) for each in handles[:-1]] == [0, 3, 4, 5, 16, [7, 8], 9, 9, 10]
        delayed = await handles[-1].ajob()
        assert (delayed.state, delayed.due_at is not None) == ("waiting", True)


@on_native_stores
async def test_only_unique_and_debounced_jobs_need_their_own_writes(app, echo, calls, writes):
    await echo.aenqueue("first")
    burst = echo.using(debounce=Debounce(ENDLESS, key=lambda value: "all"))
    steps = [echo.using(priority=1).step("low"), echo.using(priority=10, job_id="urgent").step("high")]
    steps += [echo.using(delay=ENDLESS).step("late"), echo.step("a").then(echo), burst.step(1), burst.step(2)]

    handles = []
    await aenqueue_many(steps, on_stored=handles.append)
    assert writes == [1, 5, 1, 1]
    assert (await handles[4].ajob()).args == (2,)

    async with app:
        await handles[0].aresult(PATIENCE)
    assert calls[0] == "high"


@on_native_stores
async def test_each_job_counts_against_the_limit_of_its_own_key(app):
    @app.task(name="ship", limit=Limit(rate="1/h", key="customer"))
    async def ship(customer: str) -> str:
        return customer

    handles = []
    async with app:
        await aenqueue_many(map(ship.step, ["ann", "ann", "bob"]), on_stored=handles.append)
        assert [await handles[at].aresult(PATIENCE) for at in (0, 2)] == ["ann", "bob"]
        assert (await handles[1].ajob()).state == "waiting"


async def test_hooks_and_interceptors_see_each_job(app, echo, monkeypatch):
    class Stamp(oms.ProducerInterceptor):
        def post_send(self, message, context):
            if "task.id" in message.properties:
                sent[message.message_id] = message.properties["number"]

    sent = {}
    monkeypatch.setattr("openmessaging.runtime.aio.producing.producer.for_producers", [lambda _: Stamp()])
    app.before_enqueue(lambda job: {"number": str(job.args[0])})

    await aenqueue_many(echo.step(n) for n in range(3))
    assert sorted(sent.values()) == ["0", "1", "2"]


@on_one_store
async def test_the_steps_of_two_apps_reach_their_own_stores(app, echo, calls, tmp_path):
    other = oms.App(str(tmp_path / "other"), tasks={"queue": echo._options.queue})
    foreign = other.task(name="echo")(lambda value: value)

    await aenqueue_many([echo.step(1), foreign.step(2), echo.step(3)])
    disconnect(other)
    assert await all_calls(app, echo, calls) == [1, 3]


@on_one_store
async def test_an_async_iterable_is_read(app, echo, calls, writes):
    async def steps():
        for number in range(12):
            yield echo.step(number)

    assert await aenqueue_many(steps()) == 12
    assert await all_calls(app, echo, calls) == list(range(12))


def test_nothing_needs_no_store():
    assert enqueue_many([]) == 0


# ---- bounds ----------------------------------------------------------------------------------------------------------


@on_one_store
async def test_no_more_than_a_write_is_held_in_memory(echo, writes, send):
    alive = weakref.WeakSet()
    progress = EnqueueProgress()

    def steps():
        for number in range(200):
            assert number - progress.stored <= 10
            assert len(alive) <= 20
            yield echo.step(number)

    assert await send(steps(), on_stored=alive.add, progress=progress) == 200


@on_native_stores
@pytest.mark.parametrize("kind", ["chosen ids", "delays", "chains"])
async def test_a_store_takes_the_largest_write(echo, kind):
    def step(number):
        if kind == "chosen ids":
            return echo.using(job_id=f"job-{number}").step(number)
        if kind == "delays":
            return echo.using(delay=ENDLESS + number).step(number)
        return echo.step(number).then(echo)

    handles = []
    await aenqueue_many(map(step, range(write_buffer.MAX_JOBS + 1)), on_stored=handles.append)
    assert {(await each.ajob()).state for each in handles[::100]} == {"waiting"}


@on_native_stores
async def test_a_write_is_bounded_in_bytes(echo, writes):
    sizes = [400_000, 400_000, 400_000, 1, 1_100_000, 1]
    await aenqueue_many(echo.step("x" * size) for size in sizes)
    assert writes == [2, 2, 1, 1]


# ---- failures --------------------------------------------------------------------------------------------------------


def broken(echo):
    yield from map(echo.step, range(13))
    raise LookupError("the file is damaged")


def with_a_wrong_argument(echo):
    return map(echo.step, [*range(13), 1.5, 14])


def with_a_task(echo):
    return [*map(echo.step, range(13)), echo, echo.step(14)]


@on_one_store
@pytest.mark.parametrize(
    ("steps", "kind"), [(broken, LookupError), (with_a_wrong_argument, TypeError), (with_a_task, TypeError)]
)
async def test_the_steps_before_a_mistake_are_stored(app, echo, calls, writes, send, steps, kind):
    progress = EnqueueProgress()
    with pytest.raises(kind) as raised:
        await send(steps(echo), progress=progress)

    assert raised.value.__notes__ == ["enqueue_many has stored 13 of its steps"]
    assert (progress.stored, progress.uncertain) == (13, [])
    assert await all_calls(app, echo, calls) == list(range(13))


@pytest.mark.parametrize("holder", ["an earlier job", "an earlier step"])
async def test_the_steps_before_an_id_in_use_are_stored(app, echo, calls, holder):
    await echo.using(job_id="job-5" if holder == "an earlier job" else "other").aenqueue("first")
    ids = [0, 1, 2, 3, 4, 5 if holder == "an earlier job" else 2, 6, 7]
    steps = [echo.using(job_id=f"job-{job_id}").step(number) for number, job_id in enumerate(ids)]

    progress = EnqueueProgress()
    with pytest.raises(oms.OMSDestinationException) as raised:
        await aenqueue_many(steps, progress=progress)

    assert (raised.value.kind, progress.stored, progress.uncertain) == (ErrorKind.ALREADY_EXISTS, 5, [])
    assert await all_calls(app, echo, calls) == ["first", 0, 1, 2, 3, 4]


@on_native_stores
async def test_the_steps_before_one_that_is_too_large_are_stored(app, echo, calls, send):
    progress = EnqueueProgress()
    with pytest.raises(oms.OMSMessageFormatException):
        await send(map(echo.step, [0, 1, "x" * (17 << 20), 3]), progress=progress)

    assert (progress.stored, progress.uncertain) == (2, [])
    assert await all_calls(app, echo, calls) == [0, 1]


def on_second_write(monkeypatch, fault):
    """Let `fault` make the second write, given a function that stores it."""
    enqueue = JobClient.enqueue
    requests = []

    async def faulty(client, tasks, request):
        requests.append(request)
        if len(requests) == 2:
            return await fault(lambda: enqueue(client, tasks, request))
        return await enqueue(client, tasks, request)

    monkeypatch.setattr(JobClient, "enqueue", faulty)


@on_native_stores
@pytest.mark.parametrize("outcome", ["refused", "lost request", "lost answer"])
async def test_a_caller_can_resume_after_an_outage(app, echo, calls, writes, send, monkeypatch, outcome):
    async def outage(store):
        if outcome == "lost answer":
            await store()
        raise error(Code.SERVICE_NOT_AVAILABLE if outcome == "refused" else Code.REQUEST_TIMEOUT, "the store is away")

    on_second_write(monkeypatch, outage)
    progress = EnqueueProgress()
    with pytest.raises(oms.OMSRuntimeException, match="away"):
        await send(map(echo.step, range(25)), progress=progress)
    assert (progress.stored, len(progress.uncertain)) == (10, 0 if outcome == "refused" else 10)

    found = [each for each in progress.uncertain if (await each.ajob()).state != "unknown"]
    await send(islice(map(echo.step, range(25)), progress.stored + len(found), None))
    assert await all_calls(app, echo, calls) == list(range(25))


@on_one_store
async def test_a_cancellation_leaves_the_write_in_flight_uncertain(echo, writes, monkeypatch):
    has_stored = asyncio.Event()

    async def hang(store):
        await store()
        loop.call_soon_threadsafe(has_stored.set)
        await asyncio.sleep(ENDLESS)

    loop = asyncio.get_running_loop()
    on_second_write(monkeypatch, hang)
    progress = EnqueueProgress()
    sending = asyncio.create_task(aenqueue_many(map(echo.step, range(25)), progress=progress))
    await has_stored.wait()
    sending.cancel()
    with pytest.raises(asyncio.CancelledError):
        await sending

    assert progress.stored == 10
    assert [(await each.ajob()).args for each in progress.uncertain] == [(n,) for n in range(10, 20)]


@on_one_store
@pytest.mark.skipif(sys.platform == "win32", reason="needs a signal that interrupts a lock")
def test_ctrl_c_says_in_its_traceback_what_is_stored(echo, writes, monkeypatch):
    is_interrupted = threading.Event()

    async def interrupt(store):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        await asyncio.to_thread(is_interrupted.wait, PATIENCE)

    on_second_write(monkeypatch, interrupt)
    with pytest.raises(KeyboardInterrupt) as raised:
        enqueue_many(map(echo.step, range(25)))
    is_interrupted.set()

    assert raised.value.__notes__ == ["enqueue_many has stored 10 of its steps, and perhaps some of the next 10"]


@on_one_store
async def test_a_failure_of_the_last_write_does_not_hide_that_of_the_iterable(echo, writes, monkeypatch):
    async def refuse(store):
        raise error(Code.SERVICE_NOT_AVAILABLE, "the store is away")

    on_second_write(monkeypatch, refuse)
    progress = EnqueueProgress()
    with pytest.raises(LookupError, match="the store is away"):
        await aenqueue_many(broken(echo), progress=progress)
    assert (progress.stored, progress.uncertain) == (10, [])


@pytest.mark.parametrize("app", EMULATED, indirect=True)
async def test_where_a_write_can_fail_in_part_its_handles_tell_which_jobs_exist(echo, monkeypatch):
    async def refuse_odd_jobs(producer, message):
        if "task.id" in message.properties and message.json()["args"][0] % 2:
            raise error(Code.SERVICE_NOT_AVAILABLE, "the broker is away")
        return await send(producer, message)

    send = Producer.send
    monkeypatch.setattr(Producer, "send", refuse_odd_jobs)
    progress = EnqueueProgress()
    with pytest.raises(oms.OMSRuntimeException, match="away"):
        await aenqueue_many(map(echo.step, range(4)), progress=progress)

    assert progress.stored == 0
    assert [(await each.ajob()).state for each in progress.uncertain] == ["waiting", "unknown"] * 2


@on_one_store
def test_progress_counts_from_zero_in_a_second_call(echo):
    progress = EnqueueProgress()
    assert [enqueue_many(map(echo.step, range(count)), progress=progress) for count in (2, 3)] == [2, 3]
    assert repr(progress) == "<EnqueueProgress: 3 stored, 0 uncertain>"


@on_one_store
def test_mistaken_arguments_are_explained(echo):
    async def awaited(handle):
        yield

    async def callback(handle): ...

    with pytest.raises(AttributeError, match=r"oms\.jobs\.enqueue_many"):
        echo.enqueue_many([1])
    with pytest.raises(TypeError, match="an iterable of steps"):
        enqueue_many(echo.step(1))
    with pytest.raises(TypeError, match="aenqueue_many"):
        enqueue_many(awaited(None))
    with pytest.raises(TypeError, match="plain function"):
        enqueue_many([], on_stored=callback)
    with pytest.raises(TypeError, match="EnqueueProgress"):
        enqueue_many([], progress=True)


# ---- without a store, and with Django --------------------------------------------------------------------------------


async def test_eager_jobs_run_as_they_are_read_until_one_fails(send):
    app = oms.App("memory://never-opened", eager=True)
    invert = app.task(name="invert")(lambda number: 1 / number)

    handles = []
    progress = EnqueueProgress()
    with pytest.raises(ZeroDivisionError):
        await send(map(invert.step, [1, 2, 0, 4]), on_stored=handles.append, progress=progress)

    assert [await each.aresult() for each in handles] == [1.0, 0.5]
    assert (progress.stored, [(await each.ajob()).state for each in progress.uncertain]) == (2, ["failed"])


@on_one_store
async def test_the_test_kit_records_and_runs_them(app, echo, calls):
    async with TestApp(app) as test:
        await aenqueue_many(map(echo.step, range(3)))
        await test.settle()
        assert [job.args for job in test.enqueued(echo)] == [(0,), (1,), (2,)]
    assert calls == [0, 1, 2]


@on_one_store
@pytest.mark.usefixtures("django_project")
@pytest.mark.parametrize("send_sync", [enqueue_many, async_to_sync(aenqueue_many)], ids=["blocking", "awaited"])
def test_jobs_with_on_commit_wait_for_it(app, echo, calls, writes, send_sync):
    later = echo.using(on_commit=True)
    with SyncTestApp(app) as test:
        with transaction.atomic():
            send_sync(map(later.step, range(100, 112)))
            transaction.set_rollback(True)

        handles = []
        with transaction.atomic():
            send_sync([*map(later.step, range(12)), echo.step("at once")], on_stored=handles.append)
            assert handles[3].cancel()
            test.settle()
            assert calls == ["at once"]

        test.settle()
    assert calls == ["at once", 0, 1, 2, *range(4, 12)]
