"""`JobTable`: what a driver offers if its system can keep one indexed row for each job, as PostgreSQL and Redis can.

A job is still a message in its queue, and its owner is that message's lease. The row is what the system knows of it.
`spec/job-table.md` has the rules by which rows change. Queues have their full names, and times are the server's.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from enum import StrEnum
from typing import Any, Protocol

import msgspec

from openmessaging.model.jobs.call import SecretPaths
from openmessaging.model.jobs.operations import JobConditions, NotePage
from openmessaging.model.jobs.records import Report
from openmessaging.model.jobs.types import (
    AttemptRecord,
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobCount,
    JobState,
    LimitUsage,
    TaskLimits,
    WithdrawalStatus,
)
from openmessaging.model.message import Record
from openmessaging.model.spi import SubscriptionDefaults, SubscriptionSpec

GRACE_SHARE = 1 / 3
"""The last part of a lease, which begins only when a claim finds the first part over. No outage can use it up."""


class MessageWrite(msgspec.Struct, frozen=True, gc=False):
    """A job or a dead letter to store. Its headers have `messageId`, `bornTimestamp` and any `priority`."""

    queue: str
    record: Record
    delay_ms: int = 0


class RecordWrite(msgspec.Struct, frozen=True, gc=False):
    """A change of one job's state. The body is its call, progress, result or traceback, as in `spec/tasks.md`."""

    queue: str
    job_id: str
    report: Report
    body: bytes = b""


class NoteWrite(msgspec.Struct, frozen=True, gc=False):
    """A unique lock, a pending step or an entry of a group, with the key that `spec/tasks.md` gives it."""

    queue: str
    key: str
    body: bytes = b""
    task: str | None = None


class JobWrites(msgspec.Struct):
    """What is stored together, in the order of these fields."""

    notes: list[NoteWrite] = []
    messages: list[MessageWrite] = []
    records: list[RecordWrite] = []
    deleted_notes: list[NoteWrite] = []


class Conflict(msgspec.Struct, frozen=True):
    """The job because of which an enqueue has stored nothing."""

    job_id: str
    state: JobState | None = None
    """The job's state if it has one of the chosen ids. None if it holds the unique key."""


class LeasedJob(msgspec.Struct, frozen=True, gc=False):
    """A message that a worker has claimed. Its headers also have `offset` and `storeTimestamp`."""

    record: Record
    partition: int
    attempt: int
    is_cancelled: bool
    receipt: object
    """The driver's proof of this lease."""


class HeldJob(SubscriptionDefaults):
    """Stands for the subscription of a claimed job, when `Driver.commit` is to acknowledge its message."""

    def __init__(self, spec: SubscriptionSpec, job: LeasedJob) -> None:
        self.spec = spec
        self.job = job
        self.is_in_transaction = False

    def join_transaction(self) -> object:
        """Return the receipt for a transaction. A renewal that finds the message gone no longer means a loss."""
        self.is_in_transaction = True
        return self.job.receipt


class LeaseAction(StrEnum):
    """What becomes of a leased message."""

    RENEW = "renew"
    REDELIVER = "redeliver"
    ACKNOWLEDGE = "acknowledge"


class JobUpdate(msgspec.Struct, frozen=True):
    """A worker's heartbeat or outcome. It takes effect as a whole, and only while the lease holds."""

    job_id: str
    receipt: object
    """None if the message was settled before. Then nothing is checked, and only the writes are stored."""
    action: LeaseAction
    attempts: int
    """How many of the message's deliveries count from now on."""
    delay_ms: int = 0
    """The time until a message is redelivered."""
    writes: JobWrites | None = None
    checkpoint: bytes = b""
    """Replaces the job's checkpoint, unless it is empty."""
    skipped: bool = False
    """Whether the lease ends without a call of the task, so that it does not count against the task's rate."""


class JobWithdrawal(msgspec.Struct, frozen=True):
    """The end of a queued job that no worker has. It takes effect as a whole, or else at most cancels the job."""

    job_id: str
    state: JobState
    """`cancelled`, or `failed` for a job that has expired."""
    error: str | None
    keep_ms: int
    writes: JobWrites


class StoredJob(msgspec.Struct):
    """The row of a job. A list leaves out `attempts`, long calls and long values."""

    id: str
    state: JobState
    """`retrying` or `cancelled` if the worker of a running job has gone silent, and `unknown` after a move.

    It is also `unknown` if the job was dropped, and `error` is then the `DropReason`.
    """
    since_ms: int
    task: str | None = None
    attempt: int = 0
    worker: str | None = None
    started_ms: int = 0
    """When the attempt that has not ended began, or 0 if there is none."""
    enqueued_ms: int = 0
    due_ms: int | None = None
    call: bytes | None = None
    encoding: str = ""
    value: bytes = b""
    """The progress while it runs, and the result once it is done."""
    secrets: SecretPaths = []
    error: str | None = None
    attempts: list[AttemptRecord] = []
    """Those that are over. One whose worker was lost has no `ended_ms`."""
    moved_to: str | None = None
    run_ms: int | None = None
    """How long the latest attempt took, if it has an outcome."""
    delay_ms: int = 0
    """The time from that outcome until the next attempt, or 0 if it is not known."""


class Adoption(StrEnum):
    """How far a group is with taking charge of a queue's rows."""

    DONE = "done"
    IMPORTING = "importing"
    """There is more to read of what was stored without the table."""
    REFUSED = "refused"
    """The rows belong to another group."""


class JobSource(Protocol):
    """A worker's membership in the group that runs a queue's jobs."""

    can_claim_ahead: bool
    """Whether `claim` takes `replaced`."""

    async def declare_limits(self, limits: TaskLimits) -> None:
        """Store limits with the group, now and whenever it has to be created again. See `spec/job-limits.md`."""

    async def wait_for_jobs(self) -> None:
        """Return when a claim may find a job, which is at once after a full claim. This may be cancelled."""

    async def claim(self, limit: int, worker: str, replaced: Sequence[object] = ()) -> list[LeasedJob]:
        """Lease up to `limit` due jobs and mark them as running, without waiting.

        `replaced` has the receipts of jobs whose outcomes are on their way. Each lowers the limit by one if the server
        still has its lease. So the worker never holds more leases than slots, whichever call arrives first.

        The jobs of a claim whose answer is lost are given back, uncounted, by the next claim or by `close`.
        """

    async def update(self, updates: Sequence[JobUpdate]) -> list[ClaimStatus]:
        """Store updates in order. A renewal is answered with `cancelled` if someone has cancelled its job.

        A call is repeated after a lost answer. If it raises an error that is no outage, it has changed nothing.
        """

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """Return True as soon as a running job may have been cancelled, or False after `timeout` seconds."""

    async def probe(self) -> None:
        """Raise `ErrorKind.UNAVAILABLE` or `TIMEOUT` while the system is down. This is called every few seconds."""

    async def close(self) -> None:
        """Leave the group."""


type Rest = Callable[[], Coroutine[Any, Any, object]]
"""What is left of an enqueue that another thread has begun. It must be called and awaited in the table's event loop."""


class JobTable(Protocol):
    """The rows of all jobs of one system. Calls raise as `Driver.send` does."""

    async def adopt(self, queue: str, group: str, *, is_worker: bool) -> Adoption:
        """Make a group the owner of a queue's rows, and import a bounded part of what is stored without them.

        A worker takes over from an owner that is no consumer group of the queue.
        """

    async def owners(self) -> dict[str, str | None]:
        """Return the owner of each queue whose adoption is done, and None for the other queues that have rows."""

    async def end_old_formats(self, state_queues: Sequence[str]) -> None:
        """Record that a client must know the job table to use this system. This is safe to repeat.

        `state_queues` are the queues that the table has replaced. 0.4.0 must not create them again once they are
        deleted.
        """

    async def shrink_state_queue(self, name: str) -> int:
        """Delete a bounded part of a state queue that is too large to delete in one call.

        Returns about how many messages are left, or 0 once the queue is small enough.
        """

    async def enqueue(
        self, queue: str, group: str, writes: Sequence[JobWrites], conditions: JobConditions
    ) -> Conflict | None:
        """Store writes once, even if the call has to be repeated. Calls may overlap.

        With a unique key, the lock on it is the first note. Without writes, this only checks the conditions.
        """

    async def aenqueue_directly(self, queue: str, group: str, writes: Sequence[JobWrites]) -> Rest | None:
        """Store writes without conditions from another event loop. Returns what is left, if anything is."""

    async def subscribe(self, spec: SubscriptionSpec) -> JobSource:
        """Join a consumer group, creating it and its queue if necessary."""

    async def limit_usage(self, queue: str, task: str, key: str) -> LimitUsage | None:
        """Return how much of its task's limit a key uses, or None if the task has no limit."""

    async def checkpoint(self, queue: str, job_id: str) -> bytes:
        """Return a job's checkpoint, which is empty if it has none."""

    async def release_delayed(self, queue: str) -> None:
        """Move the delayed jobs that are due into their queue. A worker without a `JobSource` calls this regularly."""

    async def get(self, queue: str, job_id: str, wait: float) -> StoredJob | None:
        """Return a job, after up to `wait` seconds for its end. An unknown or moved job is not waited for."""

    async def page(
        self, queue: str, state: JobState | None, task: str | None, before: tuple[int, str] | None, limit: int
    ) -> list[StoredJob]:
        """List jobs by `since_ms` and id in descending order, beginning below `before`."""

    async def count(self, queue: str) -> list[JobCount]:
        """Count the jobs by task and state."""

    async def ready_age_ms(self, queue: str, group: str) -> int | None:
        """Return for how long a claim could have had a job, or 0. The cost does not grow with the backlog.

        Returns None if the system still has the format of a release that cannot tell.
        """

    async def timeline(self, queue: str, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by task and by the interval of their `since_ms`."""

    async def announce(self, queue: str, worker: str, lasts_ms: int, report: str = "") -> None:
        """List a worker of a queue for this long, with what it tells of itself. With 0, it is no longer listed."""

    async def workers(self, queue: str) -> list[str]:
        """Return the names of the workers that are listed now."""

    async def worker_reports(self, queue: str) -> dict[str, str]:
        """Return the reports of the listed workers by name. Workers of 0.5.0 have none."""

    async def completed_group(self, queue: str, key: str) -> dict[str, bytes] | None:
        """Return a group's entries, the oldest first, if the one with this key was the first to complete it.

        Without a plan, return that entry alone, or no entry if it is gone too. Otherwise return None.
        """

    async def notes(self, queue: str, subject: str, after: int) -> NotePage:
        """List the notes of a `workflow:` or a `group:`. See `JobStore.notes`."""

    async def expired(self, queue: str, limit: int) -> list[str]:
        """Return the ids of up to `limit` waiting or retrying jobs whose ttl has passed."""

    async def needs_upkeep(self, queue: str) -> bool:
        """Return whether a queue may have a job with a ttl or a workflow. True is always a valid answer."""

    async def withdraw(self, queue: str, group: str, withdrawals: Sequence[JobWithdrawal]) -> list[WithdrawalStatus]:
        """End jobs whose messages no worker has. See `JobStore.withdraw`."""

    async def run_now(self, queue: str, job_id: str) -> bool:
        """Make a delayed, postponed or retrying job due now. Returns False unless the job has a message and waits."""

    async def cancel(self, queue: str, job_id: str) -> bool:
        """Cancel a job. Returns False if it is done, failed or unknown."""

    async def dead_letter(self, queue: str, job_id: str) -> Record | None:
        """Return the dead letter of a failed job, if it has one."""

    async def retry(self, queue: str, job_id: str, writes: JobWrites, unique_key: str) -> Conflict | bool:
        """Replace a failed job's dead letter with writes, as `enqueue` stores them. Returns False if it has none.

        Raises `ErrorKind.BUSY` while a redrive holds the letter.
        """

    async def delete(self, queue: str, job_id: str) -> None:
        """Forget a failed job and its dead letter. Raises as `retry`."""

    async def forget_older(self, queue: str, age_ms: int) -> bool:
        """Delete some of the results that are older than this, and return whether there may be more."""


class BlockingJobTable(Protocol):
    """What a `JobTable` may offer to threads beside its event loop, which saves them two switches for each job."""

    def can_enqueue_directly(self, queue: str) -> bool:
        """Return whether a job for this queue can probably be sent from the calling thread."""

    def enqueue_directly(self, queue: str, group: str, writes: JobWrites) -> Rest | None:
        """Store writes without conditions on this thread. Returns what is left for the event loop, if anything is."""
