"""What a process that only enqueues does, beside a worker that owns the directory."""

import subprocess
import sys

import pytest

from openmessaging.testing.servers.oms import child_environment
from tests.waiting import PATIENCE

APP = """
import openmessaging as oms

app = oms.App("./store")

@app.task
def double(number: int) -> int:
    return 2 * number
"""
SENDER = """
import sys
from shop import app, double

assert double.enqueue(1).result(120) == 2  # The first calls connect.

def refuse(call):
    raise AssertionError("the call went through the event loop")

app._block = refuse
assert [double.enqueue(number).result(120) for number in range(5)] == [0, 2, 4, 6, 8]
print(*sys.modules)
"""


@pytest.mark.slow
def test_it_sends_and_waits_on_its_own_thread_and_imports_no_worker(tmp_path):
    (tmp_path / "shop.py").write_text(APP)
    options = {"cwd": tmp_path, "env": child_environment(), "text": True}

    command = [sys.executable, "-m", "openmessaging", "run", "shop:app"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, **options) as worker:
        try:
            assert any("runs on" in line for line in worker.stderr)
            modules = subprocess.check_output([sys.executable, "-c", SENDER], timeout=PATIENCE, **options).split()
        finally:
            worker.terminate()

    unwanted = ("tasks.worker", "tasks.store.emulated", "app.run.runner", "broker.engine", "runtime.threads")
    unwanted += ("tasks.store.native", "runtime.joined", "drivers.postgresql", "drivers.django")
    assert [name for name in unwanted if f"openmessaging.{name}" in modules] == []
