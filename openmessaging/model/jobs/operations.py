"""The operations on jobs that our own broker offers beside those of the driver interface."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.jobs.types import (
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobClaim,
    JobCount,
    JobHeartbeat,
    JobOutcome,
    JobPage,
    JobRecord,
    JobState,
    LimitUsage,
    TaskLimits,
    WithdrawalStatus,
)
from openmessaging.model.spi import OutgoingBatch

LONGEST_WAIT = 60.0
"""Seconds after which a call that waits for a job is answered at the latest."""
LARGEST_PAGE = 1_000
"""The most jobs or notes in one answer."""
_TWO_LOCKS_BYTES = 4_096


class JobConditions(msgspec.Struct, frozen=True, omit_defaults=True):
    """What must hold for new jobs to be stored."""

    unique_key: str = ""
    """The digest of a key that no waiting or running job of the queue may hold."""
    ids: list[str] = []
    """Ids that no job may have in any of `queues`."""
    queues: list[str] = []
    newest_call: bytes = b""
    """If a job holds the unique key, this replaces its call."""
    is_follow_up: bool = False
    """Whether the jobs follow from work that was accepted earlier, so that a full queue takes them too."""


class FinishedJob(msgspec.Struct, frozen=True):
    """The end of an attempt, with all that is stored together with it."""

    claim: JobClaim
    outcome: JobOutcome
    reason: str = ""
    """The reason of its dead letter, as for a rejection."""
    batches: list[OutgoingBatch] = []
    """The next steps, and the changes of notes."""


class WithdrawnJob(msgspec.Struct, frozen=True):
    """The end of a queued job that no worker has, with all that is stored together with it."""

    job_id: str
    state: JobState
    """`cancelled`, or `failed` for a job that has expired."""
    keep: float
    """Seconds for which the job is kept afterwards."""
    batches: list[OutgoingBatch] = []
    """The next steps, and the changes of notes."""


class NotePage(msgspec.Struct, frozen=True):
    """Some of the notes of one subject."""

    offsets: dict[str, int]
    """By key, the oldest first."""
    total: int
    """How many notes the subject has."""


class JobOperations(Protocol):
    """A driver whose broker keeps an index of jobs. A queue is given by its full name.

    An operation raises `ErrorKind.NOT_FOUND` if its group keeps no results. Where `group` may be None, that
    stands for a queue of tasks whose first worker has not started yet.
    """

    async def enqueue_jobs(
        self, queue: str, group: str, batches: list[OutgoingBatch], conditions: JobConditions, since_ms: int = 0
    ) -> str | None:
        """Store batches if the conditions hold. Returns nothing, or the id of the job that holds the unique key.

        Without batches, this only checks. A repeated call has `since_ms`, as a repeated send does.

        Raises `ErrorKind.ALREADY_EXISTS` for an id that is in use.
        """

    async def heartbeat_jobs(self, queue: str, group: str, heartbeats: list[JobHeartbeat]) -> list[ClaimStatus]:
        """Record that jobs start or still run, unless they are cancelled or their leases are lost."""

    async def finish_jobs(self, queue: str, group: str, finished: list[FinishedJob]) -> list[ClaimStatus]:
        """End attempts. Each one that is still `held` stores its outcome and batches, and settles its message.

        All of that is one atomic change, which is durable when this returns. If this raises, nothing has changed.
        """

    async def get_job_checkpoint(self, queue: str, group: str, job_id: str) -> bytes:
        """Return the checkpoint that a heartbeat has last stored for a job. It is empty if there is none."""

    async def declare_job_limits(self, queue: str, group: str, limits: TaskLimits, declared_in: str = "") -> str:
        """Set or remove the limits of some tasks, and return a text that identifies the group until it is deleted.

        Nothing changes if that text equals `declared_in`, so a worker that reconnects replaces no newer limits.

        Raises OMSUnsupportException for a new limit while a node of the cluster runs a release before 0.5.0.
        """

    async def get_job_limit_usage(self, queue: str, group: str, task: str, key: str) -> LimitUsage | None:
        """Return how much of its task's limit a key uses, or nothing if the task has no limit."""

    async def get_job(self, queue: str, group: str | None, job_id: str, wait: float = 0.0) -> JobRecord:
        """Return a job, after up to `wait` seconds (at most 60) for its end. An unknown job is not waited for.

        A job that was dropped is unknown too, but has an `error` and an `ended_ms`.
        """

    async def list_jobs(
        self, queue: str, group: str | None, state: JobState | None, task: str | None, limit: int, before: str = ""
    ) -> JobPage:
        """List up to `limit` jobs (at most 1,000), the newest first. `before` is the cursor of the last one seen."""

    async def count_jobs(self, queue: str, group: str | None) -> list[JobCount]:
        """Count the jobs by task and state."""

    async def job_timeline(self, queue: str, group: str | None, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by task and by the interval (of at most 200) in which they ended."""

    async def revoke_job(self, queue: str, group: str, job_id: str) -> bool:
        """Cancel a job. Returns false if it is done, failed or unknown."""

    async def withdraw_jobs(self, queue: str, group: str, jobs: list[WithdrawnJob]) -> list[WithdrawalStatus]:
        """End up to 1,000 jobs whose messages no worker has, each atomically with its batches.

        The batches of any other job are not stored. With the state `cancelled`, it is cancelled as by `revoke_job`.
        """

    async def list_expired_jobs(self, queue: str, group: str, limit: int) -> list[str]:
        """Return the ids of up to `limit` jobs (at most 1,000) that no worker has, and whose ttl has passed."""

    async def run_job_now(self, queue: str, group: str, job_id: str) -> bool:
        """Make a delayed, postponed or retrying job due now. Returns false unless it has a message and waits."""

    async def retry_job(self, queue: str, group: str, job_id: str) -> bool:
        """Send a failed job's dead letter back to its queue. Returns false if it has none."""

    async def delete_job(self, queue: str, group: str, job_id: str) -> None:
        """Forget a failed job and its dead letter. A job in any other state stays."""

    async def list_job_notes(self, queue: str, group: str, subject: str, after: int = -1) -> NotePage:
        """List up to 1,000 of a subject's notes whose offsets are greater than `after`."""


def exchanges_keys(notes: str, batches: Sequence[OutgoingBatch], conditions: JobConditions) -> bool:
    """Whether an enqueue only changes locks in this queue of notes, as that of a worker which ends a burst does."""
    if not batches or not conditions.unique_key or conditions.newest_call:
        return False

    is_small = sum(each.batch.size for each in batches) <= _TWO_LOCKS_BYTES
    return is_small and all(each.destination == notes for each in batches)


def id_in_use(job_id: str, state: str) -> OMSRuntimeException:
    """Return the error for a new job whose chosen id another job has."""
    text = f"there is a job {job_id}, which is {state}"
    step = "Choose another id. To send a job only while no such job waits or runs, use unique="
    return error(Code.DESTINATION_ALREADY_EXISTS, text, next_step=step, field="job_id")


def key_in_use(job_id: str, holder: str) -> OMSRuntimeException:
    """Return the error for retrying a failed job while another holds its unique key."""
    text = f"the job {job_id} is unique, and the job {holder} with the same key waits or runs"
    return error(Code.DESTINATION_ALREADY_EXISTS, text, next_step="Wait for that job, or cancel it")


def invalid_cursor(cursor: str) -> OMSRuntimeException:
    """Return the error for a cursor that no list has given out."""
    step = "Give the cursor of the last job of the previous page"
    return bad_argument(f"invalid cursor {cursor!r:.80}", next_step=step, field="before")
