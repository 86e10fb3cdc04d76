"""Jobs and workers as the API shows them."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal, cast

import msgspec

from openmessaging.tasks.arguments import values
from openmessaging.tasks.catalog import ListedJob
from openmessaging.tasks.job import Job
from openmessaging.tasks.presence import WorkerInfo

State = Literal["waiting", "running", "retrying", "done", "failed", "cancelled"]


class AttemptView(msgspec.Struct, rename="camel"):
    """One attempt at a job."""

    number: int
    """From 1, and again from 1 after a retry by hand."""
    worker: str
    """`host:pid`."""
    started_timestamp: int | None
    ended_timestamp: int | None
    """Null while it runs, and if its worker has died."""
    error: str | None
    exception: str | None
    """The full name of the class of what it raised."""
    traceback: str | None


class JobView(msgspec.Struct, rename="camel"):
    """A job. A value that JSON lacks has a tag, such as `{"$date": "2026-01-31"}`."""

    id: str
    state: State
    task: str | None
    queue: str | None
    """Full name."""
    group: str | None
    """Null until a worker has started."""
    args: list[Any]
    kwargs: dict[str, Any]
    attempt: int
    """The number of the latest attempt; 0 before the first."""
    progress: Any
    result: Any
    error: str | None
    enqueued_timestamp: int | None
    due_timestamp: int | None
    """The time to which it was delayed."""
    ended_timestamp: int | None
    attempts: list[AttemptView]
    """The first and the latest 20."""


class JobSummary(msgspec.Struct, rename="camel"):
    """A job in a list."""

    id: str
    state: State
    queue: str
    """Full name."""
    group: str | None
    """Null until a worker has started."""
    task: str | None
    since_timestamp: int
    """When it came into its state."""
    attempt: int
    worker: str | None
    due_timestamp: int | None
    progress: Any
    """Null also if it has more than 200 bytes."""
    error: str | None


class JobList(msgspec.Struct):
    """Jobs, the newest first."""

    jobs: list[JobSummary]
    more: bool
    """Whether there may be others, beyond the limit or the records that were searched."""
    cursor: str | msgspec.UnsetType = msgspec.UNSET
    """The `before` of the next page, if there may be one."""


class JobWorker(msgspec.Struct, rename="camel"):
    """A process that runs jobs."""

    name: str
    """`host:pid`."""
    connected: bool
    """Whether it is known to be connected. Only our own brokers can tell, and only of workers of tasks."""
    queues: list[str]
    running: list[JobSummary]
    last_job_timestamp: int | None


class JobWorkerList(msgspec.Struct):
    """Workers, by name."""

    workers: list[JobWorker]


def view_of(job: Job[Any], group: str | None) -> JobView:
    """Convert a job that is not unknown."""
    attempts = [
        AttemptView(e.number, e.worker, _ms(e.started_at), _ms(e.ended_at), e.error, e.exception, e.traceback)
        for e in job.attempts
    ]
    return JobView(
        job.id, cast(State, job.state), job.task, job.queue, group, [_tagged(each) for each in job.args],
        {name: _tagged(each) for name, each in job.kwargs.items()}, job.attempt, _tagged(job.progress),
        _tagged(job.result), job.error, _ms(job.enqueued_at), _ms(job.due_at), _ms(job.ended_at), attempts,
    )  # fmt: skip


def summary_of(job: ListedJob) -> JobSummary:
    """Convert a job of a list."""
    return JobSummary(
        job.id, cast(State, job.state), job.queue, job.group, job.task, job.since_ms, job.attempt, job.worker,
        job.due_ms, _tagged(job.progress), job.error,
    )  # fmt: skip


def worker_of(worker: WorkerInfo) -> JobWorker:
    """Convert a worker."""
    running = list(map(summary_of, worker.running))
    return JobWorker(worker.name, worker.connected, sorted(worker.queues), running, worker.last_job_ms)


def _tagged(value: Any) -> Any:
    return msgspec.json.decode(values.write(value))


def _ms(moment: datetime | None) -> int | None:
    return None if moment is None else round(moment.timestamp() * 1000)
