"""Under `oms run`, what a job does to its worker reaches neither the store nor the leases."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from openmessaging import blocking
from openmessaging.storage.lock import holder
from openmessaging.system.processes import SIGKILL
from tests.platforms import (
    OWN_TERMINAL,
    TERMINATE,
    alive,
    ended_by,
    press_ctrl_c,
    send_signal,
    windows_lacks,
)
from tests.waiting import PATIENCE, until

HEAD = """
import ctypes, logging, os, re, signal, time
import openmessaging as oms

app = oms.App("./store", grace=0.5)
ONCE = oms.Backoff(max_delivery=1)

def note(word):
    with open("notes", "a") as file:
        file.write(f"{word} {os.getpid()}\\n")

def spin():
    re.match(r"(\\w+\\s?)+$", "a" * 60 + "!")

def hold_gil():
    if os.name == "nt":
        note("frozen")
        return ctypes.PyDLL("kernel32").Sleep(3_600_000)
    ctypes.PyDLL(None).system(b"echo frozen $PPID >> notes; while kill -0 $PPID && [ ! -e thaw ]; do sleep 0.1; done")

@app.listener("mail")
def mail(n: int):
    note("mail")
"""


class Shop(ExitStack):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        (folder / "notes").touch()

    def run(self, source: str, *options: str) -> subprocess.Popen[bytes]:
        (self.folder / "jobs.py").write_text(HEAD + source)
        log = self.enter_context((self.folder / "log").open("w"))
        command = [sys.executable, "-B", "-m", "openmessaging.cli", "run", "jobs:app", *options]
        process = self.enter_context(
            subprocess.Popen(command, cwd=self.folder, stdin=subprocess.PIPE, stderr=log, **OWN_TERMINAL)
        )
        self.callback(process.kill)
        until(self.log, lambda text: " runs on " in text or process.poll() is not None)
        return process

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def noted(self, word: str) -> list[int]:
        return [int(pid) for pid in re.findall(rf"^{word} (\d+)\n", (self.folder / "notes").read_text(), re.M)]

    def send(self, queue: str, count: int = 1) -> None:
        with blocking.connect(self.folder / "store") as mq, mq.create_producer() as producer:
            producer.send([producer.create_message(queue, b"%d" % each) for each in range(count)])

    def get(self, path: str) -> tuple[int, str]:
        try:
            answer = urllib.request.urlopen(re.search(r"http://[\d.:]+", self.log())[0] + path, timeout=PATIENCE)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        with answer:
            return answer.status, answer.read().decode()


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with Shop(tmp_path) as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "said"),
    [
        ("def bad(n: int): spin()", r"stuck.*: bad has held the GIL(?s:.*)jobs.py\", line \d+ in spin"),
        ("async def bad(n: int): time.sleep(3600)", r"stuck.*: bad has blocked the event loop(?s:.*) in bad"),
        ("def bad(n: int): time.sleep(3600)", r"is replaced.*: bad, .*cannot be ended"),
    ],
)
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells which thread holds the GIL")
def test_a_stuck_worker_is_replaced_beside_a_job_with_a_long_limit(shop: Shop, function: str, said: str) -> None:
    process = shop.run(f"""
@app.listener("bad", max_processing=0.5, retry=ONCE)
{function}
@app.listener("long")
def long(n: int): note("long"); time.sleep(3600)
""")
    shop.send("long")
    (first,) = until(lambda: shop.noted("long"))
    shop.send("bad")
    until(lambda: len(shop.noted("long")) == 2)
    assert not alive(first)
    assert re.search(said, shop.log())
    send_signal(process.pid, TERMINATE)
    assert process.wait(PATIENCE) == 0


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["supervisor", "sender"])
@windows_lacks("sh, with which the test ends the call")
def test_a_long_call_that_holds_the_gil_keeps_its_leases_and_stops_no_sender(shop: Shop, owner: str) -> None:
    if owner == "sender":
        shop.enter_context(blocking.connect(shop.folder / "store"))
    source = """
@app.listener("heavy", invisible_time=3)
def heavy(n: int): hold_gil(); note("done")
"""
    process = shop.run(source, "--workers=2", "--health=0")
    until(lambda: shop.get("/health/ready")[0] == 200)
    assert holder(str(shop.folder / "store"))["pid"] == (os.getpid() if owner == "sender" else process.pid)
    shop.send("heavy")
    until(shop.log, lambda text: "heavy has held the GIL" in text)  # which takes more than three leases
    shop.send("mail")
    until(lambda: shop.noted("mail"))
    assert [shop.get(path)[0] for path in ("/health/live", "/health/ready", "/docs", "/metrics")] == [
        200,
        503,
        200,
        200,
    ]
    assert re.match(r"worker \d: heavy has held", json.loads(shop.get("/health")[1])["reasons"][0])
    (shop.folder / "thaw").touch()
    assert until(lambda: shop.noted("done")) == shop.noted("frozen")
    assert len(shop.noted("frozen")) == 1


@pytest.mark.slow
def test_a_frozen_worker_does_not_outlive_its_grace(shop: Shop) -> None:
    process = shop.run('@app.listener("heavy")\ndef heavy(n: int): hold_gil()')
    shop.send("heavy")
    until(lambda: shop.noted("frozen"))
    send_signal(process.pid, TERMINATE)
    assert process.wait(PATIENCE) == 128 + TERMINATE


@pytest.mark.parametrize("victim", ["supervisor", pytest.param("worker", marks=pytest.mark.slow)])
def test_after_a_kill_work_goes_on_at_once_and_what_was_only_fetched_loses_no_attempt(shop: Shop, victim: str) -> None:
    source = """
@app.listener("work", invisible_time=3600, retry=ONCE)
def work(n: int):
    if n == 5: hold_gil()
    note(n)
"""
    shop.send("work", 20)
    process = shop.run(source)
    (worker,) = until(lambda: shop.noted("frozen"))
    os.kill(worker if victim == "worker" else process.pid, SIGKILL)
    assert process.wait(PATIENCE) == ended_by(SIGKILL)
    until(lambda: not alive(worker))
    assert shop.run(source, "--once").wait(PATIENCE) == 0
    assert [each for each in range(20) if not shop.noted(str(each))] == [5]


@pytest.mark.slow
@pytest.mark.parametrize("only", ["tasks", "tasks,mail"])
def test_children_are_renewed_log_send_and_end_with_the_command(shop: Shop, only: str) -> None:
    source = """
@app.task
def step(n: int):
    logging.getLogger("shop").info("step %d", n)
    note("step")
    step.enqueue(n + 1) if n < 2 else hold_gil()
if __name__ == "__main__": step.enqueue(0)
"""
    process = shop.run(source, f"--only={only}", "--max-jobs=1", "--concurrency=1")
    assert (holder(str(shop.folder / "store"))["pid"] == process.pid) == ("mail" in only)
    subprocess.run([sys.executable, "jobs.py"], cwd=shop.folder, check=True)
    (child,) = until(lambda: shop.noted("frozen"))
    assert len(set(shop.noted("step"))) == shop.log().count(" INFO step ") == 3
    process.kill()
    until(lambda: not alive(child))


@pytest.fixture
def sighup_not_ignored():
    """Under nohup, programs would inherit that the signal is ignored. They do not inherit a handler."""
    before = signal.signal(signal.SIGHUP, lambda *_: None)
    yield
    signal.signal(signal.SIGHUP, before)


@windows_lacks("SIGHUP")
@pytest.mark.usefixtures("sighup_not_ignored")
def test_a_sole_worker_has_the_input_and_the_signals(shop: Shop) -> None:
    process = shop.run("""
signal.signal(signal.SIGHUP, lambda *_: note("hup"))
app.send_sync("ask", 1)
@app.listener("ask")
def ask(n: int): note(input())
""")
    assert holder(str(shop.folder / "store"))["pid"] == process.pid  # although the import has opened it
    os.write(process.stdin.fileno(), b"typed\n")
    send_signal(process.pid, signal.SIGHUP)
    until(lambda: shop.noted("typed") and shop.noted("hup"))
    press_ctrl_c(process.pid)
    assert process.wait(PATIENCE) == 0
