"""`breakpoint()` in a task under `oms run`."""

import os
import select
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from tests.platforms import windows_lacks
from tests.waiting import PATIENCE, until

pytestmark = [pytest.mark.slow, windows_lacks("pseudo-terminals")]
RUN = [sys.executable, "-m", "openmessaging.cli", "run", "shop:app"]
SHOP = """
import openmessaging as oms
from openmessaging.app.run.pool import pool
from openmessaging.tasks.worker import worker
worker.LEASE_SECONDS = 9  # A stall of the event loop is noticed after half of this.
pool.FORKS &= {forks}
app = oms.App("./store", concurrency=2, grace=3600)

@app.task(max_processing=2, retry=oms.Backoff(max_delivery={attempts}), run_in={run_in!r})
{kind} double(x):
    breakpoint()
    return 2 * x

@app.task(run_in={run_in!r})
def show(result):
    print(f"the result is {{result}}", flush=True)

if __name__ == "__main__":
    for _ in range({jobs}):
        double.step(4).then(show).enqueue()
"""


@pytest.fixture
def enqueue(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)

    def enqueue(kind="def", run_in="process", forks=True, jobs=1, attempts=1):
        (tmp_path / "shop.py").write_text(
            SHOP.format(kind=kind, run_in=run_in, forks=forks, jobs=jobs, attempts=attempts)
        )
        subprocess.run([sys.executable, "shop.py"], check=True, timeout=PATIENCE)

    return enqueue


class Terminal:
    def __init__(self, descriptor):
        self._descriptor = descriptor
        self._screen = ""

    def read(self):
        while select.select([self._descriptor], [], [], 0)[0]:
            self._screen += os.read(self._descriptor, 65_536).decode()
        return self._screen

    def expect(self, text, times=1):
        until(self.read, lambda screen: screen.count(text) >= times)

    def press_ctrl_c(self):
        os.write(self._descriptor, b"\x03")

    def type(self, line):
        os.write(self._descriptor, f"{line}\n".encode())


@contextmanager
def worker_in_terminal(*options):
    ours, theirs = os.openpty()
    login = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    with subprocess.Popen([sys.executable, "-c", login, *RUN, *options], stdin=theirs) as worker:
        try:
            yield Terminal(ours)
        finally:
            worker.kill()
            os.close(ours)
            os.close(theirs)


@pytest.mark.parametrize(
    ("task", "options"),
    [
        ({}, []),
        ({"forks": False}, ["--reload"]),
        ({"run_in": "thread"}, ["--reload"]),
        ({"kind": "async def", "run_in": "thread"}, []),
    ],
    ids=["fork", "import", "thread", "coroutine"],
)
def test_the_debugger_answers_beyond_the_time_limit(enqueue, task, options):
    enqueue(**task)
    with worker_in_terminal(*options) as terminal:
        terminal.expect("(Pdb)")
        time.sleep(7)  # This is the fault: longer than the time limit, and than the watchdog's patience.
        terminal.type("p 'ab' * x")
        terminal.expect("abababab")
        assert "has stalled" not in terminal.read().partition("(Pdb)")[2]
        terminal.type("continue")
        terminal.expect("the result is 8")


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may not lock a terminal")
def test_children_take_turns_at_the_terminal(enqueue):
    enqueue(jobs=3)
    with worker_in_terminal() as terminal:
        for turn in (1, 2, 3):
            terminal.expect("(Pdb)", 2 * turn - 1)
            terminal.type("p 'ab' * x")
            terminal.expect("(Pdb)", 2 * turn)
            assert terminal.read().count("abababab") == turn
            terminal.type("continue")
        terminal.expect("the result is 8", 3)


def test_without_a_terminal_the_log_says_what_to_do(enqueue):
    enqueue()
    ended = subprocess.run([*RUN, "--once"], input="", capture_output=True, text=True, timeout=PATIENCE)
    assert "Start the worker in a terminal" in ended.stderr


@pytest.mark.parametrize("task", [{}, {"kind": "async def", "run_in": "thread"}], ids=["child", "coroutine"])
@pytest.mark.parametrize(("command", "ending"), [("continue", "the result is 8"), ("quit", "stays failed")])
def test_after_the_debugger_the_job_ends_and_ctrl_c_stops_the_worker(enqueue, task, command, ending):
    enqueue(**task, attempts=5)
    with worker_in_terminal() as terminal:
        terminal.expect("(Pdb)")
        terminal.type(command)
        terminal.expect(ending)
        terminal.press_ctrl_c()
        terminal.expect("app has stopped")


@pytest.mark.parametrize("run_in", ["process", "thread"])
def test_ctrl_c_at_the_prompt_gives_the_job_back_at_once(enqueue, run_in):
    enqueue(run_in=run_in)
    with worker_in_terminal() as terminal:
        terminal.expect("(Pdb)")
        terminal.press_ctrl_c()
        terminal.expect("goes back to its queue")
        terminal.expect("app has stopped")
