"""The bodies and queries of the REST API of pipelines."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

Definition = Annotated[dict[str, Any], Meta(description="The content of a pipeline file.")]
StateName = Literal["FAILED", "UNASSIGNED", "RETRYING", "RUNNING", "PAUSED", "FINISHED"]


class TaskView(msgspec.Struct, rename="camel"):
    """A task of a pipeline. Its counters start at 0 whenever it starts."""

    id: str
    kind: Literal["source", "sink"]
    state: StateName
    worker: str | None
    error: str | None
    read: int
    written: int
    dropped: int
    dead_letters: int
    retries: int
    skipped: Annotated[dict[str, int], Meta(description="Input that a source has left out on purpose, by reason.")]
    behind_ms: Annotated[int | None, Meta(description="The age of the last change that a source has read.")]


class PipelineView(msgspec.Struct, rename="camel"):
    """The status of a pipeline. `lag` has the messages that each sink has not acknowledged, or null if unknown."""

    name: str
    state: StateName
    tasks: list[TaskView]
    lag: dict[str, int | None]
    behind_bytes: Annotated[int | None, Meta(description="The source database's log after the committed offset.")]
    retained_bytes: Annotated[int | None, Meta(description="The log that this database keeps for the pipeline.")]


class PipelineList(msgspec.Struct):
    """The applied pipelines."""

    pipelines: list[PipelineView]


class WorkerView(msgspec.Struct, rename="camel"):
    """A running worker, with the time of its last heartbeat and its tasks as `PIPELINE/TASK`."""

    id: str
    seen_ms: int
    tasks: list[str]


class WorkerList(msgspec.Struct):
    """The running workers."""

    workers: list[WorkerView]


class PipelineOffsets(msgspec.Struct, forbid_unknown_fields=True):
    """Where a pipeline resumes: the source by partition, and the sinks by name, queue and partition."""

    source: dict[str, Any] = {}
    sinks: dict[str, dict[str, dict[int, Annotated[int, Meta(ge=0, le=1 << 62)]]]] = {}


class PipelineFault(msgspec.Struct):
    """A mistake in a definition, with the keys and list indexes that lead to it."""

    path: list[str | int]
    message: str


class PipelineValidation(msgspec.Struct):
    """The faults of a definition. `unchecked` names the types whose settings only a worker can check."""

    valid: bool
    faults: list[PipelineFault]
    unchecked: list[str]


class RestartedTasks(msgspec.Struct):
    """The tasks that will restart."""

    tasks: list[str]


class RestartQuery(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """Which tasks to restart."""

    task: Annotated[str | None, Meta(description="The id of one task; by default all.")] = None
    only_failed: bool = False


class OffsetResetQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Which offsets to reset."""

    only: Annotated[str | None, Meta(description="`source` or the name of a sink; by default all.")] = None
