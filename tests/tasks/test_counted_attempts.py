"""When a worker is killed, each job that it had started uses up an attempt. Jobs that it had only fetched do not."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from openmessaging import blocking
from openmessaging.model.spi import Backoff
from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.oms import OmsServer, child_environment
from tests.waiting import PATIENCE, until

JOBS = """
import asyncio, os
import openmessaging as oms
from openmessaging.jobs import current_job

app = oms.App({url!r}, tasks={{"retry": oms.Backoff(max_delivery=1)}})
is_doomed = "DOOMED" in os.environ

def note(name):
    with open("events", "a") as file:
        file.write(name + "\\n")

async def run(name):
    note(name)
    if is_doomed:
        await asyncio.Event().wait()
    return current_job().attempt

@app.task(name="prompt")
async def prompt():
    return await run("prompt")

@app.task(name="late")
async def late():
    return await run("late")

@app.task(name="held")
async def held():
    return await run("held")

if is_doomed:  # Delay the start of jobs, as a debounce does, or a child process that is not ready.
    from openmessaging.tasks.worker.triage import Triage

    task_to_run = Triage.task_to_run

    async def delayed(triage, job):
        if job.task == "held":
            await asyncio.sleep(1)  # A job table needs this time to take back the attempt of a job that waits.
            note("holding")
            await asyncio.Event().wait()
        while job.task == "late" and not os.path.exists("events"):
            await asyncio.sleep(0.01)
        return await task_to_run(triage, job)

    Triage.task_to_run = delayed
"""

CONSUMER = """
import os, signal, sys
from openmessaging import blocking

access_point = blocking.connect(sys.argv[1])
consumer = access_point.create_pull_consumer("q")  # The group keeps the single attempt with which it was created.
consumer.start()
producer = access_point.create_producer()
producer.start()

# The messages of a consumer's first fetches are always reported one by one. These messages use up those fetches.
for _ in range(10):
    producer.send("q", b"-1")
    consumer.receive().ack()

producer.send([producer.create_message("q", b"%d" % number) for number in range(200)])
while (message := consumer.receive()).data != b"150":
    message.ack()
os.kill(os.getpid(), signal.SIGKILL)
"""

TABLES = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]


@pytest.fixture
def url(request, tmp_path):
    if request.param == "directory":
        yield str(tmp_path / "store")
        return

    with SYSTEMS.get(request.param, OmsServer)() as server:
        yield server.url


@contextmanager
def worker(directory, **variables):
    """Run a worker, and kill it with its children at the end."""
    command = [sys.executable, "-m", "openmessaging.cli", "run", "jobs:app", "--concurrency", "8"]
    environment = {**child_environment(), **variables}
    with subprocess.Popen(command, cwd=directory, env=environment, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def python(directory, code, **variables):
    """Run code with the app imported. It gets its own process, so that the test never owns the store's directory."""
    command = [sys.executable, "-c", f"from jobs import *\n{code}"]
    environment = {**child_environment(), **variables}
    done = subprocess.run(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout.split()


@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize("url", ["directory", "oms", *TABLES], indirect=True)
@pytest.mark.parametrize("tasks", [["late", "held", "prompt", "held"], ["held"]], ids="-".join)
def test_only_the_jobs_that_had_started_lose_their_attempt(url, tmp_path, tasks):
    (tmp_path / "jobs.py").write_text(JOBS.format(url=url))
    ids = python(tmp_path, "\n".join(f"print({task}.enqueue().id)" for task in tasks))
    events = tmp_path / "events"

    with worker(tmp_path, DOOMED="1"):
        until(lambda: events.exists() and len(events.read_text().split()) == len(tasks))

    with worker(tmp_path):
        states = python(tmp_path, f"for each in {ids}: print(app.handle(each).job({2 * PATIENCE}).state)")

    assert states == ["done" if task == "held" else "failed" for task in tasks]
    assert sorted(each for each in events.read_text().split() if each != "holding") == sorted(tasks)


@pytest.mark.slow
@pytest.mark.parametrize("url", ["directory", "oms"], indirect=True)
def test_a_pull_consumer_loses_a_single_attempt_only_for_the_message_that_it_had(url):
    with blocking.connect(url) as access_point, access_point.create_pull_consumer("q", retry=Backoff(max_delivery=1)):
        pass

    killed = subprocess.run([sys.executable, "-c", CONSUMER, url], env=child_environment(), check=False)
    assert killed.returncode == -signal.SIGKILL

    received = []
    with (
        blocking.connect(url) as access_point,
        access_point.create_pull_consumer("q", retry=Backoff(max_delivery=1)) as consumer,
    ):
        until(lambda: not access_point.resource_manager().describe_group("q", "default").in_flight)
        while b"199" not in received:
            message = consumer.receive(PATIENCE)
            received.append(message.data)
            message.ack()

    # An earlier message comes again if its acknowledgement was lost with the process.
    assert [number for number in map(int, received) if number >= 150] == list(range(151, 200))
