"""Jobs in real children of the test's process."""

import asyncio
import ctypes
import logging
import logging.handlers
import multiprocessing
import os
import queue
import re
import signal
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar

import psutil
import pytest

import openmessaging as oms
from tests.app.run.pool.conftest import ONCE, are_gone
from tests.waiting import PATIENCE, until, until_async

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="local functions need children that are forks")


def pid() -> int:
    return os.getpid()


async def ended(task, *arguments):
    return await (await task.aenqueue(*arguments)).ajob(PATIENCE)


async def result(task, *arguments):
    job = await ended(task, *arguments)
    assert (job.state, job.error, len(job.attempts)) == ("done", None, 1)
    return job.result


@pytest.fixture(params=["plain", "middleware"])
def either(request, app):
    """Both ways of a call in a child."""
    if request.param == "middleware":
        app.middleware(lambda inner: inner)
    return app


async def test_only_plain_functions_run_in_the_main_thread_of_a_child(either):
    @either.task
    def plain(text: str):
        job = oms.jobs.current_job()
        return [os.getpid(), threading.current_thread() is threading.main_thread(), job.id, job.attempt, text]

    async def coroutine():
        return os.getpid()

    threaded, awaited = either.task(pid, run_in="thread"), either.task(coroutine)
    hidden = either.task(lambda: coroutine(), name="hidden")
    async with either:
        child, *rest = await result(plain.using(job_id="mine"), "x" * 500_000)
        assert rest == [True, "mine", 1, "x" * 500_000]
        assert await result(threaded) == await result(awaited) == os.getpid() != child == await result(hidden)
    assert are_gone(child)


async def test_rules_apply_in_a_child(either):
    @either.task(on_error={KeyError: None, LookupError: oms.Reject}, retry=oms.Backoff())
    def first(of):
        return of[0]

    async with either:
        assert await result(first, {}) is None
        assert (await ended(first, [])).error == "IndexError: list index out of range"


async def test_failures_arrive_with_their_class_and_traceback(either, caplog):
    @either.task(retry=oms.Backoff(0.001, max_delivery=2))
    def fail(how: str):
        if how == "reject":
            raise oms.Reject("never") from KeyError("k")
        raise {"retry": oms.Retry(0.001, "later"), "exit": SystemExit(3), "error": ValueError("a: \udc80")}[how]

    async with either:
        jobs = [await ended(fail, how) for how in ("reject", "retry", "exit", "error")]
        found = [(job.error, len(job.attempts)) for job in jobs]
        assert found == [("never", 1), ("later", 2), ("SystemExit: 3", 2), ("ValueError: a: \\udc80", 2)]
    assert jobs[3].attempts[0].exception == "builtins.ValueError"
    assert jobs[3].attempts[0].traceback.splitlines()[1].endswith("in fail")
    assert "in fail\n" in caplog.text


@pytest.mark.parametrize(
    ("crash", "text"),
    [
        (lambda: os.kill(os.getpid(), 9), "was ended by SIGKILL, perhaps for lack of memory"),
        (lambda: ctypes.string_at(0), "was ended by SIGSEGV"),
        (lambda: os._exit(0), "ended with exit code 0"),
    ],
)
async def test_a_crash_counts_against_its_job_alone(app, notes, caplog, crash, text):
    @app.task
    def thumbnail():
        psutil.Process().rlimit(psutil.RLIMIT_CORE, (0, 0))
        notes.add(subprocess.Popen(["sleep", "300"]).pid)
        crash()

    @app.task
    def invoice():
        notes.add("begun")
        until(lambda: "go" in notes())

    async with app:
        healthy = asyncio.create_task(result(invoice))
        await notes.at_least(1)
        assert (await ended(thumbnail)).error == f"ChildProcessError: the job's process {text}"
        await until_async(lambda: are_gone(notes()[1]))
        notes.add("go")
        await healthy
    assert ("in thumbnail" in caplog.text) == ("SEGV" in text)


async def test_a_time_limit_ends_a_job_that_spins_in_c_and_says_where(app, caplog):
    @app.task(max_processing=1)
    def spin():
        os.nice(10)
        sum(range(1 << 62))

    other = app.task(pid)
    async with app:
        assert "took longer than 1 s" in (await ended(spin)).error
        assert await result(other)
        assert app.health().ready
    assert re.search(r"last\):\n  File .* in spin\n    sum\(range", caplog.text)


@pytest.mark.parametrize("how", ["cancel", "stop"])
async def test_a_job_is_ended_with_what_it_started_after_its_cleanup(either, notes, how):
    @either.task
    def convert():
        try:
            started = [subprocess.Popen(["sleep", "300"], start_new_session=new) for new in (False, True)]
            notes.add(os.getpid(), *(each.pid for each in started))
            started[0].wait()
        finally:
            notes.add(oms.jobs.current_job().cancelled)

    either.grace = 0
    async with oms.connect(either.url):
        async with either:
            handle = await convert.aenqueue()
            pids = await notes.at_least(3)
            await until_async(lambda: psutil.Process(int(pids[0])).status() == "sleeping")
            if how == "cancel":
                await handle.acancel()
                await until_async(lambda: are_gone(*pids))
        await until_async(lambda: are_gone(*pids))
        async with either.sending():
            assert (await handle.ajob()).state == ("cancelled" if how == "cancel" else "waiting")
    assert notes()[3:] == ["True"]


async def test_a_child_that_dies_before_it_reads_a_job_costs_no_attempt(app):
    task = app.task(pid)
    async with app:
        first = await result(task)
        os.kill(first, signal.SIGSTOP)
        waiting = asyncio.create_task(result(task))
        await until_async(lambda: not app.running._pool._idle)
        os.kill(first, signal.SIGKILL)
        second = await waiting
        os.kill(second, signal.SIGKILL)
        assert await result(task) not in (first, second)


async def test_a_job_outlives_the_fork_server(app, notes):
    @app.task
    def kill_server():
        os.kill(server := os.getppid(), signal.SIGKILL)
        until(lambda: are_gone(server))
        return server

    app.max_jobs = 1
    async with app:
        assert await result(kill_server) != await result(kill_server)


async def test_jobs_wait_while_no_child_can_start(app, tmp_path):
    worker, broken = os.getpid(), tmp_path / "broken"

    @asynccontextmanager
    async def lifespan(_):
        if os.getpid() != worker and broken.exists():
            raise ConnectionError("no database")
        yield

    app.lifespan, app.max_jobs, app.concurrency, task = lifespan, 1, 1, app.task(pid)
    broken.touch()
    with pytest.raises(oms.OMSRuntimeException, match=r"cannot start: ConnectionError: no database.*run_in"):
        await app.start()
    broken.unlink()
    async with app:
        broken.touch()
        both = asyncio.gather(result(task), result(task))
        await until_async(app.health, lambda health: "no database" in str(health.reasons))
        broken.unlink()
        await both
        assert app.health().ready


async def test_children_are_renewed_by_jobs_and_by_memory(app):
    kept = []

    @app.task
    def leak(size: int):
        kept.append(b"x" * size)
        return len(kept)

    async with app:
        base = await result(app.task(lambda: psutil.Process().memory_info().rss, name="memory"))
    app.concurrency, app.max_jobs, app.max_memory = 1, 3, base + (30 << 20)
    async with app:
        assert [await result(leak, size) for size in (0, 0, 0, 0, 60 << 20, 0)] == [1, 2, 3, 1, 2, 1]


async def test_lifespan_middleware_and_rules_run_in_the_child(app, notes):
    user = ContextVar("user")

    @asynccontextmanager
    async def lifespan(app):
        app.state["pid"] = os.getpid()
        await app.producer.send("starts", b"")
        yield
        notes.add(os.getpid())

    @app.middleware
    def middleware(inner):
        async def around(message, context):
            user.set(message.queue)
            return [await inner(message, context)]

        return around

    @app.task(on_error={KeyError: lambda failure, message: failure.args[0]})
    def look(key: str):
        return [app.state[key], user.get()]

    app.lifespan = lifespan
    async with app:
        [[child, seen]] = await result(look, "pid")
        assert (seen, await result(look, "other")) == ("tasks", "other")
    assert notes() == [str(child), str(os.getpid())]


@pytest.mark.parametrize("url", [None, "./store"])
async def test_a_job_enqueues_to_the_store_of_its_worker(app, tmp_path, monkeypatch, capfd, url):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "elsewhere").mkdir()
    app.url, inner = url or app.url, app.task(pid)

    @app.task
    def outer():
        os.chdir("elsewhere")
        with pytest.raises(oms.OMSRuntimeException, match="cannot start the app"):
            app.run_sync()
        return inner.enqueue().result(PATIENCE) != os.getpid()

    async with app:
        assert await result(outer)
    assert not capfd.readouterr().err


async def test_a_job_reports_progress_prints_logs_and_has_processes(app, notes, capfd, monkeypatch):
    records, logger = queue.SimpleQueue(), logging.getLogger("in_child")
    monkeypatch.setattr(logger, "handlers", [logging.handlers.QueueHandler(records)])

    @app.task
    def work():
        print("printed", end="")
        logger.warning("logged %d", 1)
        with multiprocessing.get_context("fork").Pool(1) as pool:
            found = pool.map(abs, [-1])
        for number in range(1000):
            oms.jobs.current_job().progress(number)
        until(notes)
        return asyncio.run(asyncio.sleep(0, found))

    async with app:
        handle = await work.aenqueue()
        await until_async(handle.ajob, lambda job: job.progress == 999)
        notes.add("go")
        assert await handle.aresult() == [1]
    assert (capfd.readouterr().out, records.get_nowait().getMessage()) == ("printed", "logged 1")


async def test_a_job_continues_the_trace_of_its_sender(app):
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    from openmessaging import tracing

    task = app.task(lambda: str(trace.get_current_span().get_span_context().trace_id), name="traced")
    tracing.instrument(provider := TracerProvider(shutdown_on_exit=False))
    try:
        async with app:
            with provider.get_tracer("test").start_as_current_span("view") as span:
                assert await result(task) == str(span.get_span_context().trace_id)
    finally:
        tracing.uninstrument()


async def test_tasks_for_children_may_come_after_the_start(app):
    app.task(pid, run_in="thread")
    async with app:
        for name in ("first", "second"):
            assert await result(app.task(lambda: os.getpid(), name=name)) != os.getpid()


@pytest.mark.parametrize("keep_results", [None, 60])
async def test_a_listener_in_a_child_has_its_message_context_and_results(app, keep_results):
    worker, got = os.getpid(), []

    @app.listener("in", sends_to="out", run_in="process", retry=ONCE, keep_results=keep_results)
    def work(how: str, message: oms.Message, context: oms.ListenerContext, where: int = oms.Depends(pid)):
        assert where == os.getpid() != worker
        assert (message.delivery_count, message.properties["a"], context.timed_out) == (1, 1, False)
        if how == "reject":
            context.reject(message.receipt, "no")
        if how == "cancel":
            context.cancel()
        return {"value": {"n": 1}, "text": "t", "same": message, "new": [app.message("out", b"m")], "bad": app}.get(how)

    @app.listener(["out", "in.default.dead-letter"])
    async def collect(message: oms.Message):
        got.append((message.queue[:2], message.text, message.key))

    async with app:
        for how in ("none", "cancel", "value", "text", "same", "new", "reject", "bad"):
            await app.send("in", how, key="k", properties={"a": 1})
        await until_async(lambda: len(got) >= 6)
    sent = [("ou", "m", None), ("ou", "same", "k"), ("ou", "t", "k"), ("ou", '{"n":1}', "k")]
    assert sorted(got) == [("in", "bad", "k"), ("in", "reject", "k"), *sent]


@pytest.mark.parametrize("run_in", ["thread", "process"])
@pytest.mark.parametrize("cause", ["shutdown", "time limit"])
async def test_a_listeners_job_is_told_that_it_is_stopping(app, notes, run_in, cause):
    @app.listener("in", run_in=run_in, retry=ONCE, keep_results=60, max_processing=None if cause == "shutdown" else 4)
    def work():
        job = oms.jobs.current_job()
        notes.add(f"{job.id} {job.stopping}")
        until(lambda: job.stopping)
        notes.add(job.cancelled)

    async with app:
        sent = await app.send("in", "x")
        await notes.at_least(1 if cause == "shutdown" else 2)
    assert notes() == [f"{sent.message_id} False", "False"]


async def test_a_cron_function_runs_in_a_child(app, notes):
    app.cron(every=1, name="tick", run_in="process", skip_if_running=True)(lambda: notes.add(os.getpid()))
    async with app:
        assert str(os.getpid()) not in await notes.at_least(1)


async def waits(): ...


@pytest.mark.parametrize(
    ("function", "settings"), [(waits, {}), (pid, {"batch": 2}), (pid, {"state": "s"}), (pid, {"run_in": "fork"})]
)
def test_what_cannot_run_in_a_child_is_refused(app, function, settings):
    with pytest.raises(oms.OMSRuntimeException, match="run_in="):
        app.listener("in", **{"run_in": "process", **settings})(function)
