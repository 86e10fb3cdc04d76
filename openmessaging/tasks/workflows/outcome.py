"""What a program is told of a workflow, and of the members of a group."""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.types import JobState


class WorkflowProgress(msgspec.Struct, frozen=True):
    """How many jobs of a chain or a group have ended, and how. `JobHandle.workflow` returns one.

    Only the calls of tasks are counted, and no failure handlers. A step that is skipped counts as failed or as
    cancelled, like the step before it.
    """

    id: str
    """The workflow's id, which is that of its last step."""
    total: int
    """The number of its jobs."""
    done: int
    """How many have succeeded."""
    failed: int
    """How many have failed for good."""
    cancelled: int
    """How many were cancelled, or were deleted by a purge of their queue."""
    unfinished: int
    """How many are waiting, running or retrying."""


class Outcome[T](msgspec.Struct, frozen=True):
    """How one member of a group has ended. A group with `despite_failures=True` has a list of these as its result."""

    state: JobState
    """`done`, `failed` or `cancelled`."""
    result: T | None = None
    """What the member returned, or None unless it is done."""
    error: str | None = None
    """Why the member failed, or None if it did not."""
    job_id: str | None = None
    """The id of the job that failed or was cancelled, or None if the member is done."""
