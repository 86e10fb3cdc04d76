"""Claims jobs by receiving their messages, so that a job's owner is the holder of an ordinary lease."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from openmessaging.drivers.interface import complete_subscription
from openmessaging.model.dead_letter import is_for_another
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.operations import JobOperations
from openmessaging.model.jobs.records import CANCELLATIONS
from openmessaging.model.jobs.types import TaskLimits
from openmessaging.model.spi import Delivery, Driver, Subscription
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, flush_and_close, release
from openmessaging.runtime.aio.consuming.reception import Reception
from openmessaging.runtime.aio.primitives import Fetcher
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.lease import leased, offsets_of
from openmessaging.runtime.positions import READ_MESSAGES, end_of
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.queues import has_job_store, outline, stem_of

if TYPE_CHECKING:
    from openmessaging.tasks.store.emulated.runs import Runs

logger = logging.getLogger("openmessaging.app")

_MAX_BYTES = 8 << 20
"""The most bytes that one claim asks for."""
_ANSWER_WITHIN = 0.5
"""An empty fetch that takes longer than these seconds may have timed out, so the queue may still have jobs."""


class QueueSubscription:
    """A `JobSubscription` over a driver's subscription."""

    claims_in_halves = False
    can_claim_ahead = False

    def __init__(self, driver: Driver, subscription: Subscription, queue: JobQueue, access_point: AccessPoint) -> None:
        self.can_release_uncounted = access_point.is_own
        self.can_delay_uncounted = access_point.is_own
        self.runs: Runs | None = None
        self._state_driver: Driver = driver.state_driver or driver
        self._broker = cast(JobOperations, driver) if has_job_store(access_point, driver) else None
        self._queue = queue
        self._declared_in = ""
        """The identity of the group that has got this worker's limits."""
        self._subscription = complete_subscription(subscription)
        self._intervals = access_point.intervals
        self._fetcher = Fetcher(self._decode)
        self._claimed: list[ReceivedMessage] = []
        self._has_skipped = False
        """Whether the last fetch has brought a job of another group."""
        self._reception = Reception(self._subscription, queue.name, queue.group_name, self._intervals)
        self._cancellations = stem_of(queue) + CANCELLATIONS
        self._has_announced_reports = False
        self._cancellations_end: int | None = None
        self.companion: asyncio.Task[None] | None = None
        """Background work that ends with this subscription."""

        self.interrupt = self._fetcher.interrupt
        self.on_lost = self._subscription.on_lost
        self.on_revoke = self._subscription.on_revoke
        self.problems = self._reception.problems
        self.obstacle = self._subscription.obstacle

    async def declare_limits(self, limits: TaskLimits) -> None:
        """See `JobSubscription.declare_limits`."""
        self._declared_in = ""
        has_limits = any(limits.values())
        try:
            await self._declare(limits)
        except OMSUnsupportException, OMSSecurityException:
            if has_limits:
                raise

        if hasattr(self._subscription, "on_rejoin"):  # Only a server's client ever creates its group again.
            self._subscription.on_rejoin(partial(self._declare, limits) if has_limits else None)

    async def _declare(self, limits: TaskLimits) -> None:
        if self._broker is None:
            step = "Use a directory, oms serve, PostgreSQL or Redis, or remove limit="
            raise _unsupported(limits, "this queue's job store", step)

        queue = self._queue
        try:
            identity = await self._broker.declare_job_limits(queue.name, queue.group_name, limits, self._declared_in)
        except OMSRuntimeException as failure:
            if failure.field != "operation":
                raise
            step = "Upgrade the server, or the process that owns the directory"
            raise _unsupported(limits, "a broker before 0.5.0", step) from failure
        self._declared_in = identity

    async def claim(self, limit: int, replaced: Sequence[ReceivedMessage] = ()) -> list[ReceivedMessage]:  # noqa: ARG002
        """See `JobSubscription.claim`. A failure is logged, and shows in `problems`."""
        return await self._claim(limit, self._intervals.fetch) or []

    async def claim_now(self, limit: int) -> list[ReceivedMessage] | None:
        """See `JobSubscription.claim_now`."""
        now = asyncio.get_running_loop().time
        deadline = now() + _ANSWER_WITHIN
        claimed = await self._claim(limit, 0.0)
        may_have_more = self._has_skipped or now() >= deadline
        return None if may_have_more and not claimed else claimed

    async def _claim(self, limit: int, wait: float) -> list[ReceivedMessage] | None:
        """Return the jobs of one fetch, or None if it fails."""
        self._has_skipped = False
        fetch = partial(self._subscription.fetch, limit, _MAX_BYTES)
        try:
            await self._fetcher.run([(None, fetch)], wait)
        except Exception as failure:
            self._reception.fetch_failed(failure)
            await asyncio.sleep(self._intervals.retry)
            if not self._claimed:
                return None

        claimed = self._claimed
        self._claimed = []
        return claimed

    def _decode(self, _source: None, deliveries: list[Delivery]) -> None:
        for lease, delivery in leased(self._subscription, deliveries):
            if not self._has_announced_reports:  # The first job may have to wait for a slot or a child process.
                self._has_announced_reports = True
                lease.announce_reports()

            try:
                messages = lease.decode(delivery, ReceivedMessage)
            except Exception as failure:  # It may have been damaged in transit.
                logger.error("jobs of %s cannot be read, and are tried again later: %s", delivery.destination, failure)
                with suppress(OMSRuntimeException):  # The lease expires instead.
                    lease.nack(offsets_of(delivery), None, text_of(failure))
            else:
                self._claimed += [message for message in messages if not self._skip_if_foreign(message)]

    def _skip_if_foreign(self, message: ReceivedMessage) -> bool:
        """Acknowledge a job that another group has sent to itself. Our own broker does not withhold all of those."""
        if not is_for_another(message.record.properties or {}, self._queue.name, self._queue.group_name):
            return False

        self._has_skipped = True
        with suppress(OMSRuntimeException):  # It is delivered and skipped again.
            message.lease.ack_one(message.leased_offset)
        return True

    async def wait_for_cancellation(self, timeout: float) -> bool:
        """See `JobSubscription.wait_for_cancellation`."""
        known_end = self._cancellations_end
        self._cancellations_end = None
        if known_end is not None:
            requests = await self._state_driver.read(self._cancellations, 0, known_end, READ_MESSAGES, timeout)
            if requests:
                self._cancellations_end = end_of(requests)
                return True

        # The end is looked up after each quiet wait too, because the queue may have been replaced.
        info = await outline(self._state_driver, self._cancellations)
        _, self._cancellations_end = info.offsets[0]
        return self._cancellations_end != known_end

    async def close(self) -> None:
        """See `JobSubscription.close`."""
        self._reception.stop()
        if self.companion is not None:
            self.companion.cancel()

        release(self._claimed)
        self._subscription.forget_failures()  # Their jobs were delivered again long ago.
        await flush_and_close(self._subscription)


def _unsupported(limits: TaskLimits, store: str, next_step: str) -> OMSUnsupportException:
    tasks = ", ".join(task for task, limit in limits.items() if limit is not None)
    text = f"the limit of {tasks} is not supported by {store}"
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step=next_step, field="limit")
