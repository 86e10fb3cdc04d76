"""Signals end an app that runs; what is at work finishes, nothing is lost."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging.system.signals import SAME, Signals, StopSignals
from tests.platforms import (
    TERMINATE,
    ended_by,
    send_signal,
    windows_lacks,
)
from tests.waiting import PATIENCE

PROGRAM = """
import asyncio, contextlib, os, sys
import openmessaging as oms

app = oms.App(f"oms:embedded://{sys.argv[1]}", grace=20.0)

@app.listener("jobs", concurrency=4)
async def work(job: int) -> None:
    print(job, flush=True)
    await asyncio.sleep(0.2)
    with open(sys.argv[2], "a") as file:
        file.write(f"{job}\\n")

@contextlib.asynccontextmanager
async def lifespan(app):
    for number in range(int(sys.argv[3])):
        await app.send("jobs", number)
    print("started", flush=True)
    yield

app.lifespan = lifespan
asyncio.run(app.run())
"""


@contextmanager
def running(command: list[str], folder: Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("number", [TERMINATE, signal.SIGINT])
def test_a_signal_drains(tmp_path: Path, number: int) -> None:
    done = tmp_path / "done"
    command = [sys.executable, "-c", PROGRAM, str(tmp_path / "store"), str(done)]
    begun = []
    for jobs, signal_after in (("12", 1), ("0", 12)):
        with running([*command, jobs], tmp_path) as process:
            assert process.stdout.readline() == "started\n"
            while len(begun) < signal_after:
                begun.append(int(process.stdout.readline()))
            send_signal(process.pid, number)
            begun += map(int, process.stdout)
            assert process.wait() == 0
        assert sorted(map(int, done.read_text().split())) == sorted(begun)
    assert sorted(map(int, done.read_text().split())) == list(range(12))


@pytest.mark.parametrize("number", [TERMINATE, signal.SIGINT])
async def test_run_ends_with_what_is_at_work(number: int, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    app, done = oms.App(f"oms:embedded://{tmp_path}/store", title="shop"), []

    @app.listener("jobs")
    async def work(job: int) -> None:
        send_signal(os.getpid(), number)
        await asyncio.sleep(0)
        done.append(job)

    async with app:  # made before, so that the signal comes while it runs
        pass
    async with oms.connect(app.url) as access_point, access_point.create_producer() as producer:
        await producer.send(producer.create_message("jobs", b"1"))
    before = signal.getsignal(number)
    with caplog.at_level(logging.INFO, "openmessaging.app"):
        await asyncio.wait_for(app.run(), PATIENCE)
    assert done == [1]
    assert signal.getsignal(number) is before
    assert [record.getMessage().partition(" on ")[0] for record in caplog.records] == [
        "listener work: queue jobs; group default",
        "shop runs",
        "shop stops; running listeners have 30 s",
        "shop has stopped",
    ]


HANGING = """
import asyncio, contextlib, os, signal, time
import openmessaging as oms
from openmessaging.system.signals import SIGNALS

@contextlib.asynccontextmanager
async def lifespan(app):
    await app.producer.send([app.producer.create_message("jobs", b"1") for _ in range(20)])
    for number in SIGNALS:
        handle = signal.getsignal(number)
        signal.signal(number, lambda *came, handle=handle: (handle(*came), os.write(1, b"handled\\n")))
    yield

app = oms.App("oms:memory:hanging", grace={grace}, lifespan=lifespan)

@app.listener("jobs", concurrency=20)
{function}

def begin():
    os.write(1, b"begun\\n")

def hang_on():
    # Not one long sleep: for a signal that comes just before a sleep begins, Python calls the handler after it.
    while True:
        time.sleep(0.05)
"""
FUNCTIONS = {
    "in threads": "def hang(job: int):\n    begin()\n    time.sleep(3600)",
    "in the loop's pool": "async def hang(job: int):\n    begin()\n    await asyncio.to_thread(time.sleep, 3600)",
    "and is not cancelled": """async def hang(job: int):
    begin()
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(60)""",
    "and blocks the loop": "async def hang(job: int):\n    begin()\n    hang_on()",
}


@contextmanager
def hanging(folder: Path, grace: float, how: str) -> Iterator[subprocess.Popen[str]]:
    """`oms run` with a listener at work that does not return."""
    (folder / "hanging.py").write_text(HANGING.format(grace=grace, function=FUNCTIONS[how]))
    with running([sys.executable, "-m", "openmessaging.cli", "run", "hanging:app"], folder) as process:
        assert process.stdout.readline() == "begun\n"
        yield process


@pytest.mark.parametrize(
    ("hangs", "code"),
    [
        ("in threads", 0),
        pytest.param("in the loop's pool", 0, marks=pytest.mark.slow),
        pytest.param("and is not cancelled", 0, marks=pytest.mark.slow),
        ("and blocks the loop", 128 + TERMINATE),
    ],
)
def test_nothing_that_hangs_outlives_its_grace(tmp_path: Path, hangs: str, code: int) -> None:
    with hanging(tmp_path, 0.5, hangs) as process:
        send_signal(process.pid, TERMINATE)
        assert process.wait(PATIENCE) == code


@pytest.mark.parametrize("number", [TERMINATE, signal.SIGINT])
@pytest.mark.parametrize("hangs", ["in threads", "and blocks the loop"])
def test_a_second_signal_ends_at_once(tmp_path: Path, number: int, hangs: str) -> None:
    with hanging(tmp_path, 3600, hangs) as process:
        send_signal(process.pid, number)
        assert "handled\n" in process.stdout
        time.sleep(2 * SAME)  # sooner, it would count as the same signal
        assert process.poll() is None
        send_signal(process.pid, number)
        assert process.wait(PATIENCE) == ended_by(number)


@pytest.mark.parametrize("number", [TERMINATE, signal.SIGINT])
def test_a_signal_that_a_wrapper_passes_on_is_not_the_second(number: int) -> None:
    now, firsts = 0.0, []

    def last() -> None:
        raise InterruptedError  # instead of the end of this process

    with Signals(firsts.append, last, lambda: now):
        signal.raise_signal(number)
        now = SAME
        signal.raise_signal(number)
        assert firsts == [number]
        now = 2 * SAME
        with pytest.raises(InterruptedError):
            signal.raise_signal(number)


async def test_a_loop_that_knows_no_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """As that of Windows."""

    def refuse(*_: object) -> None:
        raise NotImplementedError

    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "add_signal_handler", refuse)
    monkeypatch.setattr(loop, "remove_signal_handler", refuse)
    before = signal.getsignal(signal.SIGTERM)
    with StopSignals() as signals:
        send_signal(os.getpid(), TERMINATE)
        await asyncio.wait_for(signals.came.wait(), PATIENCE)
    assert signal.getsignal(signal.SIGTERM) is before


FORKING = """
import asyncio, multiprocessing, os, signal, sys, time
import openmessaging as oms

app = oms.App("memory://forking")
forks = multiprocessing.get_context("fork")

def fork_and_exit():
    if (child := os.fork()) == 0:
        sys.exit(3)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)

@app.listener("plain")
def plain(_: int):
    for _ in range(5):
        child = forks.Process(target=time.sleep, args=(600,))
        child.start()
        child.terminate()  # at once, before the child has run a line
        child.join()
        assert child.exitcode == -signal.SIGTERM
    with forks.Pool(2) as pool:
        print(pool.apply(signal.set_wakeup_fd, (-1,)), flush=True)
    fork_and_exit()
    app.send_sync("async", 1)

@app.listener("async")
async def in_loop(_: int):
    fork_and_exit()
    os.kill(os.getpid(), signal.SIGTERM)

app.send_sync("plain", 1)
asyncio.run(app.run())
"""


@windows_lacks("fork")
def test_forked_children_end_like_plain_programs() -> None:
    command = [sys.executable, "-c", FORKING]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (done.returncode, done.stdout.split()) == (0, ["-1", "3", "3"]), done.stderr
