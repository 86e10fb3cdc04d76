"""`CronWorker`: runs a function of `@app.cron`. The function has its own queue, and each message in it is one run."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from openmessaging.app.declare.callee import Handler
from openmessaging.app.declare.listener import CRON_KEY, Listener
from openmessaging.app.run.cron_store import CronClient, can_resume, cannot_resume
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.jobs.types import INTERRUPTED, JobOutcome, JobState
from openmessaging.model.spi import GroupConfig
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, release
from openmessaging.runtime.aio.consuming.results import ResultSender
from openmessaging.runtime.listener import Refusal
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.slots import Slots
from openmessaging.tasks.arguments.parameters import Parameters, TaskResult
from openmessaging.tasks.context import current, is_suspension, job_context, postponement_in
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry
from openmessaging.tasks.options import Options
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.worker.claimed import read_job
from openmessaging.tasks.worker.execution import Execution
from openmessaging.tasks.worker.worker import Worker

if TYPE_CHECKING:
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")

ENDED = "cron.ended"
"""The property of the message that marks the end of a run."""
_NO_RESULT = TaskResult(b"null", [])
_OVERTAKEN = JobOutcome(JobState.FAILED, error="a newer run has replaced its retry")


class CronWorker(Worker):
    """Makes the runs of a cron function, one at a time.

    With `skip_if_running`, only the last message of the queue is run, and each run ends by appending a mark. So a
    message with another behind it came during a run, or was overtaken while no worker ran. That needs no clock, and no
    state outside the queue.

    Args:
        call: Calls the function, with its parameters filled and inside its middleware and rules.
        keep_results: The seconds for which a run is listed as a job, or None if `client` keeps no records.
    """

    def __init__(
        self,
        client: CronClient,
        producer: Producer,
        function: Listener,
        call: Handler,
        keep_results: float | None,
        slots: Slots,
        grace: float,
    ) -> None:
        tasks = _registry_of(function, keep_results)
        super().__init__(client, tasks, function.queues[0], lambda _: self._handle, slots, grace, has_middleware=False)
        self._producer = producer
        self._function = function
        self._call = call
        self._end_offsets: dict[int, int] = {}

        # A worker of 0.5.0 or earlier in the same group leaves it to the broker to count and to delay the attempts.
        config = GroupConfig(
            order=function.order, start="earliest", invisible_time=function.invisible_time, backoff=function.retry
        )
        self._membership = Membership(function.group, config, broadcast=False, update=True)

    def _needs_upkeep(self) -> bool:
        return False  # Runs are in no workflow, and some hosts bill each look for one.

    async def _handle(self, message: ReceivedMessage, execution: Execution) -> TaskResult:
        pause = self._access_point.intervals.retry
        execution.results = ResultSender(self._queue.name, self.group, pause, execution.now)  # It may return messages.
        current.set(job_context(execution))

        try:
            await self._call(message, execution)
        except BaseException as failure:
            # Other jobs would wait as a copy of their message. That of a run would lose its id and its key.
            is_postponed = is_suspension(failure) and postponement_in(failure) > 0
            if is_postponed and not await self._can_resume():
                raise Refusal(f"{self._function.name} cannot postpone itself: {cannot_resume()}") from None
            raise

        if self._can_skip(message):
            await self._mark_end(message)
        return _NO_RESULT

    async def _mark_end(self, message: ReceivedMessage) -> None:
        """Make the runs that fell due during this one count as overtaken. A full queue must not fail a finished run."""
        try:
            await self._producer.send(message.destination, b"", key=CRON_KEY, properties={ENDED: True})
        except OMSRuntimeException as failure:
            if failure.kind != ErrorKind.QUEUE_FULL:
                raise
            logger.warning(
                "%s will not skip the last run that fell due meanwhile: %s", self._function.name, failure.reason
            )

    async def _can_resume(self) -> bool:
        return can_resume(self._access_point, await self._access_point.get_driver())

    def _claim_limit(self) -> int:
        if self._has_messages():
            return 0
        return min(super()._claim_limit(), 1)

    async def _accept(self, messages: list[ReceivedMessage], limit: int) -> None:
        runs = [message for message in messages if await self._is_to_run(message)]
        await super()._accept(runs, limit)

    # ---- skipping ----------------------------------------------------------------------------------------------------

    async def _is_to_run(self, message: ReceivedMessage) -> bool:
        """Return whether a message stands for a run that takes place. Any other is settled here."""
        try:
            if ENDED in message.properties:
                await message.ack()
            elif await self._services.outages.retry(self._is_overtaken, message):
                await self._skip(message)
            else:
                return True
        except OMSRuntimeException as failure:
            logger.warning("a message of %s will be delivered again: %s", self._queue.name, failure)
            with suppress(OMSRuntimeException):  # Its lease expires instead.
                await message.nack(None, failure.reason)
        except BaseException:
            release([message])
            raise
        return False

    def _can_skip(self, message: ReceivedMessage) -> bool:
        # Without offsets, runs still do not overlap, but none is known to be overtaken.
        return self._function.skips and message.offset is not None

    async def _is_overtaken(self, message: ReceivedMessage) -> bool:
        is_retried_by_hand = REDRIVES in message.properties
        if is_retried_by_hand or not self._can_skip(message):
            return False
        return await self._has_successor(message) and not await self._is_under_way(message)

    async def _has_successor(self, message: ReceivedMessage) -> bool:
        partition = message.partition or 0
        following = (message.offset or 0) + 1
        if self._end_offsets.get(partition, 0) > following:
            return True

        driver = await self._access_point.get_driver()
        info = await driver.describe_queue(message.destination)
        _, end = info.offsets[partition]
        self._end_offsets[partition] = end
        if end <= following:
            return False

        logger.info("%s skips the runs that came due while it was running or had no worker", self._function.name)
        return True

    async def _is_under_way(self, message: ReceivedMessage) -> bool:
        """Return whether a run has a checkpoint, or a shutdown has interrupted it. A newer one would know neither."""
        if not self._queue.retention or not await self._can_resume():
            return False

        store, job_id = self._services.store, job_id_of(message)
        record = (await store.get([self._queue], job_id)).get(self._queue)
        if record is not None and record.attempts and (record.attempts[-1].error or "").startswith(INTERRUPTED):
            return True

        try:
            return bool(await store.checkpoint(self._queue, job_id))
        except OMSUnsupportException:
            return False

    async def _skip(self, message: ReceivedMessage) -> None:
        job = read_job(message, self._tasks, self._client.full_name)
        if job.attempt > 1 or await self._was_postponed(job.id):  # It is listed, and has to get an end.
            await self._services.store.finish(self._queue, message, job.claim(), _OVERTAKEN, Changes())
        else:
            await message.ack()

    async def _was_postponed(self, job_id: str) -> bool:
        if not self._queue.retention or not await self._can_resume():
            return False

        records = await self._services.store.get([self._queue], job_id)
        return any(record.retry_ms for record in records.values())


def _registry_of(function: Listener, keep_results: float | None) -> TaskRegistry:
    """Describe a cron function as a task. That is named after its queue, which is unique and follows `name=`."""
    options = Options(
        queue=function.queues,
        retry=function.retry,
        ttl=function.ttl,
        max_processing=function.max_processing,
        keep_results=keep_results,
        run_in=function.run_in,
    )
    task = TaskDefinition(function.queues[0], function.function, _NO_PARAMETERS, options)

    tasks = TaskRegistry(options)
    tasks.group = function.group
    tasks.add(task)
    tasks.sole_task = task
    return tasks


_NO_PARAMETERS = Parameters(lambda: None, {})
"""A run has no arguments. The parameters of its function are filled like a listener's."""
