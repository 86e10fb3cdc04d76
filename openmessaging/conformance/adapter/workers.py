"""The operations that run real workers, with scripted tasks that record each of their runs."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

from openmessaging.app.application import App
from openmessaging.conformance.adapter.core import Core, Target
from openmessaging.model.spi import Backoff
from openmessaging.tasks.context import current_job
from openmessaging.tasks.task import Task


class Project:
    """The tasks of one queue: their sender, and the runs that all their workers have made."""

    def __init__(self, queue: str, group: str, target: Target) -> None:
        self.runs: list[dict[str, Any]] = []
        self.may_end: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        """A job that was enqueued with `hold` keeps running until the event for its label is set."""
        self.sender = Program(self, queue, group, target)
        self._queue = queue
        self._group = group
        self._connection = AsyncExitStack()

    async def open(self) -> None:
        """Connect the sender."""
        await self._connection.enter_async_context(self.sender.app.sending())

    def worker(self, target: Target, name: str, **options: Any) -> Program:
        """Return a worker that is not started yet. The options are those of `App`."""
        return Program(self, self._queue, self._group, target, name, **options)

    async def close(self) -> None:
        """Disconnect the sender."""
        await self._connection.aclose()


class Program:
    """An app with the scripted tasks and a connection of its own, as one process of a deployment has it."""

    def __init__(
        self, project: Project, queue: str, group: str, target: Target, name: str = "", **options: Any
    ) -> None:
        self._project = project
        self._name = name
        self.app = App(
            target.url, target.attributes, emulate=target.emulate, group=group, tasks={"queue": queue}, **options
        )

        async def work(label: str, holds: bool = False, fails_first: bool = False) -> None:
            await self._run(label, holds=holds, fails_first=fails_first)

        self.work: Task[..., Any] = self.app.task(name="work")(work)

    async def _run(self, label: str, *, holds: bool, fails_first: bool) -> None:
        job = current_job()
        run = {"label": label, "id": job.id, "worker": self._name, "attempt": job.attempt, "began": time.monotonic()}
        self._project.runs.append(run)

        outcome = "stopped"
        try:
            if holds:
                await self._project.may_end[label].wait()
            if fails_first and job.attempt == 1:
                outcome = "raised"
                raise RuntimeError("the kit has asked for this failure")
            outcome = "returned"
        finally:
            run.update(outcome=outcome, ended=time.monotonic())


@dataclass
class RunningWorker:
    """The handle of a worker. Releasing it stops the worker."""

    app: App

    async def close(self) -> None:
        """Stop the worker, as SIGTERM does."""
        await self.app.stop()


class Deploying(Core):
    """Operations that start workers, give them jobs, and report what they have run."""

    async def do_open_tasks(self, point: str, queue: str, group: str) -> str:
        """Declare the scripted tasks on a queue, and connect their sender."""
        project = Project(queue, group, self.target_of(point))
        await project.open()
        return self.keep("tasks", project)

    async def do_start_worker(self, tasks: str, point: str, name: str, concurrency: int, grace: float) -> str:
        """Start a worker on a new connection, which is made like that of `point`."""
        project: Project = self.get(tasks)
        app = project.worker(self.target_of(point), name, concurrency=concurrency, grace=grace).app
        await app.start()
        return self.keep("worker", RunningWorker(app))

    async def do_enqueue_task(
        self,
        tasks: str,
        label: str,
        hold: bool = False,
        retry_after: float | None = None,
        max_delivery: int | None = None,
        unique: bool = False,
        then: str = "",
        on_failure: str = "",
    ) -> str:
        """Enqueue a job, and return its id. With `then` and `on_failure`, that is the id of the chain."""
        project: Project = self.get(tasks)
        work = project.sender.work

        retry = Backoff(initial=retry_after or 1.0, jitter=0.0, max_delivery=max_delivery or Backoff().max_delivery)
        task = work.using(retry=retry, unique=unique)
        arguments = label, hold, retry_after is not None
        if not then:
            return (await task.aenqueue(*arguments)).id

        chain = task.step(*arguments).then(work.step(then)).on_failure(work.step(on_failure))
        return (await chain.aenqueue()).id

    async def do_task_runs(self, tasks: str) -> list[dict[str, Any]]:
        """List the runs so far, in the order of their starts."""
        project: Project = self.get(tasks)
        return [dict(run) for run in project.runs]

    async def do_end_runs(self, tasks: str, labels: list[str]) -> None:
        """Allow the jobs with these labels to finish. One that has not started yet will not wait either."""
        project: Project = self.get(tasks)
        for label in labels:
            project.may_end[label].set()

    async def do_task_job(self, tasks: str, job_id: str, wait: float) -> dict[str, Any]:
        """Look a job up, after waiting for its end."""
        project: Project = self.get(tasks)
        job = await project.sender.app.job(job_id, wait=wait)
        return {"state": str(job.state), "attempt": job.attempt}
