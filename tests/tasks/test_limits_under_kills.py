"""One customer has 100,000 jobs waiting, while others send theirs and workers are killed."""

import asyncio
import random
import runpy
import time
from contextlib import suppress

import pytest

from openmessaging.testing.servers import SYSTEMS
from openmessaging.testing.servers.oms import OmsServer
from tests.tasks.fleet import Fleet
from tests.waiting import PATIENCE, until_async

BACKLOG = 100_000
KILLS = 20
PLACES = 2
STARTS, PERIOD = 5, 10

JOBS = """
import fcntl, os, time
import openmessaging as oms
from openmessaging.jobs import Limit

app = oms.App({url!r})

def log(event, customer):
    with open("events", "a") as file:
        file.write(f"{{event}} {{customer}} {{os.environ['WORKER']}} {{time.time()}}\\n")

@app.task(name="export", limit=Limit(key="customer", concurrency={places}))
def export(customer: str, seconds: float) -> None:
    log("export", customer)
    for place in [*range({places})] * 2:  # The kernel frees a place when its process dies.
        with open(f"{{customer}}-{{place}}.lock", "w") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            return time.sleep(seconds)
    log("exceeded", customer)

@app.task(name="mail", limit=Limit(key="customer", rate="{rate}"))
def mail(customer: str) -> None:
    log("mail", customer)
"""

OTHERS = [pytest.param(name, marks=pytest.mark.system(name)) for name in ("postgresql", "redis")]


@pytest.fixture(params=["directory", "oms", *OTHERS])
def url(request, tmp_path):
    if request.param == "directory":
        yield str(tmp_path / "store")
        return

    with SYSTEMS.get(request.param, OmsServer)() as server:
        yield server.url


def events(directory, kind):
    """Return the customer, the worker and the time of each event of a kind."""
    with suppress(FileNotFoundError):
        lines = map(str.split, (directory / "events").read_text().splitlines())
        return [(customer, int(worker), float(at)) for event, customer, worker, at in lines if event == kind]
    return []


async def most_overtaken(export, directory):
    """Send a job for each of a hundred customers, and return how many of the backlog began while one waited."""

    async def send(customer):
        handle = await export.aenqueue(customer, 0.0)
        sent = time.time()
        await handle.aresult(PATIENCE)
        return customer, sent

    sent_at = dict(await asyncio.gather(*(send(f"small-{number}") for number in range(100))))
    starts = events(directory, "export")
    big = [at for customer, _, at in starts if customer == "big"]
    return max(sum(sent_at[customer] < each < at for each in big) for customer, _, at in starts if customer in sent_at)


async def kill_busy_workers(export, fleet):
    """Return the handles of the jobs that were sent meanwhile."""
    chance = random.Random(0)
    handles = []
    for kill in range(KILLS):
        customer = f"victim-{kill}"
        handles += [await export.aenqueue(customer, chance.uniform(0.5, 1.5)) for _ in range(5)]

        def workers(customer=customer):
            return [worker for each, worker, _ in events(fleet.directory, "export") if each == customer]

        worker = chance.choice(await until_async(workers))
        await asyncio.sleep(chance.uniform(0, 1))  # The kill comes at a random moment.
        fleet.kill(worker)
        fleet.add()
    return handles


@pytest.mark.soak
@pytest.mark.timeout(900)
async def test_keys_take_turns_and_keep_their_limits(url, tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS.format(url=url, places=PLACES, rate=f"{STARTS}/{PERIOD}s"))
    module = runpy.run_path(str(tmp_path / "jobs.py"))
    app, export, mail = module["app"], module["export"], module["mail"]
    async with app.sending():
        for _ in range(0, BACKLOG, 500):
            await asyncio.gather(*(export.aenqueue("big", 0.1) for _ in range(500)))
        await asyncio.gather(*(mail.aenqueue("big") for _ in range(500)))

    with Fleet(tmp_path) as fleet:
        await until_async(lambda: len(events(tmp_path, "export")) > 50)
        async with app.sending():
            overtaken = await most_overtaken(export, tmp_path)
            jobs = [await each.ajob(3 * PATIENCE) for each in await kill_busy_workers(export, fleet)]

        last_kill = max(fleet.killed_at.values())
        for kind in ("export", "mail"):
            await until_async(
                lambda kind=kind: [e for e in events(tmp_path, kind) if e[0] == "big" and e[2] > last_kill]
            )

    mails = sorted(at for _, _, at in events(tmp_path, "mail"))
    shortest = min(later - earlier for earlier, later in zip(mails, mails[STARTS:], strict=False))
    repeated = sum(job.attempt > 1 for job in jobs)
    print(f"overtaken by {overtaken}; {repeated} jobs repeated; {STARTS + 1} starts took at least {shortest:.2f} s")

    assert {job.state for job in jobs} == {"done"}
    assert events(tmp_path, "exceeded") == []
    assert repeated > 0
    assert overtaken <= 2 + PLACES  # Two rounds, and the jobs that were claimed before.
    assert shortest > PERIOD - 1  # The store counts a start at the claim, a moment before the task is called.
