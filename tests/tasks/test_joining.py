"""The step after a group is enqueued exactly once on `oms serve`, while workers and the server are killed."""

import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from openmessaging import blocking
from openmessaging.jobs import group
from openmessaging.tasks.store.groups import completing
from openmessaging.testing.servers import OmsServer
from openmessaging.testing.servers.oms import child_environment
from tests.waiting import PATIENCE, until

TASKS = f"""
import asyncio
import openmessaging as oms

retry = oms.Backoff(0.01, maximum=0.01, max_delivery=1000)
app = oms.App(URL, {{"OPERATION_TIMEOUT": {int(PATIENCE * 1000)}}}, tasks={{"retry": retry}})
app.queue("sums", retention="keep")

@app.task(name="double")
async def double(number):
    await asyncio.sleep(number % 3 / 100)
    return 2 * number

@app.task(name="total", queue="sums")
async def total(numbers):
    return sum(numbers)
"""


def test_later_notes_never_change_which_one_completes_a_group():
    keys = ["g/plan", "g/1.a", "g/1.b", "g/probe.c", "g/0.d", "g/0.e", "g/1.f"]
    assert [completing(keys[:count], 2) for count in range(4, 8)] == [None, "g/0.d", "g/0.d", "g/0.d"]


@pytest.mark.parametrize(
    ("kills", "of_server"), [pytest.param(4, 0, marks=pytest.mark.slow), pytest.param(40, 5, marks=pytest.mark.soak)]
)
async def test_each_group_is_joined_once_through_kills(tmp_path, kills, of_server):
    draw, handles = random.Random(kills), []
    with OmsServer(tmp_path) as server, blocking.connect(server.url) as mq, ExitStack() as stack:
        source, names = f"URL = {server.url!r}{TASKS}", {}
        exec(source, names)

        def start():
            command = [sys.executable, "-c", f"{source}\napp.run_sync()"]
            worker = stack.enter_context(subprocess.Popen(command, env=child_environment()))
            stack.callback(worker.kill)
            return worker

        def joined():
            return Counter(each.properties["task.id"] for each in mq.resource_manager().browse("sums"))

        workers = [start(), start()]
        steps = group(map(names["double"].step, range(5))).then(names["total"])
        async with names["app"].sending():
            for kills_server in draw.sample([False] * kills + [True] * of_server, kills + of_server):
                handles += [await steps.aenqueue() for _ in range(12)]
                before = min(len(joined()), len(handles) - 1)
                until(joined, lambda found, before=before: len(found) > before)
                if kills_server:
                    server.restart()
                else:
                    workers.pop(0).kill()
                    workers.append(start())
            assert {await each.aresult(PATIENCE + 30) for each in handles} == {20}  # a lease may have to end first
        until(lambda: not mq.resource_manager().describe_group("tasks", "default").lag)
        assert joined() == Counter(each.id for each in handles)
        assert list(mq.table("tasks.default.job-notes")) == []
