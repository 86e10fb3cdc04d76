"""Four workers with default settings go through twenty kills and a minute without their server."""

import asyncio
import random
import runpy
import time
from collections import defaultdict
from itertools import pairwise
from typing import NamedTuple

import pytest

from openmessaging.testing.servers import SYSTEMS
from tests.tasks.fleet import Fleet
from tests.waiting import PATIENCE, until

KILLS = 20
OUTAGE = 60.0

JOBS = """
import os, time
import openmessaging as oms
from openmessaging.jobs import current_job

app = oms.App({url!r})

@app.task(name="work", unique=True)
def work(number: int, seconds: float) -> int:
    with open("runs", "a") as file:
        file.write(f"{{number}} {{current_job().attempt}} {{os.environ['WORKER']}} {{time.time()}}\\n")
    time.sleep(seconds)
    return number
"""


class Run(NamedTuple):
    attempt: int
    worker: int
    started: float


def runs_of(fleet):
    found = defaultdict(list)
    for line in (fleet.directory / "runs").read_text().splitlines():
        number, attempt, worker, started = line.split()
        found[int(number)].append(Run(int(attempt), int(worker), float(started)))
    return found


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")])
def server(request):
    with SYSTEMS[request.param]() as server:
        yield server


@pytest.fixture
def fleet(server, tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS.format(url=server.url))
    (tmp_path / "runs").touch()

    with Fleet(tmp_path) as fleet:
        yield fleet


def run_through_faults(work, server, fleet):
    """Enqueue long and short jobs while workers and the server are killed. Returns the jobs once they have ended."""
    chance = random.Random(0)
    handles = []

    def enqueue(seconds):
        handles.append(work.enqueue(len(handles), seconds))

    def work_with_kills():
        for _ in range(KILLS // 2):
            enqueue(8.0)
            for _ in range(40):
                enqueue(chance.choice([0.0, 0.02, 0.3]))
                time.sleep(chance.uniform(0, 0.1))  # This is the pace of the traffic.
            fleet.kill(chance.choice(list(fleet.alive)))
            fleet.add()

    work_with_kills()

    # A worker that cannot connect as it starts gives up after 30 seconds, so all four must be at work first.
    while not {run.worker for runs in runs_of(fleet).values() for run in runs} >= fleet.alive.keys():
        enqueue(1.0)
        time.sleep(0.1)  # This too is the pace of the traffic.

    first_in_outage = len(handles)
    for seconds in [OUTAGE + 25] * 5 + [OUTAGE / 3] * 3:  # Some outlast the outage, and some end in it.
        enqueue(seconds)
    until(lambda: runs_of(fleet).keys() >= set(range(first_in_outage, len(handles))))
    server.kill()
    time.sleep(OUTAGE)  # Its length is what is tested.
    server.start()
    for handle in handles[first_in_outage:]:
        assert handle.job(2 * PATIENCE).attempt == 1

    work_with_kills()

    return [handle.job(2 * PATIENCE) for handle in handles]


@pytest.mark.soak
@pytest.mark.timeout(600)
async def test_no_job_is_lost_doubled_or_charged_for_nothing(server, fleet, tmp_path):
    module = runpy.run_path(str(tmp_path / "jobs.py"))
    async with module["app"].sending():
        jobs = await asyncio.to_thread(run_through_faults, module["work"], server, fleet)
    assert [job.result for job in jobs] == list(range(len(jobs)))

    runs = runs_of(fleet)
    never_started = []
    for number, job in enumerate(jobs):
        for earlier, later in pairwise(runs[number]):
            assert earlier.worker in fleet.killed_at, f"the job {number} of a live worker ran again"
            assert later.started > fleet.killed_at[earlier.worker]

        started = {run.attempt for run in runs[number]}
        assert [each.number for each in job.attempts] == list(range(1, job.attempt + 1))
        never_started += [each.started_at.timestamp() for each in job.attempts if each.number not in started]

    # A worker may be killed while the answer to its claim is on its way. No store can tell that from a kill just after
    # the start. The time for that depends on the disk, so it is taken from the jobs that have started.
    claim_to_start = max(runs[job.result][-1].started - job.attempts[-1].started_at.timestamp() for job in jobs)
    for claimed in never_started:
        assert min(abs(killed - claimed) for killed in fleet.killed_at.values()) < 2 * claim_to_start
    assert len(never_started) <= KILLS // 4

    repeated = sum(len(each) > 1 for each in runs.values())
    print(f"{len(jobs)} jobs, {repeated} repeated after a kill, {len(never_started)} killed between claim and start")
    assert repeated > 0
