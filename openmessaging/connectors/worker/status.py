"""The statuses that workers report for pipelines and their tasks."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Literal

import msgspec


class State(StrEnum):
    """The state of a task. A pipeline's state is the first one in this list that any of its tasks has."""

    FAILED = "FAILED"
    """The task has stopped with an error."""
    UNASSIGNED = "UNASSIGNED"
    """No worker runs the task yet."""
    RETRYING = "RETRYING"
    """The task is waiting for a system that is down."""
    RUNNING = "RUNNING"
    """A worker is running the task."""
    PAUSED = "PAUSED"
    """The pipeline was paused or stopped."""
    FINISHED = "FINISHED"
    """The task's input has ended."""


class TaskStatus(msgspec.Struct):
    """The state and counters of a task. Counters start at 0 whenever the task starts."""

    id: str
    """The task's id: `source-N`, or the sink's name followed by `-N`. N counts from 0."""
    kind: Literal["source", "sink"]
    """Whether the task runs the source or a sink."""
    state: State = State.UNASSIGNED
    """The task's state."""
    worker: str | None = None
    """The id of the worker that runs the task, if any."""
    error: str | None = None
    """Why the task has failed or is retrying. Secrets are removed from the text."""
    read: int = 0
    """The number of records taken from the source, or for a sink from the queue."""
    written: int = 0
    """The number of records stored in the queue, or for a sink in its target."""
    dropped: int = 0
    """The number of records that a transform or a condition left out."""
    dead_letters: int = 0
    """The number of records that became dead letters."""
    retries: int = 0
    """How often the task has tried again after an error."""
    done: int = 0
    """How much of its input a source has read, in a unit of the source's choice, such as bytes."""
    total: int | None = None
    """The size of a source's input in the unit of `done`, if it is known."""
    skipped: dict[str, int] = {}
    """How much input a source has left out on purpose, by reason."""
    behind_ms: int | None = None
    """The age in milliseconds of the last change that a running source has read, or 0 once it has caught up."""


class PipelineStatus(msgspec.Struct):
    """The state of a pipeline and of its tasks."""

    name: str
    """The pipeline's name."""
    state: State
    """The first `State` that any of the tasks has."""
    tasks: list[TaskStatus]
    """The status of each task."""
    lag: dict[str, int | None] = {}
    """The number of messages that each sink has not acknowledged, or None if the system does not report it."""
    behind_bytes: int | None = None
    """The size of the source database's log after the committed offset, if it is known."""
    retained_bytes: int | None = None
    """The size of the log that the database keeps for the pipeline, such as the WAL of a replication slot."""
    incomplete_tables: dict[str, str] = {}
    """The captured tables whose copy may differ from the database, each with the reason. Only `Connect.status` fills
    this in."""

    @classmethod
    def of(cls, name: str, tasks: list[TaskStatus]) -> PipelineStatus:
        """Return the status of a pipeline that has these tasks."""
        return cls(name, min((task.state for task in tasks), key=list(State).index, default=State.UNASSIGNED), tasks)


class WorkerStatus(msgspec.Struct):
    """A running worker."""

    id: str
    """The worker's id."""
    seen_ms: int
    """The time of the worker's last heartbeat, in milliseconds since the Unix epoch."""
    tasks: list[str]
    """The tasks that the worker runs, each as `PIPELINE/TASK`."""
    problems: list[str] = []
    """The background tasks in the worker's process that keep failing. The list is empty if the worker is healthy."""
    background_failures: dict[str, int] = {}
    """How often each background task in the worker's process has failed."""


class Offsets(msgspec.Struct, forbid_unknown_fields=True):
    """The offsets from which a pipeline resumes."""

    source: dict[str, Any] = {}
    """The source's offset in each of its partitions."""
    sinks: dict[str, dict[str, dict[int, int]]] = {}
    """The first offset that is not acknowledged, by sink, queue and partition."""
