"""`JobStore`: all that tasks, the command line, HTTP and the dashboard know of where jobs are kept."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec

from openmessaging.model.jobs.operations import JobConditions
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
)
from openmessaging.model.message import Message
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.tasks.store.changes import Changes, CompletedGroup

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage

LEASE_SECONDS = 30.0
"""How long a job stays with a worker that gives no sign of life."""
LIST_STEP = 200
"""How many jobs of a long list a store with an index is asked for at once. It may do nothing else meanwhile."""
SCAN = 20_000
"""How many records a store without an index searches for a list, by default."""


class JobQueue(msgspec.Struct, frozen=True):
    """A queue of jobs, and the consumer group that runs them."""

    name: str
    """The full name."""
    group: str | None
    """None if no worker has started yet, and the app is not at hand. Its jobs can then only be waiting."""
    retention: float = 0.0
    """Seconds for which the store must keep the history of a job. With 0, the store creates nothing for this queue."""
    has_tasks: bool = True
    """False for the queue of a listener with `keep_results`."""

    @property
    def group_name(self) -> str:
        """The group, or the usual one if it is not known."""
        return self.group or "default"

    def beside(self, name: str) -> JobQueue:
        """Return another queue of the same app, by its full name."""
        return msgspec.structs.replace(self, name=name)


class JobFilter(msgspec.Struct, frozen=True):
    """Which jobs to list."""

    state: JobState | None = None
    task: str | None = None
    limit: int = 50
    before: str = ""
    """The cursor of the last job of the previous page."""
    scan: int = SCAN


class JobSubscription(Protocol):
    """A worker's connection to one queue."""

    gives_back_uncounted: bool
    """Whether a claimed job can be given back without losing an attempt. Some systems count every delivery."""

    async def declare_limits(self, limits: TaskLimits) -> None:
        """Have the store keep the limits of tasks. Raises OMSUnsupportException if there is one, and it cannot."""

    async def claim(self, limit: int) -> list[ReceivedMessage]:
        """Lease up to `limit` due jobs. This waits for a while if there is none, and may then return nothing."""

    async def claim_now(self, limit: int) -> list[ReceivedMessage] | None:
        """Claim without waiting for a job. An empty list means that none can start now.

        Returns None if the store cannot tell yet, as while it sorts a backlog.
        """

    def interrupt(self) -> None:
        """Make a waiting `claim` return now."""

    def on_lost(self, callback: Callable[[Collection[int]], None]) -> None:
        """Report the ids of leases that have ended against the worker's will, as far as the system tells."""

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Report the partitions that go to another worker. Their jobs should be given back unless they have started."""

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """Return True as soon as a job may have been cancelled since the last call, or False after `timeout`."""

    def problems(self, *, outages: bool) -> list[str]:
        """Say why no job can be claimed. Without `outages`, leave out that the system is away."""

    def obstacle(self) -> str | None:
        """Say what holds up some of the jobs, if anything does."""

    async def close(self) -> None:
        """Leave the queue."""


class JobStore(Protocol):
    """The jobs of one system, for the calls of one event loop.

    A call raises OMSDestinationException 1404 if its queue keeps no results, and otherwise as `Producer.send`.
    """

    async def prepare(self, queue: JobQueue, *, update: bool = False) -> None:
        """Create what the jobs of a queue need. With `update`, also apply its retention to what exists.

        Raises OMSUnsupportException if the system cannot keep the state of jobs.
        """

    async def queues(self, name: str | None, job_id: str = "") -> list[JobQueue]:
        """List the queues that have jobs: all, those with a full name, or those that may have a job."""

    # ---- sending -----------------------------------------------------------------------------------------------------

    async def enqueue(self, queue: JobQueue, changes: Changes, conditions: JobConditions) -> str | None:
        """Store new jobs. Returns None, or else the id of the job that holds their unique key in `queue`.

        Without changes, this only checks the conditions. Without new jobs, the first lock is on the unique key.

        Raises OMSDestinationException 1406 for an id in use.
        """

    async def messages(self, queue: JobQueue, changes: Changes) -> list[Message] | None:
        """Check changes and return the messages that make them, for a caller that sends them in its own transaction.

        Returns None if only `enqueue` can make them.
        """

    # ---- working -----------------------------------------------------------------------------------------------------

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """Join the workers of a queue."""

    async def heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """Record that an attempt starts or goes on, and return whether it should."""

    async def finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, changes: Changes
    ) -> ClaimStatus:
        """End an attempt: store its outcome, settle its message, and make the changes that follow from it.

        Nothing is stored if the claim is lost.
        """

    async def requeue(self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim) -> ClaimStatus:
        """Replace the stored message of a job that has not run with a copy of `message`, at the end of the queue."""

    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:
        """Return what a heartbeat has last stored as a job's checkpoint, which is empty if none has.

        This and such a heartbeat raise OMSUnsupportException if the store keeps no checkpoints.
        """

    async def completed_group(self, queue: JobQueue, key: str) -> CompletedGroup | None:
        """Return a group of steps if the member with this key has completed it. That is true of one member only."""

    # ---- asking ------------------------------------------------------------------------------------------------------

    async def get(self, queues: Sequence[JobQueue], job_id: str, wait: float = 0.0) -> dict[JobQueue, JobRecord]:
        """Return a job from each of the queues that has it or has moved it.

        With a single queue, wait up to `wait` seconds for the job's end.
        """

    async def page(self, queue: JobQueue, wanted: JobFilter) -> JobPage:
        """List jobs, the newest first."""

    async def count(self, queue: JobQueue) -> list[JobCount]:
        """Count the jobs by task and state. A store without an index raises OMSUnsupportException for too many."""

    async def timeline(self, queue: JobQueue, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by task and by the interval in which they ended. Raises as `count`."""

    async def limit_usage(self, queue: JobQueue, task: str, key: str) -> LimitUsage | None:
        """Return how much of its task's limit a key uses, or None if the task has no limit."""

    async def cancel(self, queue: JobQueue, job_id: str) -> bool:
        """Cancel a job. Returns False if it is done, failed or unknown."""

    async def retry(self, queue: JobQueue, job_id: str) -> bool:
        """Run a failed job again. Returns False if it has left no dead letter."""

    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """Forget a failed job and its dead letter."""

    # ---- from a thread without an event loop -------------------------------------------------------------------------

    def enqueue_directly(self, queue: JobQueue, changes: Changes) -> bool:
        """Do an `enqueue` without conditions on this thread. Returns False, having done nothing, if it cannot."""

    def get_directly(self, queue: JobQueue, job_id: str, wait: float) -> JobRecord | None:
        """Do a `get` on this thread. Returns None if it cannot, and may return before `wait` is over."""
