"""The app of a seed, whose tasks follow the scripts that they are given.

Run a worker: python -m tests.tasks.model.worker URL SEED PREFIX LOG LEASE
"""

import asyncio
import json
import os
import signal
import sys
import time
from pathlib import Path

from msgspec.structs import force_setattr

import openmessaging as oms
from openmessaging.jobs import current_job
from openmessaging.runtime.intervals import INTERVALS
from openmessaging.tasks.worker import heartbeats, worker
from openmessaging.tasks.workflows import control, review
from tests.tasks.model.draws import Draws
from tests.tasks.model.model import HOUR, MOMENT
from tests.waiting import until_async


def new_app(url, seed, prefix, log):
    """Return the app, and its tasks by name. `prefix` begins the names of its queues."""
    app = oms.App(url, concurrency=16, grace=0)

    def begin(args, name, script):
        """Log the call, and do what the script says for this run, unless that is to wait."""
        job = current_job()
        runs = sum(call["id"] == job.id for call in calls_in(log))
        with open(log, "a") as file:
            file.write(json.dumps({"id": job.id, "name": name, "attempt": job.attempt, "args": args}) + "\n")

        act = script[min(runs, len(script) - 1)]
        if act == "fail":
            raise ValueError("as scripted")
        if act == "reject":
            raise oms.Reject("as scripted")
        if act == "postpone":
            job.postpone(HOUR)
        if act == "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        if act == "hang":
            job.progress(name)
        return act

    def run_sync(*args, name, script):
        if begin(args, name, script) != "succeed":
            while not current_job().cancelled:
                time.sleep(MOMENT)
        return name

    async def run_async(*args, name, script):
        if begin(args, name, script) != "succeed":
            await asyncio.Event().wait()
        return name

    tasks = {}
    for name, options in Draws(seed).tasks.items():
        function = run_async if name.startswith("async") else run_sync
        tasks[name] = app.task(function, name=name, **{**options, "queue": prefix + options["queue"]})
    return app, tasks


def calls_in(log):
    """Return the calls that the tasks have logged. The last line may still be being written."""
    return [json.loads(line) for line in Path(log).read_text().split("\n")[:-1]]


async def work(app, is_ready):
    """Run the app until SIGTERM, or until the test is gone. The file `is_ready` tells the test that it has started."""
    parent = os.getppid()
    is_stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, is_stopped.set)
    async with app:
        is_ready.touch()
        await until_async(lambda: is_stopped.is_set() or os.getppid() != parent, seconds=HOUR)


def main(url, seed, prefix, log, lease):
    worker.LEASE_SECONDS = float(lease)
    heartbeats._INTERVAL = float(lease) / 4

    # Workflows are reviewed all the time, as old ones would be.
    force_setattr(INTERVALS, "upkeep", 0.5)
    control._YOUNG_MS = review._YOUNG_MS = 0

    app, _ = new_app(url, int(seed), prefix, log)
    asyncio.run(work(app, Path(f"{log}.{os.getpid()}")))


if __name__ == "__main__":
    main(*sys.argv[1:])
