"""`JobStore` and `JobSubscription`: the interface between the code of jobs and the system that keeps them.

Tasks, workers, the command line, the HTTP API and the dashboard use only this interface. `broker.py` implements it for
our own store, `native/` for PostgreSQL and Redis, `external/` for a state URL, and `emulated/` for all other brokers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec

from openmessaging.model.jobs.operations import JobConditions, NotePage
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
from openmessaging.model.message import Message
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.tasks.store.changes import Changes, CompletedGroup, Withdrawal

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.tasks.store.emulated.runs import Runs

LEASE_SECONDS = 30.0
"""The length of a job's lease. If a worker stops renewing it, the job goes to another worker after this time."""
LIST_STEP = 200
"""How many jobs of a long list are read in one call. A store with an index may do nothing else during that call."""
SCAN = 20_000
"""The default for how many records a store without an index searches to list jobs."""


class JobQueue(msgspec.Struct, frozen=True):
    """A queue of jobs, and the consumer group that runs them."""

    name: str
    """The queue's full name, including the namespace."""
    group: str | None
    """The consumer group. It is None if the caller has no app and no worker has started, so no job has run yet."""
    retention: float = 0.0
    """Seconds for which the store must keep the history of a job. With 0, the store creates nothing for this queue."""
    has_tasks: bool = True
    """False for the queue of a listener with `keep_results`."""

    @property
    def group_name(self) -> str:
        """The consumer group, or `default` if it is not known."""
        return self.group or "default"

    def sibling(self, name: str) -> JobQueue:
        """Return another queue of the same app, with the same group and retention. `name` is its full name."""
        return msgspec.structs.replace(self, name=name)


class JobFilter(msgspec.Struct, frozen=True):
    """Which jobs to list."""

    state: JobState | None = None
    task: str | None = None
    limit: int = 50
    before: str = ""
    """The cursor of the last job of the previous page."""
    scan: int = SCAN
    """The most records to read on a system that has no index of jobs. With 0, such a system returns no jobs."""


class JobSubscription(Protocol):
    """A worker's connection to one queue."""

    can_release_uncounted: bool
    """Whether a claimed job can be released without using up an attempt. Some systems count every delivery."""
    can_delay_uncounted: bool
    """Whether the store can hold a job back without counting its delivery, which no emulated one can."""
    claims_in_halves: bool
    """Whether a worker with many slots should fill them in two halves, so that it and the store work at once."""
    can_claim_ahead: bool
    """Whether `claim` takes `replaced`."""
    runs: Runs | None
    """Finds and takes the owners of jobs in their records. It is None if a job's lease is what owns it."""

    async def declare_limits(self, limits: TaskLimits) -> None:
        """Have the store enforce the limits of tasks. Raises OMSUnsupportException for a limit that it cannot."""

    async def claim(self, limit: int, replaced: Sequence[ReceivedMessage] = ()) -> list[ReceivedMessage]:
        """Lease up to `limit` due jobs. This waits for a while if there is none, and may then return nothing.

        `replaced` are jobs whose outcomes are on their way. Each lowers the limit by one until its lease has ended.
        """

    async def claim_now(self, limit: int) -> list[ReceivedMessage] | None:
        """Claim up to `limit` jobs without waiting. An empty list means that no job can start now.

        Returns None if the store cannot tell yet, for example while it sorts a backlog.
        """

    def interrupt(self) -> None:
        """Make a waiting `claim` return now."""

    def on_lost(self, callback: Callable[[Collection[int]], None]) -> None:
        """Register a callback for the ids of leases that the worker has lost, if the system reports that."""

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Register a callback for partitions that move to another worker. It should release their unstarted jobs."""

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """Return True as soon as a job may have been cancelled since the last call, or False after `timeout`."""

    def problems(self, *, outages: bool) -> list[str]:
        """List the reasons why no job can be claimed. An unreachable system is listed only with `outages`."""

    def obstacle(self) -> str | None:
        """Describe what holds up some of the jobs while others run, or return None."""

    async def close(self) -> None:
        """Leave the queue."""


class JobStore(Protocol):
    """The jobs of one system. All calls must come from one event loop, except those named `…_directly`.

    A call raises `ErrorKind.NOT_FOUND` if its queue keeps no results, and otherwise the errors of `Producer.send`.
    """

    is_atomic: bool
    """Whether an `enqueue` of many jobs checks all their chosen ids at once, and stores all of the jobs or none."""

    async def prepare(self, queue: JobQueue, *, update: bool = False) -> None:
        """Create the resources that a queue's jobs need. With `update`, also apply the retention to existing ones.

        Raises OMSUnsupportException if the system cannot keep the state of jobs.
        """

    async def queues(self, name: str | None, job_id: str = "") -> list[JobQueue]:
        """List the queues that have jobs. `name` selects one by its full name, and `job_id` those that may have it."""

    # ---- sending -----------------------------------------------------------------------------------------------------

    async def enqueue(self, queue: JobQueue, changes: Changes, conditions: JobConditions) -> str | None:
        """Store new jobs if the conditions hold.

        Returns None if they were stored, or the id of the existing job that holds their unique key in `queue`. Raises
        `ErrorKind.ALREADY_EXISTS` if a chosen id is in use.

        With empty changes, this only checks the conditions. If the changes have no new jobs, their first lock is the
        one on the unique key.
        """

    async def messages(self, queue: JobQueue, changes: Changes) -> list[Message] | None:
        """Validate changes, and return them as messages that the caller can send in its own transaction.

        Returns None if the changes cannot be expressed as messages, so that only `enqueue` can make them.
        """

    # ---- working -----------------------------------------------------------------------------------------------------

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """Join the workers of a queue."""

    async def heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """Record that an attempt starts or is still running. Returns whether the job is held, cancelled or lost."""

    async def finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, changes: Changes
    ) -> ClaimStatus:
        """End an attempt: store its outcome, settle its message, and make the changes that follow from it.

        Nothing is stored if the claim is lost.
        """

    async def requeue(self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim) -> ClaimStatus:
        """Replace the stored message of a job that has not run with a copy of `message`, at the end of the queue."""

    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:
        """Return the checkpoint that a heartbeat last stored for a job, or empty bytes if there is none.

        If the store keeps no checkpoints, both this and such a heartbeat raise OMSUnsupportException.
        """

    async def completed_group(self, queue: JobQueue, key: str) -> CompletedGroup | None:
        """Return a group of steps if the member with this key has completed it. Exactly one member does that."""

    # ---- finding and managing ----------------------------------------------------------------------------------------

    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """Return a job's record from each of the queues that has the job, has moved it, or has dropped it.

        With a single queue, this first waits up to `wait` seconds for the job to end.
        """

    async def page(self, queue: JobQueue, wanted: JobFilter) -> JobPage:
        """List jobs, the newest first."""

    async def count(self, queue: JobQueue) -> list[JobCount]:
        """Count the jobs by task and state. A store without an index raises OMSUnsupportException for too many."""

    async def timeline(self, queue: JobQueue, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by task and by the interval in which they ended. Raises like `count`."""

    async def limit_usage(self, queue: JobQueue, task: str, key: str) -> LimitUsage | None:
        """Return how much of its task's limit a key uses, or None if the task has no limit."""

    async def notes(self, queue: JobQueue, subject: str, after: int = -1) -> NotePage:
        """List up to 1,000 of a subject's notes whose offsets are greater than `after`, the oldest first.

        The cost does not depend on how many notes there are. Two subjects give less: the entries of a `group:` may
        come in any order whatever `after` is, and `workflow:watched` may have a `total` of 0.
        """

    async def expired(self, queue: JobQueue, limit: int) -> list[str]:
        """Return the ids of up to `limit` queued jobs whose ttl has passed. A store without an index finds none."""

    async def needs_upkeep(self, queue: JobQueue) -> bool:
        """Return whether a queue may have expired jobs or workflows to clean up. If unsure, return True."""

    async def withdraw(self, queue: JobQueue, withdrawals: Sequence[Withdrawal]) -> list[WithdrawalStatus]:
        """End up to `LIST_STEP` jobs whose messages no worker has, each together with its changes.

        A job that cannot be withdrawn is left as it is if it has expired, and is otherwise cancelled as by `cancel`.
        """

    async def run_now(self, queue: JobQueue, job_id: str) -> bool:
        """Make a delayed, postponed or retrying job due now. Returns False unless the job has a message and waits.

        Raises OMSUnsupportException if the system cannot do that.
        """

    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """Cancel a job. Returns False if it is done, failed or unknown."""

    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """Run a failed job again. Returns False if it has left no dead letter."""

    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """Forget a failed job and its dead letter."""

    # ---- from another thread -----------------------------------------------------------------------------------------

    def enqueue_directly(self, queue: JobQueue, changes: Changes) -> bool:
        """Do an `enqueue` without conditions on this thread. Returns False, having done nothing, if it cannot."""

    def can_aenqueue_directly(self) -> bool:
        """Return whether the running event loop may call `aenqueue_directly`. The store's own loop may not."""

    async def aenqueue_directly(self, queue: JobQueue, changes: Changes) -> None:
        """Do an `enqueue` from another event loop. It has no conditions, and its changes are only new jobs."""

    def get_directly(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord | None:
        """Do a `get` on this thread. Returns None if it cannot, and may return before `wait` is over."""
