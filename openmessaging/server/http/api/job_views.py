"""Jobs and workers as the API shows them."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal, cast

import msgspec

from openmessaging.model.jobs.call import JobAddress
from openmessaging.model.jobs.types import JobRecord
from openmessaging.tasks.admin.capacity import QueueCapacity
from openmessaging.tasks.admin.failures import TaskFailures
from openmessaging.tasks.admin.statistics import TaskSeries
from openmessaging.tasks.admin.waiting import WaitKind, WaitReason
from openmessaging.tasks.arguments import values
from openmessaging.tasks.catalog import ListedJob, workflow_id_of
from openmessaging.tasks.job import Job
from openmessaging.tasks.presence import WorkerInfo
from openmessaging.tasks.workflows.outcome import WorkflowProgress

State = Literal["waiting", "running", "retrying", "done", "failed", "cancelled"]


class JobAttemptView(msgspec.Struct, rename="camel"):
    """One attempt at a job."""

    number: int
    """The attempt's number. It starts at 1, and again after a retry by hand."""
    worker: str
    """The worker that ran it, as `host:pid`."""
    started_timestamp: int | None
    """When it started, in milliseconds since the epoch."""
    ended_timestamp: int | None
    """When it ended, in milliseconds since the epoch. Null while it runs, and if its worker has died."""
    error: str | None
    """The error with which it failed, if any."""
    exception: str | None
    """The full name of the class of what it raised."""
    traceback: str | None
    """The Python traceback of that exception."""


class WaitReasonView(msgspec.Struct, rename="camel"):
    """One thing that a job is waiting for."""

    kind: WaitKind
    """The kind of reason, for programs."""
    text: str
    """The reason for people, as the words that follow "waiting for"."""
    until_timestamp: int | None
    """When the wait ends, in milliseconds since the epoch, if that is known."""
    job: JobAddress | None
    """The job that has to end first."""


class WorkflowView(msgspec.Struct):
    """How many jobs of a chain or a group have ended, and how. Groups themselves and failure handlers do not count."""

    total: int
    """The number of its jobs."""
    done: int
    """How many have succeeded."""
    failed: int
    """How many have failed for good, or were skipped after a failure."""
    cancelled: int
    """How many were cancelled."""
    unfinished: int
    """How many are waiting, running or retrying."""


class JobView(msgspec.Struct, rename="camel"):
    """A job. A value that JSON lacks has a tag, such as `{"$date": "2026-01-31"}`."""

    id: str
    """The job's id."""
    state: State
    """The job's state. It has ended if that is `done`, `failed` or `cancelled`."""
    task: str | None
    """The name of the task, or null for a job that has none."""
    queue: str | None
    """The queue's full name."""
    group: str | None
    """The workers' consumer group, or null until a worker has started."""
    args: list[Any]
    """The task's positional arguments."""
    kwargs: dict[str, Any]
    """The task's keyword arguments, by name."""
    attempt: int
    """The number of the latest attempt, or 0 before the first."""
    progress: Any
    """The JSON value that the task last reported as its progress."""
    result: Any
    """The JSON value that the task returned, once the job is done."""
    error: str | None
    """The error with which it last failed, if any."""
    enqueued_timestamp: int | None
    """When it was enqueued, in milliseconds since the epoch."""
    due_timestamp: int | None
    """The time to which it was delayed, in milliseconds since the epoch."""
    ended_timestamp: int | None
    """When it ended, in milliseconds since the epoch, or null if it has not."""
    attempts: list[JobAttemptView]
    """Its first attempt and the latest 20."""
    waiting_for: list[WaitReasonView]
    """What it is waiting for. Empty unless it is waiting or retrying, and `explain` is set."""
    retry_timestamp: int | None
    """When the next attempt of a retrying or postponed job is due, in milliseconds since the epoch."""
    workflow_id: str | None
    """The id of the chain or group to which it belongs, which is the id of that workflow's last job."""
    workflow: WorkflowView | None
    """If `id` is that of a workflow, its progress. Null if you may not read all of its queues."""


class JobSummary(msgspec.Struct, rename="camel"):
    """A job in a list."""

    id: str
    """The job's id."""
    state: State
    """The job's state. It has ended if that is `done`, `failed` or `cancelled`."""
    queue: str
    """The queue's full name."""
    group: str | None
    """The workers' consumer group, or null until a worker has started."""
    task: str | None
    """The name of the task, or null for a job that has none."""
    since_timestamp: int
    """When it came into its state, in milliseconds since the epoch."""
    attempt: int
    """The number of the latest attempt, or 0 before the first."""
    worker: str | None
    """The worker of its latest attempt, as `host:pid`."""
    due_timestamp: int | None
    """The time to which it was delayed, in milliseconds since the epoch."""
    progress: Any
    """The progress that the task last reported, or null if there is none or it has more than 200 bytes."""
    error: str | None
    """The error with which it last failed, if any."""
    arguments: str | None
    """Its arguments, masked and shortened. Null for a listener's job, and for a call of more than 8,192 bytes."""
    run_ms: int | None
    """Milliseconds that its latest attempt took, if that has ended."""
    retry_timestamp: int | None
    """When its next attempt is due, in milliseconds since the epoch."""
    workflow_id: str | None
    """The id of the chain or group to which it belongs. Null also for a call of more than 8,192 bytes."""


class JobList(msgspec.Struct):
    """Jobs, the newest first."""

    jobs: list[JobSummary]
    """The matching jobs of this page."""
    more: bool
    """Whether there may be others, beyond the limit or the records that were searched."""
    cursor: str | msgspec.UnsetType = msgspec.UNSET
    """The `before` of the next page, if there may be one."""


class JobMemberList(msgspec.Struct):
    """Jobs of a workflow, in the order in which they were given."""

    jobs: list[JobSummary]
    """The matching jobs of this page."""
    cursor: str | None
    """The `after` of the next page, or null if this is the last."""


class JobCountView(msgspec.Struct):
    """The number of one task's jobs in one queue and state."""

    queue: str
    """The queue's full name."""
    group: str | None
    """The workers' consumer group, or null until a worker has started."""
    task: str | None
    """The name of the task, or null for a job that has none."""
    state: State
    """The state of the counted jobs."""
    count: int
    """The number of such jobs."""


class JobCountList(msgspec.Struct):
    """The counts that are not zero."""

    counts: list[JobCountView]
    """One entry for each queue, task and state that has jobs."""


class JobTimeline(msgspec.Struct, rename="camel"):
    """The jobs that are done or failed now, by the time at which they ended."""

    start_timestamp: int
    """When the first interval begins, in milliseconds since the epoch."""
    step: int
    """The length of an interval in seconds."""
    tasks: list[TaskSeries]
    """The counts of each task."""


class JobFailureList(msgspec.Struct, rename="camel"):
    """The tasks that have jobs with failed attempts, by name."""

    start_timestamp: int
    """When the first interval begins, in milliseconds since the epoch."""
    step: int
    """The length of an interval in seconds."""
    tasks: list[TaskFailures]
    """One entry for each such task."""


class JobErrorView(msgspec.Struct, rename="camel"):
    """The jobs of one task with the same kind of error."""

    task: str | None
    """The name of the task, or null for a job that has none."""
    error: str
    """The error's first line, with `*` for numbers, ids and mail addresses."""
    count: int
    """The number of such jobs."""
    first_timestamp: int
    """The time of the oldest of these jobs, in milliseconds since the epoch."""
    last_timestamp: int
    """The time of the newest of these jobs, in milliseconds since the epoch."""


class JobErrorList(msgspec.Struct):
    """Groups of jobs, the largest first."""

    errors: list[JobErrorView]
    """One entry for each task and kind of error."""
    more: bool
    """Whether there may be older jobs, which were not counted."""
    cursor: str | None
    """The value of `before` with which the older jobs are grouped."""


class JobWorker(msgspec.Struct, rename="camel"):
    """A process that runs jobs."""

    name: str
    """The worker's name, as `host:pid`."""
    connected: bool
    """Whether it is known to be connected. Our own brokers, PostgreSQL and Redis can tell, of workers of tasks."""
    queues: list[str]
    """The queues whose jobs it runs."""
    running: list[JobSummary]
    """The jobs that it is running now."""
    last_job_timestamp: int | None
    """The time of its latest job, in milliseconds since the epoch."""
    slots: int | None
    """How many jobs it can run at once. This and the next two are null unless it is connected and newer than 0.5.0."""
    release: str | None
    """The version of this library that it runs."""
    memory_bytes: int | None
    """Its resident memory, to within a tenth. On Linux, this includes its child processes."""


class JobWorkerList(msgspec.Struct):
    """Workers, by name."""

    workers: list[JobWorker]
    """One entry for each worker process."""
    queues: list[QueueCapacity]
    """For each queue with jobs, its backlog and the slots of its workers."""


def view_of(
    job: Job[Any], record: JobRecord, group: str | None, reasons: list[WaitReason], progress: WorkflowProgress | None
) -> JobView:
    """Convert a job that is not unknown."""
    workflow = None if progress is None else msgspec.convert(progress, WorkflowView, from_attributes=True)
    attempts = [
        JobAttemptView(e.number, e.worker, _ms(e.started_at), _ms(e.ended_at), e.error, e.exception, e.traceback)
        for e in job.attempts
    ]
    return JobView(
        job.id, cast(State, job.state), job.task, job.queue, group, [_tagged(each) for each in job.args],
        {name: _tagged(each) for name, each in job.kwargs.items()}, job.attempt, _tagged(job.progress),
        _tagged(job.result), job.error, _ms(job.enqueued_at), _ms(job.due_at), _ms(job.ended_at), attempts,
        [WaitReasonView(each.kind, each.text, each.until_ms, each.job) for each in reasons],
        record.retry_ms or None, workflow_id_of(record.call), workflow,
    )  # fmt: skip


def summary_of(job: ListedJob) -> JobSummary:
    """Convert a job of a list."""
    return JobSummary(
        job.id, cast(State, job.state), job.queue, job.group, job.task, job.since_ms, job.attempt, job.worker,
        job.due_ms, _tagged(job.progress), job.error, job.arguments, job.run_ms, job.retry_ms, job.workflow_id,
    )  # fmt: skip


def worker_of(worker: WorkerInfo) -> JobWorker:
    """Convert a worker."""
    running = list(map(summary_of, worker.running))
    report = worker.report
    return JobWorker(
        worker.name, worker.connected, sorted(worker.queues), running, worker.last_job_ms, worker.slots,
        report.release if report else None, report.memory_bytes if report else None,
    )  # fmt: skip


def _tagged(value: Any) -> Any:
    return msgspec.json.decode(values.write(value))


def _ms(moment: datetime | None) -> int | None:
    return None if moment is None else round(moment.timestamp() * 1000)
