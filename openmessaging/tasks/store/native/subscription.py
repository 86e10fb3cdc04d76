"""`TableSubscription`: claims the jobs of one queue from a job table, and batches what their leases report."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine, Sequence
from itertools import count
from typing import TYPE_CHECKING, Any, cast

from openmessaging.drivers.mapping import is_expired
from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.table import JobSource, JobUpdate, LeasedJob
from openmessaging.model.jobs.types import ClaimStatus
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.reception import Reception
from openmessaging.runtime.aio.primitives import Interrupted, Interruptible, Subscription
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.intervals import Intervals
from openmessaging.runtime.packer import process_name
from openmessaging.system.batching import Batcher
from openmessaging.system.supervisor import report_failure
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.native.lease import JobLease
from openmessaging.tasks.store.native.writes import size_of
from openmessaging.tasks.worker.outages import Outages

if TYPE_CHECKING:
    from openmessaging.tasks.store.emulated.runs import Runs

logger = logging.getLogger("openmessaging.app")


_START_WITHIN = 0.05
"""Seconds after its claim from which a job that has not started is no longer charged an attempt."""
_CLOSE_TIMEOUT = 5.0
"""Seconds for which a stopping worker tries to give jobs back. After that, their leases expire."""


class TableSubscription:
    """A `JobSubscription` over a driver's `JobSource`."""

    can_release_uncounted = True
    can_delay_uncounted = True
    claims_in_halves = True

    def __init__(self, source: JobSource, queue: JobQueue, spec: SubscriptionSpec, intervals: Intervals) -> None:
        self.spec = spec
        self.worker = process_name()
        self.outages = Outages(queue, intervals.retry)
        self.can_claim_ahead = source.can_claim_ahead
        self.declare_limits = source.declare_limits
        self.runs: Runs | None = None
        self.wait_for_cancellation = source.wait_for_cancellation

        self._source = source
        self._intervals = intervals
        self._loop = asyncio.get_running_loop()
        self._lease_ids = count(1)
        self._updates = Batcher[JobUpdate, ClaimStatus](source.update)
        self._background: set[asyncio.Task[Any]] = set()
        self._waiting: Interruptible | None = None
        self._skips_wait = False
        self._has_claimed_several = False
        self._on_lost: Callable[[Collection[int]], None] | None = None

        self._unstarted: dict[JobLease, float] = {}
        """The jobs that count as running although they have not started, with the times of their claims."""
        self._unstarted_timer: asyncio.TimerHandle | None = None

        self._reception = Reception(cast(Subscription, source), queue.name, queue.group_name, intervals)
        self.problems = self._reception.problems

    # ---- claiming ----------------------------------------------------------------------------------------------------

    async def claim(self, limit: int, replaced: Sequence[ReceivedMessage] = ()) -> list[ReceivedMessage]:
        """See `JobSubscription.claim`. A failure is logged, and shows in `problems`."""
        return await self._claim(limit, replaced) or []

    async def claim_now(self, limit: int) -> list[ReceivedMessage] | None:
        """See `JobSubscription.claim_now`."""
        self._skips_wait = True
        messages = await self._claim(limit)
        if messages is None or messages:
            return messages

        try:
            async with asyncio.timeout(0):  # A source that has more to sort returns without waiting.
                await self._source.wait_for_jobs()
        except TimeoutError:
            return []

        self._skips_wait = True  # The wake-up for the next claim is used up.
        return None

    async def _claim(self, limit: int, replaced: Sequence[ReceivedMessage] = ()) -> list[ReceivedMessage] | None:
        """Return the jobs of one claim, or None if it fails or is interrupted."""
        receipts = [cast(JobLease, message.lease.settler).job.receipt for message in replaced]
        try:
            if not self._skips_wait:
                self._waiting = Interruptible()
                await self._waiting.run(self._source.wait_for_jobs())
            self._skips_wait = False
            if replaced:
                await asyncio.sleep(0)  # Their outcomes, which are being gathered, must leave first.
            jobs = await self._source.claim(limit, self.worker, receipts)
        except Interrupted:
            return None
        except Exception as failure:
            self._reception.fetch_failed(failure)
            await asyncio.sleep(self._intervals.retry)
            return None

        self._has_claimed_several = len(jobs) > 1
        return self._deliver(jobs)

    def _deliver(self, jobs: list[LeasedJob]) -> list[ReceivedMessage]:
        """Return the messages of claimed jobs, and settle those that no consumer of this group would get."""
        claimed_at = self._loop.time()
        claimed_ms = now_ms()

        messages = []
        for job in jobs:
            lease = JobLease(self, next(self._lease_ids), job)
            properties = job.record.properties or {}
            if dead_letter.is_for_another(properties, self.spec.destination, self.spec.group):
                lease.pass_over()
                continue

            properties.pop(dead_letter.ONLY_FOR, None)
            properties.pop(dead_letter.ONLY_IN, None)
            if is_expired(job.record, claimed_ms):
                lease.expire()
                continue

            self._unstarted[lease] = claimed_at
            messages.append(lease.deliver(claimed_ms))

        self._watch_unstarted()
        return messages

    def _watch_unstarted(self) -> None:
        if self._unstarted and self._unstarted_timer is None:
            oldest = next(iter(self._unstarted.values()))
            self._unstarted_timer = self._loop.call_at(oldest + _START_WITHIN, self._take_back_attempts, oldest)

    def _take_back_attempts(self, claimed_by: float) -> None:
        self._unstarted_timer = None
        for lease, claimed_at in list(self._unstarted.items()):
            if claimed_at <= claimed_by:
                del self._unstarted[lease]
                self.in_background(lease.take_back_attempt())

        self._watch_unstarted()

    def interrupt(self) -> None:
        """See `JobSubscription.interrupt`."""
        if self._waiting is not None:
            self._waiting.interrupt()

    def on_lost(self, callback: Callable[[Collection[int]], None]) -> None:
        """See `JobSubscription.on_lost`."""
        self._on_lost = callback

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Do nothing, since all workers share all partitions."""

    def obstacle(self) -> str | None:
        """Return None, since a dead letter is stored together with its job's outcome."""
        return None

    async def close(self) -> None:
        """See `JobSubscription.close`."""
        self._reception.stop()
        self._unstarted.clear()
        try:
            if self._background:
                await asyncio.wait(self._background, timeout=_CLOSE_TIMEOUT)
        finally:
            for task in self._background:
                task.cancel()
            await self._source.close()

    # ---- for the leases ----------------------------------------------------------------------------------------------

    async def update(self, update: JobUpdate) -> ClaimStatus:
        """Store an update in one call with those of other jobs, and in the order in which they were made."""
        size = size_of(update.writes) + len(update.checkpoint)
        return await self._updates.submit(update, size, gather=self._has_claimed_several)

    def stop_watching(self, lease: JobLease) -> None:
        """Take note that a claimed job has started, or has ended without that."""
        self._unstarted.pop(lease, None)

    def report_lost(self, lease_id: int) -> None:
        """Have the worker stop the job of a lease."""
        if self._on_lost is not None:
            self._on_lost([lease_id])

    def in_background[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a call that nobody awaits. Its failure is logged."""
        task = self._loop.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._end_of_background)
        return task

    def _end_of_background(self, task: asyncio.Task[Any]) -> None:
        self._background.discard(task)
        if task.cancelled() or (failure := task.exception()) is None:
            return

        if isinstance(failure, OMSRuntimeException):
            logger.warning("the lease of a job of %s could not be changed: %s", self.spec.destination, failure)
        else:
            report_failure("job-lease", failure)
