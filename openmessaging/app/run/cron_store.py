"""How the worker of a cron function reaches the job store.

The messages of its queue name no task, and releases up to 0.5.0 consume them as a listener does. So they are received
as plain messages on every system, and a run is owned by whoever has its lease. Its records only inform: a run neither
waits for room to store one, nor fails without it.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from openmessaging.app.declare.listener import Listener, job_queue
from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.jobs.types import ClaimStatus, JobClaim, JobHeartbeat, JobOutcome
from openmessaging.model.spi import Driver, SubscriptionSpec
from openmessaging.runtime.advice import advising
from openmessaging.runtime.aio.consuming.reception import is_outage
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import TaskRegistry
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.emulated.cancellations import Cancellations
from openmessaging.tasks.store.emulated.store import EmulatedJobStore
from openmessaging.tasks.store.interface import JobQueue, JobStore, JobSubscription
from openmessaging.tasks.store.queues import stem_of
from openmessaging.tasks.store.subscription import QueueSubscription

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")


def can_resume(access_point: AccessPoint, driver: Driver) -> bool:
    """Return whether a run can keep a checkpoint, and wait without using up an attempt."""
    return access_point.is_own and driver.state_driver is None


def cannot_resume() -> OMSUnsupportException:
    """Return the error for a run that uses a checkpoint or postpones itself, where only plain messages are kept."""
    text = "the runs of a cron function resume only on a directory, `oms serve` or a cluster, without a state URL"
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step="Declare it with @app.task and app.schedule")


class CronClient(JobClient):
    """The `JobClient` of one cron function. It keeps no records until `keep_records` has succeeded."""

    def __init__(self, access_point: AccessPoint, producer: Producer, function: Listener) -> None:
        super().__init__(access_point, producer)
        self._function = function
        self._queue = job_queue(function, self.full_name(function.queues[0]))

    def queue(self, tasks: TaskRegistry, name: str) -> JobQueue:  # noqa: ARG002
        """Return the function's queue."""
        return self._queue

    async def keep_records(self, seconds: float) -> bool:
        """Prepare to record the runs. Returns False if the system or the account cannot keep the state of jobs."""
        store = await self.store()
        state = await self.state_connection()
        queue = job_queue(replace(self._function, keep_results=seconds), self._queue.name)

        # Only a queue of tasks has notes. Our own broker keeps checkpoints in them, and a state URL deletes some.
        has_state_url = state.access_point is not self.access_point
        queue = replace(queue, has_tasks=self.access_point.is_own or has_state_url)

        try:
            await store.prepare(queue, update=True)
            await Cancellations(state.driver, stem_of(queue)).refresh()
        except OMSRuntimeException as failure:
            level = logging.INFO if isinstance(failure, OMSUnsupportException) else logging.WARNING
            logger.log(level, "the runs of %s will not be listed as jobs: %s", self._function.name, failure.reason)
            return False

        self._queue = queue
        return True

    async def _open_store(self, driver: Driver) -> JobStore:
        store: JobStore
        if driver.job_table is None:
            store = await super()._open_store(driver)
        else:  # The table has rows only for the messages that name a task.
            store = EmulatedJobStore(self.access_point, driver, self._producer)
        return cast(JobStore, _CronStore(store, self.access_point, driver))


class _CronStore:
    """A `JobStore` that goes on without the records that `inner` refuses."""

    def __init__(self, inner: JobStore, access_point: AccessPoint, driver: Driver) -> None:
        self._inner = inner
        self._access_point = access_point
        self._driver = driver

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def subscribe(self, queue: JobQueue, spec: SubscriptionSpec) -> JobSubscription:
        """See `JobStore.subscribe`."""
        with advising(self._driver):
            subscription = await self._driver.subscribe(spec)
        return QueueSubscription(self._driver, subscription, queue, self._access_point)

    async def heartbeat(self, queue: JobQueue, message: ReceivedMessage, heartbeat: JobHeartbeat) -> ClaimStatus:
        """See `JobStore.heartbeat`."""
        try:
            return await self._inner.heartbeat(queue, message, heartbeat)
        except OMSRuntimeException as failure:
            if heartbeat.checkpoint or self._is_broker_away(failure):
                raise
            _log_refusal(queue, failure)
            return ClaimStatus.HELD

    async def finish(
        self, queue: JobQueue, message: ReceivedMessage, claim: JobClaim, outcome: JobOutcome, changes: Changes
    ) -> ClaimStatus:
        """See `JobStore.finish`."""
        try:
            return await self._inner.finish(queue, message, claim, outcome, changes)
        except OMSRuntimeException as failure:
            if claim.keep is None or self._is_broker_away(failure):
                raise
            _log_refusal(queue, failure)

        without_records = replace(queue, retention=0.0)
        return await self._inner.finish(without_records, message, replace(claim, keep=None), outcome, changes)

    async def checkpoint(self, queue: JobQueue, job_id: str) -> bytes:
        """See `JobStore.checkpoint`."""
        if not can_resume(self._access_point, self._driver):
            raise cannot_resume()
        return await self._inner.checkpoint(queue, job_id)

    def _is_broker_away(self, failure: OMSRuntimeException) -> bool:
        """Return whether the worker has to wait anyway, since it could not settle a message either."""
        return is_outage(failure) and self._driver.state_driver is None


def _log_refusal(queue: JobQueue, failure: OMSRuntimeException) -> None:
    logger.warning("the state of a run in %s was not stored: %s", queue.name, failure)
