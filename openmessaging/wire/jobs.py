"""What clients in other languages and a server tell each other about jobs, over the native protocol."""

from __future__ import annotations

import msgspec


class JobStatus(msgspec.Struct, frozen=True):
    """The state of a job."""

    state: str
    """`waiting`, `running`, `retrying`, `done`, `failed`, `cancelled` or `unknown`."""
    attempt: int = 0
    """The number of the latest attempt; 0 before the first."""
    progress: str = "null"
    """What the job last reported, as JSON."""
    result: str = "null"
    """What it returned, as JSON."""
    error: str | None = None
    """Why its latest attempt failed."""
    exception: str | None = None
    """The full name of the class of that error, if the worker recorded it."""


class TaskRoute(msgspec.Struct, frozen=True):
    """Where the jobs of a task go, and the options that it declares for them."""

    queue: str
    """The queue's full name."""
    group: str | None = None
    """The group of the app that has the task, if a worker has published it."""
    delay_ms: int = 0
    """The delay of a job; 0 for none."""
    ttl_ms: int = 0
    """How long after its due time a job may begin; 0 for no limit."""
    priority: int = 0
    """The priority of a job; 0 for the default."""
    merges_jobs: bool = False
    """Whether the task is unique or debounced. Its jobs are then enqueued with `enqueue_task`, and not sent."""


class NewTaskJob(msgspec.Struct, frozen=True):
    """The call of a task. An option that is not given is as the task declares it."""

    task: str
    """The task's name."""
    namespace: str
    """The sender's namespace, in which the task is looked up."""
    call: bytes
    """The body of a call, of which `args`, `kwargs` and `ttl` are used."""
    token: str
    """24 random hexadecimal digits in lower case, which are the same when the operation is repeated."""
    queue: str | None = None
    """The queue's full name."""
    group: str | None = None
    """The app's group. It is needed until a worker has run."""
    properties: dict[str, str] = {}
    """The user's properties for the job's message."""
    delay_ms: int | None = None
    """The job's delay; 0 for none."""
    priority: int | None = None
    """The job's priority, from 1 to 10."""
    unique: str | None = None
    """A key that only one waiting or running job of the task can have."""
    job_id: str | None = None
    """An id of the sender's choice. One that is in use is refused."""


class EnqueuedTask(msgspec.Struct, frozen=True):
    """The job that stands for the call of a task."""

    job_id: str
    """The job's id."""
    queue: str
    """The queue's full name."""
    is_new: bool = True
    """False for an earlier job with the same unique key, or of the same burst."""
