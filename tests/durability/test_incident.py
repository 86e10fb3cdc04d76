"""A bad night with real tasks and default settings, which must end without an operator.

The workers are down until the disk is full. Then every job fails for a while, and then the leader is killed.
"""

import os
import runpy
import shutil
import signal
import subprocess
from contextlib import ExitStack, contextmanager

import httpx
import pytest

from openmessaging import blocking
from openmessaging.errors import ErrorKind, OMSRuntimeException
from openmessaging.testing.servers.cluster import LocalCluster
from openmessaging.testing.servers.oms import OMS, OmsServer, child_environment
from tests.durability.small_disk import small_disk
from tests.waiting import until

MIB = 1 << 20
DISK_MIB = 512
PAGE_BYTES = 200_000
TABLE_ROWS = 100
NIGHT = 300

JOBS = """
import os
import openmessaging as oms

app = oms.App({url!r})

@app.task(name="index")
def index(number: int, page: str) -> int:
    if os.path.exists("outage"):
        with open("failures", "a") as file:
            file.write("x")
        raise ConnectionError("the database is down")
    return number
"""


@contextmanager
def worker(directory):
    with (directory / "worker.log").open("w") as log:
        options = {"cwd": directory, "env": child_environment(), "stderr": log, "start_new_session": True}
        with subprocess.Popen([*OMS, "run", "jobs:app"], **options) as process:
            try:
                yield
                assert process.poll() is None, "the worker has ended"
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def enqueue_until_full(task):
    handles = []
    try:
        while True:
            handles.append(task.enqueue(len(handles), os.urandom(PAGE_BYTES // 2).hex()))
    except OMSRuntimeException as refusal:
        assert refusal.kind == ErrorKind.DISK_FULL
    return handles


@pytest.mark.system("linux")
@pytest.mark.timeout(3 * NIGHT)
@pytest.mark.parametrize("node_count", [1, 3])
def test_the_incident_ends_by_itself(tmp_path, node_count):
    broker = LocalCluster(3, tmp_path, http=True) if node_count == 3 else OmsServer(tmp_path / "a", http=True)
    nodes = list(broker.nodes.values()) if node_count == 3 else [broker]
    find_leader = broker.leader if node_count == 3 else lambda: broker
    (tmp_path / "jobs.py").write_text(JOBS.format(url=broker.url))
    outage = tmp_path / "outage"
    failures = tmp_path / "failures"

    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(small_disk(node.store, DISK_MIB))
        stack.enter_context(broker)
        task = runpy.run_path(str(tmp_path / "jobs.py"))["index"]
        mq = stack.enter_context(blocking.connect(broker.url))
        manager = mq.resource_manager()

        # These rows must be copied before any space can be freed.
        manager.create_queue("customers", compact=True)
        for number in range(TABLE_ROWS):
            mq.send("customers", os.urandom(100_000), key=str(number))
        handles = enqueue_until_full(task)
        assert len(handles) * PAGE_BYTES > DISK_MIB * MIB / 2

        outage.touch()
        failures.touch()
        stack.enter_context(worker(tmp_path))
        until(lambda: failures.stat().st_size, lambda count: count >= 3 * len(handles), seconds=NIGHT)

        killed = find_leader()
        killed.kill()
        outage.unlink()
        if node_count == 1:
            killed.start()

        assert [handle.result(timeout=NIGHT) for handle in handles] == list(range(len(handles)))
        assert manager.describe_queue("customers").messages == TABLE_ROWS
        assert not [each for each in manager.describe_queues() if each.name.endswith("dead-letter") and each.messages]

        if node_count == 3:  # It returns with its full disk.
            killed.start()
            broker.wait_until_whole()

        live_bytes = httpx.get(f"{find_leader().http_url}/v1/disk", trust_env=False).json()["liveBytes"]
        bound = min(2 * live_bytes + 3 * 64 * MIB, 3 * DISK_MIB * MIB // 4)
        until(lambda: max(shutil.disk_usage(node.store).used for node in nodes), lambda used: used <= bound)

        later = [task.enqueue(number, "x" * PAGE_BYTES) for number in range(100)]
        assert [handle.result(timeout=NIGHT) for handle in later] == list(range(100))
