"""With `chaos=`, a job that cannot be repeated fails its test, and a correct one does not."""

import asyncio
import ctypes
import sqlite3
import sys
import threading
from contextlib import closing
from unittest import mock

import pytest

import openmessaging as oms
from openmessaging.tasks.worker.attempt import JobAttempt
from openmessaging.testing import SyncTestApp, TestApp

SEEDS = range(4)


def in_sync_kit(app, seed, send, later=0):
    with SyncTestApp(app, chaos=seed) as test:
        asyncio.run(send())
        test.advance(later)


def in_async_kit(app, seed, send, later=0):
    async def run():
        async with TestApp(app, chaos=seed) as test:
            await send()
            await test.advance(later)

    asyncio.run(run())


both_kits = pytest.mark.parametrize("run", [in_sync_kit, in_async_kit])


@both_kits
@pytest.mark.parametrize("is_task", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_calls_are_reordered_interrupted_and_doubled_alike_for_a_seed(app, run, is_task, is_async, caplog):
    effects = []

    def plain(n: int):
        effects.append(("begun", n))
        effects.append(("done", n))

    async def coroutine(n: int):
        effects.append(("begun", n))
        await asyncio.sleep(0)
        effects.append(("done", n))

    work = (app.task if is_task else app.listener("work", concurrency=4))(coroutine if is_async else plain)

    async def send():
        for n in range(12):
            await (work.aenqueue(n) if is_task else app.send("work", n))

    def history(seed):
        effects.clear()
        caplog.clear()
        run(app, seed, send)
        return list(effects), caplog.messages

    trace = sys.gettrace()
    assert history(1) == history(1) != history(2)
    done = [n for what, n in effects if what == "done"]
    assert sorted(done) == sorted([*range(12)] * 2)
    assert list(dict.fromkeys(done)) != [*range(12)]
    assert len(effects) > 2 * len(done)
    assert f"was interrupted before {__file__}:" in caplog.text
    assert (app.middlewares, sys.gettrace()) == ([], trace)


@both_kits
@pytest.mark.parametrize("seed", SEEDS)
def test_a_correct_job_passes_and_loses_no_attempt(app, run, seed):
    lock = threading.Lock()

    @app.task(retry=oms.Backoff(max_delivery=1))
    def pay(order):
        assert lock.acquire(blocking=False)
        try:
            with db:
                if db.execute("insert or ignore into paid values (?)", [order]).rowcount:
                    db.execute("update till set total = total + ?", [order])
                    db.execute("update till set orders = orders + 1")
        except Exception:
            db.execute("delete from till")
        finally:
            lock.release()

    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
        db.executescript("create table paid (id primary key); create table till as select 0 total, 0 orders")
        run(app, seed, oms.jobs.group(map(pay.step, range(6))).aenqueue)
        assert db.execute("select * from till").fetchall() == [(15, 6)]


@pytest.mark.parametrize("seed", SEEDS)
async def test_order_state_results_and_transactions_hold(app, seed):
    @app.listener("in", "keys", order="key", state="sums", sends_to="keys")
    def add(n: int, state: oms.jobs.KeyState[list[int]]):
        state.put([*state.get([]), n])
        return state.get()

    @app.listener("in", "line", sends_to="line")
    async def in_line(message: oms.Message):
        return message.properties.pop("n")

    @app.listener("in", "batch", batch=3, sends_to="batch", keep_results=60)
    async def many(numbers: list[int]):
        return [await app.request("echo", n) for n in numbers]

    @app.listener("in", "own")
    async def own(message: oms.ReceivedMessage):
        async with app.producer.transaction() as transaction:
            await transaction.ack(message)
            await transaction.send(app.message("own", message.data))
        await asyncio.sleep(0)

    @app.listener("in", "early")
    async def early(n: int, context: oms.ListenerContext):
        context.ack()
        await app.send("early", n)

    app.service("echo")(lambda n: n)
    async with TestApp(app, chaos=seed) as test:
        await app.send([app.message("in", n, key=str(n % 2), properties={"n": n}) for n in range(6)])
        await test.settle()
        assert sorted(test.sent("keys")) == [[0], [0, 2], [0, 2, 4], [1], [1, 3], [1, 3, 5]]
        assert [test.sent(queue) for queue in ("line", "batch", "own", "early")] == [[*range(6)]] * 4


def test_a_failure_tells_what_was_done(app):
    charges = []
    charge = app.task(name="charge")(lambda order, cents: charges.append(cents))

    def users_test():
        with SyncTestApp(app, chaos=7):
            charge.enqueue("A-1", cents=5).result()
            assert charges == [5]

    with pytest.raises(AssertionError, match=r"chaos=7 did this:\n  charge\('A-1', cents=5\) ran to its end"):
        users_test()
    with pytest.raises(TypeError, match="chaos=1"):
        TestApp(app, chaos=False)


@both_kits
def test_a_job_that_raises_when_it_is_repeated_fails_the_test_unless_a_rule_expects_that(app, run):
    files = {"a", "b"}
    remove = app.task(name="remove")(lambda name: files.remove(name))
    with pytest.raises(AssertionError, match=r"remove\('a'\) cannot be repeated: .* KeyError"):
        run(app, 0, remove.step("a").aenqueue)
    app.rules[KeyError] = None
    run(app, 0, remove.step("b").aenqueue)


def test_the_report_cannot_clear_the_terminal(app):
    class Clearing(Exception):
        def __repr__(self):
            return "\x1b[2J"

    files = ["a"]

    @app.task
    def remove():
        if not files:
            raise Clearing
        files.pop()

    with pytest.raises(AssertionError, match=r"then raised \\x1b\[2J"):
        in_sync_kit(app, 0, remove.aenqueue)


@both_kits
def test_retries_replay_too(app, run):
    order = []

    def work(n: int):
        order.append(n)
        raise oms.Retry

    task = app.task(app.listener("work", concurrency=4)(work))

    async def send():
        for n in range(3):
            await task.aenqueue(n)
            await app.send("work", 10 + n)

    for _ in range(2):
        run(app, 3, send, later=4)
    assert order[:18] == order[18:]


def test_a_seed_gives_the_same_run_when_jobs_overtake_one_another_on_their_way(app, monkeypatch, caplog):
    order, begin = [], JobAttempt._start
    work = app.task(name="work")(lambda n: order.append(n))

    def history(delays):
        async def delayed(self, *arguments):
            for _ in range(delays[self.message.offset]):
                await asyncio.sleep(0)
            await begin(self, *arguments)

        async def send():
            for n in range(3):
                await work.using(delay=1).aenqueue(n)

        monkeypatch.setattr(JobAttempt, "_start", delayed)
        order.clear()
        caplog.clear()
        in_async_kit(app, 3, send, later=2)
        return list(order), caplog.messages

    assert history([0, 4, 8]) == history([8, 4, 0])
    assert sorted(order) == [0, 0, 1, 1, 2, 2]


async def test_a_pause_of_the_process_ends_no_turn(app):
    effects = []

    @app.listener("work", concurrency=2)
    def work(n: int):
        if not effects:
            effects.append("paused")
            ctypes.PyDLL(None).usleep(1_200_000)  # holds the GIL, as a garbage collection does
            effects.append("overlapped" if overlapped.wait(0.1) else "alone")
        overlapped.set()

    overlapped = threading.Event()
    with mock.patch("openmessaging.testing.chaos.INTERRUPTED_SHARE", 0):
        async with TestApp(app, chaos=1) as test:
            await asyncio.gather(app.send("work", 1), app.send("work", 2))
            await test.settle()
    assert effects == ["paused", "alone"]


async def test_calls_that_sleep_or_wait_for_one_another_go_on(app):
    @app.task(max_processing=90)
    async def nap(seconds):
        await asyncio.sleep(seconds)

    @app.task
    async def parent():
        return await (await nap.aenqueue(0)).aresult()

    async with TestApp(app, chaos=1) as test:
        handles = [await nap.aenqueue(60), await nap.aenqueue(1000), await parent.aenqueue()]
        await test.advance(125)
        jobs = [await each.ajob() for each in handles]
        assert [(job.state, job.attempt) for job in jobs] == [("done", 1), ("running", 2), ("done", 1)]
        await handles[1].acancel()
        await test.settle()
