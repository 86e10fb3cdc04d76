"""The values that a job store takes and returns. Arguments, progress and results stay encoded."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from openmessaging.model.jobs.call import SecretPaths

LOST = "its worker has stopped without ending it"
EXPIRED = "its ttl has ended before the next attempt"
INTERRUPTED = "its worker was shut down before it ended"
TAGGED = "tagged"
"""The encoding of a task's result."""
LISTED_PROGRESS_BYTES = 200
"""A list of jobs leaves out progress that is longer than this."""
LISTED_CALL_BYTES = 8192
"""A list of jobs leaves out calls that are longer than this."""
MAX_INTERVALS = 200


class JobState(StrEnum):
    """The state of a job. Each member equals its name in lower case, so `job.state == "done"` works."""

    WAITING = "waiting"
    """The job is queued, delayed, or held back by a limit or an earlier step."""
    RUNNING = "running"
    """A worker has started an attempt."""
    RETRYING = "retrying"
    """An attempt has failed or its worker has died, and another will follow."""
    DONE = "done"
    """The function has returned."""
    FAILED = "failed"
    """The job has failed for good and is a dead letter, which can be retried by hand.

    Or its `ttl` has passed, or it was dropped, as by a purge. Its error then says so.
    """
    CANCELLED = "cancelled"
    """The job was cancelled, and will not run again."""
    UNKNOWN = "unknown"
    """The job was never sent, or ended more than `keep_results` ago without leaving a dead letter."""


ENDED = frozenset((JobState.DONE, JobState.FAILED, JobState.CANCELLED))
CHARTED = (JobState.DONE, JobState.FAILED)
"""The states that a timeline counts."""


class EncodedValue(msgspec.Struct, frozen=True, gc=False):
    """A result or a progress report."""

    encoding: str = ""
    """`tagged`, `codec`, `text` or `bytes`. It is empty if there is no value."""
    data: bytes = b""


class AttemptRecord(msgspec.Struct, frozen=True):
    """One attempt at a job."""

    number: int
    worker: str
    started_ms: int
    ended_ms: int = 0
    """0 while it runs, and if its worker has died."""
    error: str | None = None
    exception: str | None = None
    traceback: str | None = None


class JobRecord(msgspec.Struct, omit_defaults=True):
    """All that a store knows of one job. A time is 0 if it is not known."""

    id: str
    state: JobState
    attempt: int = 0
    task: str | None = None
    call: bytes | None = None
    """The body of its message, if it calls a task."""
    value: EncodedValue = EncodedValue()
    """The progress while it runs, and the result once it is done."""
    secrets: SecretPaths = []
    """Where the result has secrets."""
    error: str | None = None
    enqueued_ms: int = 0
    ended_ms: int = 0
    attempts: list[AttemptRecord] = []
    """The first attempt and the latest 20."""
    moved_to: str | None = None
    """Of an unknown job, the full name of the queue to which a worker has moved it."""
    retry_ms: int = 0
    """When the next attempt of a retrying or postponed job is due."""
    due_ms: int | None = None
    """When a delayed job is or was due. With null, the `due_ms` of its call holds."""


class JobRow(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job in a list."""

    id: str
    state: JobState
    task: str | None
    since_ms: int
    """When it came into its state."""
    attempt: int = 0
    worker: str | None = None
    due_ms: int | None = None
    progress: EncodedValue = EncodedValue()
    error: str | None = None
    cursor: str = ""
    """Its place in the list. The cursor of a newer job is the greater text, also across queues."""
    call: bytes = b""
    """The body of its message, if it calls a task and has at most 8,192 bytes."""
    run_ms: int | None = None
    """How long its latest attempt took, if that has ended."""
    retry_ms: int = 0
    """When the next attempt of a retrying or postponed job is due, or 0 if that is not known."""


class JobPage(msgspec.Struct, frozen=True):
    """A page of jobs, the newest first."""

    jobs: list[JobRow]
    more: bool
    """Whether there may be older ones."""


class JobCount(msgspec.Struct, frozen=True):
    """The number of one task's jobs in one state."""

    task: str | None
    state: JobState
    count: int


class Intervals(msgspec.Struct, frozen=True):
    """Consecutive intervals of time, all of the same length."""

    start_ms: int
    step_ms: int
    count: int

    @property
    def end_ms(self) -> int:
        """The first time after the last interval."""
        return self.start_ms + self.count * self.step_ms


class IntervalCount(msgspec.Struct, frozen=True):
    """A number of one task's jobs that became done or failed in one interval. Entries for the same interval add up."""

    task: str | None
    state: JobState
    interval: int
    """From 0."""
    count: int


class TaskLimit(msgspec.Struct, frozen=True, omit_defaults=True):
    """The limit that workers have declared for a task. A number is 0 if it is not limited."""

    by_key: bool = False
    """Whether each key has the limit to itself."""
    concurrency: int = 0
    """How many jobs may be leased at once."""
    starts: int = 0
    """How many jobs may be claimed within any `period_ms`."""
    period_ms: int = 0


TaskLimits = dict[str, TaskLimit | None]
"""What a worker declares, by the names of its tasks. None removes a task's limit."""


class LimitUsage(msgspec.Struct, frozen=True):
    """How much of its task's limit one key uses now."""

    limit: TaskLimit
    running: int = 0
    next_start_ms: int = 0
    """When the rate allows another start, or 0 if it does now."""


class JobClaim(msgspec.Struct, frozen=True, gc=False):
    """A worker's claim on a job, for one attempt. The lease and the offset are the token that a store checks."""

    job_id: str
    task: str | None
    lease_id: int
    """0 if the worker has already settled the message. Then there is nothing to check, and only a record is stored."""
    partition: int
    offset: int
    attempt: int
    redrives: int = 0
    enqueued_ms: int = 0
    expires_ms: int = 0
    keep: float | None = None
    """Seconds for which the job is kept after its end. With null, it gets no records."""


class ClaimStatus(StrEnum):
    """A store's answer to the holder of a claim."""

    HELD = "held"
    CANCELLED = "cancelled"
    """The worker should stop the job, and finish it as cancelled."""
    LOST = "lost"
    """The lease has ended, so nothing was stored. The worker should stop the job."""


class WithdrawalStatus(StrEnum):
    """A store's answer to a request to end a job that no worker has."""

    WITHDRAWN = "withdrawn"
    """The job has ended, and no worker will get its message."""
    DELIVERABLE = "deliverable"
    """A worker has the job's message or will get it, so that worker ends the job."""
    PENDING = "pending"
    """The job is a step that waits for an earlier one, and has no message yet."""
    OVER = "over"
    """The job had ended before, or is unknown."""


class JobHeartbeat(msgspec.Struct, frozen=True, gc=False):
    """A worker's report that a job runs. The first one of an attempt has `worker` and `call`."""

    claim: JobClaim
    worker: str | None = None
    """`host:pid`."""
    call: bytes = b""
    progress: EncodedValue = EncodedValue()
    checkpoint: bytes = b""
    """Replaces the job's checkpoint. A heartbeat that has one is durable when it is answered with `held`."""


class JobOutcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """How an attempt has ended."""

    state: JobState
    """The job's next state. With `waiting`, the attempt does not count."""
    result: EncodedValue = EncodedValue()
    secrets: SecretPaths = []
    """Where the result has secrets."""
    error: str | None = None
    exception: str | None = None
    """The full name of the class of what was raised. A job that has failed with one becomes a dead letter."""
    traceback: str = ""
    delay: float = 0.0
    """Seconds until a job that is `retrying` or `waiting` can be claimed again."""
    moved_to: str | None = None
    """With `failed`, the full name of the queue in which the job goes on."""
    skipped: bool = False
    """Whether the task was never called, so that the claim does not count against its rate."""
    call: bytes = b""
    """The body of its dead letter, if that is not the body of its message. A skipped job goes on showing it."""
    interrupted: bool = False
    """With `waiting`, whether a shutdown has cut the run short. It stays in the job's history, but does not count."""

    @property
    def parks(self) -> bool:
        """Whether the job is to wait for another worker, because this one cannot run it."""
        return self.state is JobState.WAITING and self.delay > 0 and self.error is not None

    @property
    def postpones(self) -> bool:
        """Whether the job's task has asked to be called again later, without using up an attempt."""
        return self.state is JobState.WAITING and self.delay > 0 and self.error is None and not self.skipped
