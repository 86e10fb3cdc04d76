"""Several processes, and anew on a change: nothing is lost meanwhile."""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import pytest

from openmessaging import blocking
from openmessaging.app.run.supervision.supervisor import Supervisor
from openmessaging.system.processes import SIGKILL
from openmessaging.system.signals import SAME
from tests.platforms import (
    OWN_TERMINAL,
    TERMINATE,
    WINDOWS,
    alive,
    ended_by,
    press_ctrl_c,
    send_signal,
)
from tests.waiting import PATIENCE, until

PROGRAM = """
import asyncio, os
import openmessaging as oms

app = oms.App("oms:embedded://./store")
VERSION = 1

@app.listener("jobs", concurrency=2)
async def work(job: int) -> None:
    await asyncio.sleep(0.02 if VERSION == 3 else 0.3)  # however long a start takes, much is left for the last
    with open("done", "a") as file:
        file.write(f"{job} {VERSION}\\n")

async def send():
    async with oms.App(app.url) as sender:
        for number in range(60):
            await sender.send("jobs", number)
"""


@pytest.mark.slow
def test_reloading_loses_and_repeats_nothing(tmp_path: Path) -> None:
    program, done = tmp_path / "program.py", tmp_path / "done"
    program.write_text(PROGRAM)
    done.touch()
    subprocess.run(
        [sys.executable, "-c", "import asyncio, program; asyncio.run(program.send())"], cwd=tmp_path, check=True
    )
    command = [sys.executable, "-m", "openmessaging.cli", "run", "program:app", "--reload", "--quiet"]
    process = subprocess.Popen(command, cwd=tmp_path)
    try:
        for version in (2, 3):
            before = len(done.read_text())
            until(lambda before=before: len(done.read_text()) > before)
            # In a size of its own: Python takes a file of the same size and second for the one it has compiled.
            program.write_text(PROGRAM.replace("VERSION = 1", f"VERSION = {version}{' ' * version}"))
        until(lambda: len(done.read_text().splitlines()) >= 60)
    finally:
        send_signal(process.pid, TERMINATE)
    assert process.wait(PATIENCE) == 0
    lines = [line.split() for line in done.read_text().splitlines()]
    assert sorted(int(number) for number, _ in lines) == list(range(60))
    assert {version for _, version in lines} >= {"1", "3"}


def test_only_python_files_that_are_the_users_count(tmp_path: Path) -> None:
    for name in ("a.py", "b.txt", ".hidden/c.py", "__pycache__/d.py", "sub/e.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    found = Supervisor([], 0, tmp_path, print)._files()
    assert sorted(Path(path).name for path in found) == ["a.py", "e.py"]


@pytest.fixture
def handlers() -> Iterator[None]:
    """Leaves the handlers of signals as they were: a supervisor has its process for itself."""
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


SLEEPER = "import os, time; open('pids', 'a').write(f'{os.getpid()}\\n'); time.sleep(600)"


def supervised(
    folder: Path, workers: int, watched: Path | None, then: Callable[[Callable[[], list[int]]], None]
) -> int:
    """Run a supervisor of sleepers in this process, do something meanwhile, and end it by a signal; its exit code."""
    pids = folder / "pids"
    pids.touch()
    failures: list[BaseException] = []

    def meanwhile() -> None:
        try:
            then(lambda: [int(line) for line in pids.read_text().splitlines()])
        except BaseException as failure:
            failures.append(failure)
        finally:
            send_signal(os.getpid(), TERMINATE)

    thread = threading.Thread(target=meanwhile)
    command = [sys.executable, "-c", f"import os; os.chdir({str(folder)!r}); {SLEEPER}"]
    supervisor = Supervisor(command, workers, watched, print)
    thread.start()
    code = supervisor.run()
    thread.join()
    if failures:
        raise failures[0]
    assert not supervisor._running()
    return code


def test_workers_in_this_process(tmp_path: Path, handlers: None, capsys: pytest.CaptureFixture[str]) -> None:
    def kill_one(pids: Callable[[], list[int]]) -> None:
        until(lambda: len(pids()) == 2)
        os.kill(pids()[0], SIGKILL)
        until(lambda: len(pids()) == 3)

    assert supervised(tmp_path, 2, None, kill_one) == 0
    how = "ended with exit code 9" if WINDOWS else "was ended by SIGKILL"
    assert capsys.readouterr().out == f"a worker {how}, starting another in 0.5 s\n"


def test_a_change_in_this_process(tmp_path: Path, handlers: None, capsys: pytest.CaptureFixture[str]) -> None:
    watched = tmp_path / "watched"
    watched.mkdir()

    def change(pids: Callable[[], list[int]]) -> None:
        until(lambda: len(pids()) == 1)
        (watched / "new.py").write_text("x = 1")
        until(lambda: len(pids()) == 2)

    assert supervised(tmp_path, 1, watched, change) == 0
    assert capsys.readouterr().out == "a file has changed, restarting\n"


def test_the_code_of_a_process_that_ended(handlers: None) -> None:
    assert Supervisor([sys.executable, "-c", "raise SystemExit(7)"], 1, None, print).run() == 7
    killed = "import os; os.kill(os.getpid(), 9)"
    assert Supervisor([sys.executable, "-c", killed], 1, None, print).run() == ended_by(SIGKILL)


def test_workers_that_cannot_start_end_the_whole_with_the_reason(
    handlers: None, capsys: pytest.CaptureFixture[str]
) -> None:
    assert Supervisor([sys.executable, "-c", "raise SystemExit(7)"], 2, None, print, pause=0.01).run() == 7
    said = capsys.readouterr().out.splitlines()
    assert "a worker ended with exit code 7, starting another in 0.01 s" in said
    assert "starting another in 0.02 s" in "".join(said)
    assert said[-1].startswith("a worker ended with exit code 7 5 times during startup; stopping all workers")


HANGING = """
import os, time
import openmessaging as oms

app = oms.App("oms:embedded://./store", grace=300)

@app.listener("jobs")
def hang(job: int) -> None:
    time.sleep(600)

@app.middleware
def tell(handler):
    async def around(message, context):
        open("begun", "w").write("x")
        return await handler(message, context)
    return around

open("pids", "a").write(f"{os.getpid()}\\n")
"""


@contextmanager
def two_workers(folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], list[int]]]:
    """`oms run --workers 2`, and the processes of its workers."""
    (folder / "hanging.py").write_text(HANGING)
    command = [sys.executable, "-m", "openmessaging.cli", "run", "hanging:app", "--workers", "2"]
    with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, **OWN_TERMINAL) as parent:
        try:
            at_work = (line for line in parent.stderr if b" runs on " in line)
            assert len(list(islice(at_work, 2))) == 2
            yield parent, [int(line) for line in (folder / "pids").read_text().split() if int(line) != parent.pid]
        finally:
            parent.kill()


def test_workers_end_with_their_supervisor_when_that_is_killed(tmp_path: Path) -> None:
    with two_workers(tmp_path) as (parent, workers):
        parent.kill()
        until(lambda: not any(map(alive, workers)))


def test_a_second_ctrl_c_in_a_terminal_ends_all_at_once(tmp_path: Path) -> None:
    with two_workers(tmp_path) as (parent, workers):
        with blocking.connect(tmp_path / "store") as mq:
            mq.send("jobs", b"1")
        until((tmp_path / "begun").exists)
        press_ctrl_c(parent.pid)
        until(lambda: sum(map(alive, workers)) == 1)  # the other one has its grace
        time.sleep(2 * SAME)  # sooner, it would count as the same signal
        press_ctrl_c(parent.pid)
        assert parent.wait(PATIENCE) == ended_by(signal.SIGINT)
        until(lambda: not any(map(alive, workers)))
