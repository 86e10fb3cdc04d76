"""The app of a bad day. It has default settings, and its tasks write each of their runs into a journal."""

import asyncio
import json
import os
import time
import uuid
from contextlib import contextmanager
from pathlib import Path

import openmessaging as oms
from openmessaging.jobs import current_job
from tests.tasks.bad_day.history import TICK, Outcome, Role, Run
from tests.tasks.bad_day.plan import Job, Kind

JOURNAL = "journal"
WORKER_PROGRAM = """
import json, os
from tests.tasks.bad_day.shop import Shop

app = Shop(**json.loads(os.environ["SHOP"])).app
"""


class PlannedFailure(Exception):
    pass


class Shop:
    """The app and its tasks. Coroutines and plain functions have a queue each."""

    def __init__(self, url, attributes, state_url, worker=""):
        self.app = oms.App(url, attributes, state_url=state_url)

        @self.app.task(name="waiting")
        async def waiting(name: str, role: str, seconds: float = 0.0, fails_once: bool = False) -> None:
            with _recorded(name, role, worker, fails_once) as note:
                for pause in _pauses(seconds):
                    await asyncio.sleep(pause)
                    note()

        @self.app.task(name="blocking", queue="blocking")
        def blocking(name: str, role: str, seconds: float = 0.0, fails_once: bool = False) -> None:
            with _recorded(name, role, worker, fails_once) as note:
                for pause in _pauses(seconds):
                    time.sleep(pause)
                    note()

        self._waiting = waiting
        self._blocking = blocking

    async def enqueue(self, job: Job):
        """Enqueue a job of the plan, and return its handle."""
        task = self._blocking if job.blocks else self._waiting
        if job.has_one_attempt:
            task = task.using(retry=oms.Backoff(max_delivery=1))
        elif job.back_off:
            task = task.using(retry=oms.Backoff(initial=job.back_off, jitter=0))

        arguments = job.name, Role.JOB.value, job.seconds, job.fails_once
        if job.kind is not Kind.CHAIN:
            return await task.using(unique=job.kind is Kind.UNIQUE).aenqueue(*arguments)

        next_step = self._waiting.step(job.name, Role.NEXT_STEP.value)
        failure_handler = self._waiting.step(job.name, Role.FAILURE_HANDLER.value)
        return await task.step(*arguments).then(next_step).on_failure(failure_handler).aenqueue()


def _pauses(seconds):
    deadline = time.time() + seconds
    while (left := deadline - time.time()) > 0:
        yield min(left, TICK)


@contextmanager
def _recorded(name, role, worker, fails_once):
    """Record a run, and raise if it must fail. Yields the function that notes a sign of life."""
    job = current_job()
    token = uuid.uuid4().hex
    began = time.time()

    def note(outcome=Outcome.STOPPED):
        run = Run(name, role, job.id, worker, job.attempt, began, time.time(), outcome)
        descriptor = os.open(JOURNAL, os.O_WRONLY | os.O_APPEND)
        os.write(descriptor, json.dumps([token, *run]).encode() + b"\n")
        os.close(descriptor)

    if fails_once and job.attempt == 1:
        note(Outcome.RAISED)
        raise PlannedFailure

    note()
    yield note
    note(Outcome.RETURNED)


class Journal:
    """Reads the runs that workers in a directory record. Each line replaces the earlier ones of its run."""

    def __init__(self, directory: Path):
        self._path = directory / JOURNAL
        self._path.touch()
        self._position = 0
        self._runs = {}
        self._names = set()

    def runs(self) -> list[Run]:
        self._read_on()
        return list(self._runs.values())

    def have_begun(self, jobs: list[Job]) -> int:
        """Return how many of these jobs have begun."""
        self._read_on()
        return sum(job.name in self._names for job in jobs)

    def _read_on(self):
        with self._path.open("rb") as file:
            file.seek(self._position)
            *lines, _unfinished = file.read().split(b"\n")

        for line in lines:
            self._position += len(line) + 1
            token, name, role, *rest, outcome = json.loads(line)
            self._runs[token] = Run(name, Role(role), *rest, Outcome(outcome))
            self._names.add(name)
