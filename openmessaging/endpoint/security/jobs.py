"""The permissions and quotas of the operations on jobs.

They are those that the same work takes on the group's queues, as `docs/how-to/secure.md` lists them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from openmessaging.broker.jobs.queues import DEFAULT_GROUP, REDRIVE_GROUP
from openmessaging.endpoint.security.operations import BROWSE, RECEIVE, SEND
from openmessaging.endpoint.security.quotas import admit_next_steps
from openmessaging.model import dead_letter
from openmessaging.model.jobs.keys import KeyedReads, KeyPage
from openmessaging.model.jobs.operations import (
    FinishedJob,
    JobConditions,
    JobOperations,
    NotePage,
    WithdrawnJob,
    exchanges_keys,
)
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.jobs.types import (
    ClaimStatus,
    IntervalCount,
    Intervals,
    JobClaim,
    JobCount,
    JobHeartbeat,
    JobPage,
    JobRecord,
    JobState,
    LimitUsage,
    TaskLimits,
    WithdrawalStatus,
)
from openmessaging.model.spi import OutgoingBatch

if TYPE_CHECKING:
    from openmessaging.endpoint.security.guard import Guard


class GuardedJobs:
    """`JobOperations` and `KeyedReads` for one identity."""

    def __init__(self, guard: Guard, inner: JobOperations) -> None:
        self._guard = guard
        self._inner = inner
        self._keyed = cast(KeyedReads, inner)
        self._usage = guard.identity.usage

    async def enqueue_jobs(
        self, queue: str, group: str, batches: list[OutgoingBatch], conditions: JobConditions, since_ms: int = 0
    ) -> str | None:
        """Needs `send`, and `browse` wherever a condition looks."""
        self._guard.need("enqueue_jobs", SEND, queue)
        if conditions.unique_key or conditions.ids:
            self._need_to_see("enqueue_jobs", queue, group)
        if conditions.ids:
            for each in conditions.queues:
                self._need_to_see("enqueue_jobs", each, group)

        notes = f"{queue}.{group}{NOTES}"
        ends_burst = exchanges_keys(notes, batches, conditions)
        if ends_burst or conditions.newest_call:
            self._guard.need("enqueue_jobs", SEND, notes)
        if batches and not ends_burst:  # A backlog that has used up a quota must still be worked off.
            await self._guard.admit("enqueue_jobs", batches)
        return await self._inner.enqueue_jobs(queue, group, batches, conditions, since_ms)

    async def heartbeat_jobs(self, queue: str, group: str, heartbeats: list[JobHeartbeat]) -> list[ClaimStatus]:
        """Needs a worker's rights. Beyond a quota, only checkpoints and starts are stored, without calls."""
        self._need_to_work("heartbeat_jobs", queue, group, [each.claim for each in heartbeats])
        if any(each.checkpoint for each in heartbeats):
            self._guard.need("heartbeat_jobs", SEND, f"{queue}.{group}{NOTES}")

        usage = self._usage
        if usage is not None and usage.counts:
            if usage.is_full() or usage.wait():
                heartbeats = [_shortened(each) for each in heartbeats]
            sizes = [len(each.call or each.progress.data) for each in heartbeats if each.claim.keep is not None]
            sizes += [len(each.checkpoint) for each in heartbeats if each.checkpoint]
            usage.take(len(sizes), sum(sizes))
        return await self._inner.heartbeat_jobs(queue, group, heartbeats)

    async def finish_jobs(self, queue: str, group: str, finished: list[FinishedJob]) -> list[ClaimStatus]:
        """Needs a worker's rights, and `send` for the batches.

        A quota counts everything. Only a rate refuses, and only what goes to other queues than the group's own three,
        or settles no message.
        """
        self._need_to_work("finish_jobs", queue, group, [each.claim for each in finished])
        batches = [batch for each in finished for batch in each.batches]
        for batch in batches:
            self._guard.need("finish_jobs", SEND, batch.destination)

        usage = self._usage
        if usage is not None and usage.counts:
            if _sends_on(queue, group, batches) or not all(each.claim.lease_id for each in finished):
                await admit_next_steps(self._guard, "finish_jobs", ())

            for batch in batches:
                usage.take(batch.batch.count, len(batch.batch.payload))
            outcomes = [each.outcome for each in finished if each.claim.keep is not None]
            usage.take(len(outcomes), sum(len(each.result.data or each.traceback) for each in outcomes))
        return await self._inner.finish_jobs(queue, group, finished)

    async def get_job_checkpoint(self, queue: str, group: str, job_id: str) -> bytes:
        """Needs the right to receive the job."""
        self._need_to_work("get_job_checkpoint", queue, group, [])
        return await self._inner.get_job_checkpoint(queue, group, job_id)

    async def declare_job_limits(self, queue: str, group: str, limits: TaskLimits, declared_in: str = "") -> str:
        """Needs `receive`, as the group's own rate limit does."""
        self._guard.need("declare_job_limits", RECEIVE, f"{queue}/{group}", audited=any(limits.values()))
        return await self._inner.declare_job_limits(queue, group, limits, declared_in)

    async def get_job_limit_usage(self, queue: str, group: str, task: str, key: str) -> LimitUsage | None:
        """Needs `browse`."""
        self._need_to_see("get_job_limit_usage", queue, group)
        return await self._inner.get_job_limit_usage(queue, group, task, key)

    async def get_job(self, queue: str, group: str | None, job_id: str, wait: float = 0.0) -> JobRecord:
        """Needs `browse`, also at the end of the wait."""
        self._need_to_see("get_job", queue, group)
        job = await self._inner.get_job(queue, group, job_id, wait)
        self._need_to_see("get_job", queue, group)
        return job

    async def list_jobs(
        self, queue: str, group: str | None, state: JobState | None, task: str | None, limit: int, before: str = ""
    ) -> JobPage:
        """Needs `browse`."""
        self._need_to_see("list_jobs", queue, group)
        return await self._inner.list_jobs(queue, group, state, task, limit, before)

    async def count_jobs(self, queue: str, group: str | None) -> list[JobCount]:
        """Needs `browse`."""
        self._need_to_see("count_jobs", queue, group)
        return await self._inner.count_jobs(queue, group)

    async def job_timeline(self, queue: str, group: str | None, intervals: Intervals) -> list[IntervalCount]:
        """Needs `browse`."""
        self._need_to_see("job_timeline", queue, group)
        return await self._inner.job_timeline(queue, group, intervals)

    async def list_job_notes(self, queue: str, group: str, subject: str, after: int = -1) -> NotePage:
        """Needs `browse` on the notes."""
        self._guard.need("list_job_notes", BROWSE, f"{queue}.{group}{NOTES}")
        return await self._inner.list_job_notes(queue, group, subject, after)

    async def read_key(self, queue: str, partition: int, key: str, start: int = 0) -> KeyPage:
        """Needs `browse`."""
        self._guard.need("read_key", BROWSE, queue)
        return await self._keyed.read_key(queue, partition, key, start)

    async def list_keys(self, queue: str, partition: int, subject: str, after: int = -1) -> NotePage:
        """Needs `browse`."""
        self._guard.need("list_keys", BROWSE, queue)
        return await self._keyed.list_keys(queue, partition, subject, after)

    async def revoke_job(self, queue: str, group: str, job_id: str) -> bool:
        """Needs `browse`, and `send` on the records and the cancellations."""
        self._need_to_cancel("revoke_job", queue, group)
        return await self._inner.revoke_job(queue, group, job_id)

    async def withdraw_jobs(self, queue: str, group: str, jobs: list[WithdrawnJob]) -> list[WithdrawalStatus]:
        """Needs the rights of `revoke_job`, and `send` for the batches. A quota applies as for `finish_jobs`."""
        batches = [batch for each in jobs for batch in each.batches]
        for destination in sorted({batch.destination for batch in batches}):
            self._guard.need("withdraw_jobs", SEND, destination)
        self._need_to_cancel("withdraw_jobs", queue, group)

        usage = self._usage
        if usage is not None and usage.counts:
            if _sends_on(queue, group, batches):
                await admit_next_steps(self._guard, "withdraw_jobs", ())
            for batch in batches:
                usage.take(batch.batch.count, len(batch.batch.payload))
        return await self._inner.withdraw_jobs(queue, group, jobs)

    async def list_expired_jobs(self, queue: str, group: str, limit: int) -> list[str]:
        """Needs `browse`."""
        self._need_to_see("list_expired_jobs", queue, group)
        return await self._inner.list_expired_jobs(queue, group, limit)

    async def run_job_now(self, queue: str, group: str, job_id: str) -> bool:
        """Needs `browse`, and `send` on the queue."""
        self._need_to_see("run_job_now", queue, group)
        self._guard.need("run_job_now", SEND, queue, audited=True)
        return await self._inner.run_job_now(queue, group, job_id)

    async def retry_job(self, queue: str, group: str, job_id: str) -> bool:
        """Needs `browse`, `receive` on the dead letters, and `send` on the queue."""
        self._need_letters("retry_job", queue, group)
        self._guard.need("retry_job", SEND, queue, audited=True)
        return await self._inner.retry_job(queue, group, job_id)

    async def delete_job(self, queue: str, group: str, job_id: str) -> None:
        """Needs `browse`, `receive` on the dead letters, and `send` on the records."""
        self._need_letters("delete_job", queue, group)
        self._guard.need("delete_job", SEND, f"{queue}.{group}{STATES}", audited=True)
        await self._inner.delete_job(queue, group, job_id)

    def _need_to_see(self, operation: str, queue: str, group: str | None) -> None:
        self._guard.need(operation, BROWSE, queue)
        self._guard.need(operation, BROWSE, f"{queue}.{group or DEFAULT_GROUP}{STATES}")

    def _need_to_cancel(self, operation: str, queue: str, group: str) -> None:
        self._need_to_see(operation, queue, group)
        self._guard.need(operation, SEND, f"{queue}.{group}{STATES}")
        self._guard.need(operation, SEND, f"{queue}.{group}{CANCELLATIONS}", audited=True)

    def _need_letters(self, operation: str, queue: str, group: str) -> None:
        self._need_to_see(operation, queue, group)
        self._guard.need(operation, RECEIVE, f"{dead_letter.queue_of(queue, group)}/{REDRIVE_GROUP}")

    def _need_to_work(self, operation: str, queue: str, group: str, claims: Iterable[JobClaim]) -> None:
        self._guard.need(operation, RECEIVE, f"{queue}/{group}")
        for claim in claims:
            if claim.keep is not None:
                self._guard.need(operation, SEND, f"{queue}.{group}{STATES}")
                return


def _sends_on(queue: str, group: str, batches: list[OutgoingBatch]) -> bool:
    """Return whether a batch goes to another queue than the group's own three."""
    own_queues = {f"{queue}.{group}{suffix}" for suffix in (STATES, NOTES, CANCELLATIONS)}
    return any(batch.destination not in own_queues for batch in batches)


def _shortened(heartbeat: JobHeartbeat) -> JobHeartbeat:
    if heartbeat.worker:
        return JobHeartbeat(heartbeat.claim, heartbeat.worker)
    return JobHeartbeat(replace(heartbeat.claim, keep=None), checkpoint=heartbeat.checkpoint)
