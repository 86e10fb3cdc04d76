"""`Worker`: the loop that claims the jobs of one queue, and starts a `JobAttempt` for each.

A slot is the right to run one job. The loop claims as many jobs as there are free slots, so that it never holds jobs
that an idle worker could run. Each attempt runs in an asyncio task of its own, and wakes the loop when it frees its
slot. Meanwhile a timer renews the leases of all claimed jobs.

On a job table, each claim fills at most half of the slots, so that the store serves one half while the other runs.

Several queues may share the slots, and then a claimed job may have to wait for one. If that takes long, the job is
released to other workers without using up an attempt.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection, Container
from contextlib import suppress
from contextvars import copy_context
from functools import cache

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupConfig
from openmessaging.runtime.aio.consuming.consumer import Consumer
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, release
from openmessaging.runtime.aio.primitives import Heartbeat
from openmessaging.runtime.lease import Lease
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.packer import process_name
from openmessaging.runtime.slots import PATIENCE, Share, Slots
from openmessaging.runtime.state import STOPPED_RECEIVING
from openmessaging.system.supervisor import count_failures, supervise
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.definition import GROUP_RETRY, TaskDefinition, TaskRegistry
from openmessaging.tasks.store.interface import LEASE_SECONDS, JobSubscription
from openmessaging.tasks.worker.attempt import JobAttempt
from openmessaging.tasks.worker.deadlocks import deadlocks_of
from openmessaging.tasks.worker.execution import Executions, TaskHandler
from openmessaging.tasks.worker.gathering import Gathering
from openmessaging.tasks.worker.heartbeats import Heartbeats
from openmessaging.tasks.worker.held import HeldDeliveries
from openmessaging.tasks.worker.log import JobLog
from openmessaging.tasks.worker.metrics import JobMetrics, TaskStats
from openmessaging.tasks.worker.outages import Outages
from openmessaging.tasks.worker.screening import Screening
from openmessaging.tasks.worker.services import WorkerServices
from openmessaging.tasks.worker.slots import AttemptSlots
from openmessaging.tasks.worker.successors import Successors
from openmessaging.tasks.worker.upkeep import Upkeep

logger = logging.getLogger("openmessaging.app")

_MAX_UNSTORED = 64
"""A worker stops claiming while this many outcomes are waiting to be stored."""
_MAX_ASIDE = 10_000
"""It also stops while this many jobs wait for another run, their turn, or the broker to take their next steps."""
_FEWEST_TO_HALVE = 16
"""With fewer slots, the cost of twice as many calls would outweigh what the halves gain."""
_PROBE_TIMEOUT = 5.0
"""Seconds that `may_find_job` waits for a claim."""
_INTERRUPT_TIMEOUT = 2.0
"""Seconds that a stopping worker waits for the jobs that it has interrupted."""


class Worker(Consumer):
    """Runs the jobs of one queue.

    Args:
        client: The connection to the job store.
        tasks: The app's tasks. Any of them may come through this queue, unless the app restricts its tasks.
        queue: The queue's name.
        handler_of: Returns the coroutine function that calls a task, with the app's middleware and rules.
        slots: Limits how many jobs run at once. The workers of other queues may share it.
        grace: The seconds that `stop` waits for running jobs.
        has_middleware: Whether middleware may change a job's arguments before its task gets them.
    """

    _kind = "worker"

    def __init__(
        self,
        client: JobClient,
        tasks: TaskRegistry,
        queue: str,
        handler_of: Callable[[TaskDefinition], TaskHandler],
        slots: Slots,
        grace: float,
        *,
        has_middleware: bool,
    ) -> None:
        config = GroupConfig(order="none", start="earliest", invisible_time=LEASE_SECONDS, backoff=GROUP_RETRY)
        super().__init__(client.access_point, Membership(tasks.group, config, broadcast=False, update=True))
        self._client = client
        self._tasks = tasks
        self._queue = client.queue(tasks, queue)
        self._handler_of = cache(handler_of)
        self._slots = slots
        self._grace = grace
        self._has_middleware = has_middleware
        self._bound.add(self._queue.name)
        own_tasks = [task.name for task in tasks.by_name.values() if queue in task.queues]
        self._metrics = JobMetrics(self._queue.name, own_tasks)

        self._claimed: deque[ReceivedMessage] = deque()
        """The jobs that are claimed, and wait for a slot."""
        self._claimed_at = 0.0
        self._has_backlog = False
        """Whether the last claim has brought all that it asked for."""
        self._attempts: dict[JobAttempt, asyncio.Task[None]] = {}
        self._gathering = Gathering(is_on=not client.access_point._is_test_kit)
        self._changed = asyncio.Event()
        """Set whenever the loop may have something new to do."""
        self._is_suspended = False
        self._is_stopping = False

        self.ended_attempts = 0
        self._has_limits = False
        self._upkeep: asyncio.Task[None] | None = None
        self._probe: asyncio.Future[bool] | None = None
        """The answer that `may_find_job` waits for."""

    # ---- the loop ----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        """Claim and start jobs until the worker stops."""
        while not self._is_stopping:
            self._changed.clear()
            self._start_claimed()

            if self._probe is not None:
                await self._answer_probe(self._probe)
            elif self._claimed:
                await self._wait_for_slot()
            elif (limit := self._claim_limit()) > 0:
                await self._claim(limit)
            elif self._executions.has_too_many_hung():  # The end of a hung thread sets no event, so poll.
                await self._wait_for_change(self._access_point.intervals.retry)
            else:
                await self._changed.wait()

    def _claim_limit(self) -> int:
        """Return how many jobs to claim now."""
        taken = len(self._services.slots.taken)
        aside = len(self._services.slots.aside)
        unstored = len(self._attempts) - taken - aside
        if unstored >= _MAX_UNSTORED or aside >= _MAX_ASIDE or not self._may_start():
            return 0

        is_only_queue = len(self._slots.shares) == 1
        free = self._slots.size - taken if is_only_queue else self._share.room(ahead=0, waiting=0)
        return min(free + len(self._ending_messages()), self._largest_claim)

    def _ending_messages(self) -> list[ReceivedMessage]:
        """Return the jobs that a claim may replace: none without a backlog, or if another queue needs their slots."""
        is_contested = any(share is not self._share for share in self._slots.line)
        if is_contested or not self._has_backlog:
            return []
        return list(self._services.slots.ending.values())

    async def _claim(self, limit: int) -> None:
        """Claim up to `limit` jobs, and start them."""
        replaced = self._ending_messages()
        messages = await self._subscription.claim(limit, replaced)
        self._has_backlog = len(messages) >= limit

        if replaced:  # The store may have lowered the limit, so a short answer is no reason to pause.
            limit = len(messages)
        await self._accept(messages, limit)

    def _may_start(self) -> bool:
        return not (self._is_stopping or self._is_suspended or self._executions.has_too_many_hung())

    async def _accept(self, messages: list[ReceivedMessage], limit: int) -> None:
        """Start the jobs that a claim for `limit` jobs has returned, and pause briefly if that fills the next claim."""
        if messages:
            self._claimed.extend(messages)
            self._claimed_at = self._loop.time()
            self._share.has_fetched()

        self._start_claimed()
        await self._gathering.after_claim(limit, len(messages), self._missing_slots(limit))

    def _missing_slots(self, last_limit: int) -> int:
        """Return how many more slots would make the next claim worth its cost."""
        if self._claimed and not self._services.slots.ending:  # Other queues have the slots.
            return 0
        if self._largest_claim == self._slots.size:
            return last_limit

        # A few slow jobs make one half smaller than the other, which must not have to wait for that other.
        wanted = min(last_limit, self._largest_claim * 3 // 4)
        available = self._slots.free + len(self._services.slots.ending) - len(self._claimed)
        return wanted - available

    def _start_claimed(self) -> None:
        """Start an attempt for each claimed job that can get a slot."""
        may_start = self._may_start()
        if self._claimed and not may_start:
            self._release_claimed()

        self._services.slots.serve_returning(may_start=may_start)

        while self._claimed and self._share.take():
            attempt = JobAttempt(self._claimed.popleft(), self._services)
            self._services.slots.taken.add(attempt)
            self._attempts[attempt] = self._loop.create_task(self._work(attempt), context=self._context.copy())

    async def _work(self, attempt: JobAttempt) -> None:
        """Run an attempt as an asyncio task. If its outcome cannot be stored, the job is delivered again."""
        try:
            await attempt.run(self._interceptors)
        except Exception:
            logger.exception("a job of %s could not be finished, and will be delivered again", self._queue.name)
            count_failures("job-attempt")
        finally:
            del self._attempts[attempt]
            self.ended_attempts += 1
            self._changed.set()

    def _wake(self) -> None:
        self._start_claimed()
        self._changed.set()

    async def _wait_for_slot(self) -> None:
        """Wait for a free slot. If the claimed jobs have waited too long, release them to other workers."""
        if not self._subscription.can_release_uncounted:
            await self._changed.wait()
            return

        time_left = self._claimed_at + PATIENCE - self._loop.time()
        if time_left <= 0:  # Under a rate limit, a job that is given back would wait for another turn.
            time_left = self._claimed_at + await self._seconds_per_claim() - self._loop.time()

        if time_left > 0:
            await self._wait_for_change(min(time_left, LEASE_SECONDS / 3))
        elif self._claimed:
            self._release_claimed()
            self._share.keep_place()

    async def _seconds_per_claim(self) -> float:
        """Return the time between two jobs under the queue's rate limit, or 0 without one."""
        driver = await self._access_point.get_driver()
        try:
            group = await driver.describe_group(self._queue.name, self._queue.group_name)
        except OMSRuntimeException:  # The right to receive may not include this.
            return 0.0
        return 1 / group.rate_limit if group.rate_limit else 0.0

    async def _wait_for_change(self, timeout: float) -> None:
        timer = self._loop.call_later(timeout, self._changed.set)
        try:
            await self._changed.wait()
        finally:
            timer.cancel()

    def _release_claimed(self, partitions: Container[int] | None = None) -> None:
        """Release the jobs that wait for a slot to other workers: all of them, or those of some partitions."""
        messages = [
            each for each in self._claimed if partitions is None or each.arrival.delivery.partition in partitions
        ]
        for message in messages:
            self._claimed.remove(message)

        self._changed.set()
        with suppress(OMSRuntimeException):  # Their leases expire instead.
            release(messages)

    # ---- running once ------------------------------------------------------------------------------------------------

    def _has_messages(self) -> bool:
        """Return whether a job runs, or is claimed and waits for a slot."""
        return bool(self._claimed or self._attempts)

    def is_busy(self) -> bool:
        """Return whether the worker has jobs, or expects a debounced job that has waited for one of them."""
        return self._has_messages() or self._services.successors.are_awaited()

    def may_have_blocked_jobs(self) -> bool:
        """Return whether the group's statistics may count jobs as due that wait for a limit or a predecessor."""
        return self._has_limits or self._services.successors.have_paused()

    async def may_find_job(self) -> bool:
        """Have the loop claim at once. Returns False only if the store confirms that no job can start now."""
        probe = self._probe = self._loop.create_future()
        self._subscription.interrupt()
        self._changed.set()

        await asyncio.wait([probe], timeout=_PROBE_TIMEOUT)
        return not probe.done() or probe.result()

    async def _answer_probe(self, probe: asyncio.Future[bool]) -> None:
        """Make the claim that `may_find_job` has asked for, and start the jobs that it returns."""
        self._probe = None
        limit = 0 if self._has_messages() else self._claim_limit()
        messages = await self._subscription.claim_now(limit) if limit > 0 else None

        # None means that the store was not asked or cannot tell, so there may be a job.
        probe.set_result(messages is None or bool(messages))
        if messages:
            await self._accept(messages, limit)

    # ---- leases ------------------------------------------------------------------------------------------------------

    def _leases(self) -> set[Lease]:
        messages = list(self._claimed) + [attempt.message for attempt in list(self._attempts)]
        return {message.lease for message in messages}

    def _renew_leases(self) -> None:
        for lease in self._leases():
            lease.renew(LEASE_SECONDS)
        self._services.log.summarize()

    def _renew_leases_from_thread(self) -> None:
        """Renew the leases while a task blocks the event loop. Past its time limit, let them go to other workers."""
        if not self._executions.any_overdue():
            for lease in self._leases():
                lease.renew_anywhere(LEASE_SECONDS)

    def _stop_lost(self, lease_ids: Collection[int]) -> None:
        """Drop the waiting jobs whose leases are lost, and stop the running ones unless their records own them."""
        if self._services.runs is not None:
            self._services.runs.doubt(lease_ids)
            self._services.held.drop_lost(lease_ids)

        self._claimed = deque(message for message in self._claimed if message.lease.id not in lease_ids)
        self._services.screening.drop_lost(lease_ids)
        self._executions.stop_lost(lease_ids)
        self._changed.set()

    # ---- starting and stopping ---------------------------------------------------------------------------------------

    async def _open(self) -> None:
        """Subscribe to the queue, declare its limits, and start the loop."""
        store = await self._client.store()
        intervals = self._access_point.intervals
        self._subscription = await store.subscribe(self._queue, self._membership.spec(self._queue.name))

        try:
            limits = self._tasks.limits_in(self._queue.name, self._client.full_name)
            self._has_limits = any(limits.values())
            await self._subscription.declare_limits(limits)
        except BaseException:
            await self._subscription.close()
            raise

        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._is_stopping = False
        self._share = Share(self._slots, self._wake, self._subscription.interrupt)
        self._largest_claim = _largest_claim(self._slots.size, self._subscription)
        self._executions = Executions()
        slots = AttemptSlots(self._share, self._gathering, self._wake, self._changed.set)

        self._services = WorkerServices(
            client=self._client,
            store=store,
            queue=self._queue,
            tasks=self._tasks,
            handler_of=self._handler_of,
            has_middleware=self._has_middleware,
            gathering=self._gathering,
            executions=self._executions,
            deadlocks=deadlocks_of(self._slots),
            heartbeats=Heartbeats(store, self._queue, self._subscription, self._executions),
            outages=Outages(self._queue, intervals.retry),
            runs=self._subscription.runs,
            can_claim_ahead=self._subscription.can_claim_ahead,
            can_delay_uncounted=self._subscription.can_delay_uncounted,
            held=HeldDeliveries(),
            control=await self._client.control(self._queue, self._tasks),
            slots=slots,
            screening=Screening(store, self._queue, slots),
            successors=Successors(),
            log=JobLog(self._queue, intervals.log_summary),
            metrics=self._metrics,
            worker_name=process_name(),
        )
        self._services.deadlocks.queues[self._queue.name] = self._services
        self._subscription.on_lost(self._stop_lost)
        self._subscription.on_revoke(self._release_claimed)

        self._renewals = Heartbeat(LEASE_SECONDS / 3, self._renew_leases, self._renew_leases_from_thread)
        self._main = supervise("job-claims", self._run)
        if self._needs_upkeep():
            self._upkeep = supervise("job-upkeep", Upkeep(self._services.control, intervals.upkeep).run)
        self._access_point.attach(self)

    def _needs_upkeep(self) -> bool:
        # The clock of the test kit would have to stop for each round while it is advanced.
        return not self._access_point._is_test_kit

    async def _close(self) -> None:
        """Stop claiming, let the running jobs finish, and leave the queue."""
        self._access_point.detach(self)
        self._is_stopping = True
        if self._upkeep is not None:
            self._upkeep.cancel()
        self._executions.announce_shutdown()
        self._services.held.close()
        self._services.screening.close()
        self._services.deadlocks.queues.pop(self._queue.name, None)
        self._share.close()
        self._subscription.interrupt()
        self._wake()

        await _end_within([self._main], 1.0)
        self._release_claimed()

        try:
            await self._finish_attempts()
        finally:
            self._renewals.stop()
            self._executions.close()
            await self._services.heartbeats.close()
            await self._subscription.close()

    async def _finish_attempts(self) -> None:
        """Wait for the running jobs until the grace period is over, and then release the unfinished ones."""
        # A job may stop its own worker.
        others = [task for attempt, task in self._attempts.items() if not attempt.is_caller()]
        if others:
            await asyncio.wait(others, timeout=self._grace)

        if interrupted := self._executions.give_back():
            text = "%d running job(s) of %s are given up, and will be delivered again. Give a longer `grace`"
            logger.warning(text, interrupted, self._queue.name)
        await _end_within(others, _INTERRUPT_TIMEOUT)

    def suspend(self) -> None:
        """Leave new jobs to other workers until `resume`."""
        self._require_started()
        self._is_suspended = True
        self._subscription.interrupt()
        self._wake()

    def resume(self) -> None:
        """Claim jobs again."""
        self._is_suspended = False
        self._changed.set()

    # ---- health ------------------------------------------------------------------------------------------------------

    def problems(self, *, outages: bool = True) -> list[str]:
        """List what is wrong with the worker. An unreachable store, which no restart fixes, needs `outages`."""
        found = self._executions.problems()
        if self._main.done() and not self._is_stopping:
            found.append(STOPPED_RECEIVING)
        if not self._is_suspended:
            found += self._subscription.problems(outages=outages)
        if outages:
            found += self._services.outages.problems()
        return [f"{self._queue.name}: {problem}" for problem in found]

    def stats(self) -> list[TaskStats]:
        """Return the statistics of each task. Any thread may call this."""
        running = self._executions.running() if self._attempts else []
        return self._metrics.stats([execution.job.task for execution in running])

    def obstacles(self) -> list[str]:
        """List what holds up some jobs although the worker is healthy."""
        obstacle = self._subscription.obstacle() or self._services.deadlocks.problem()
        return [f"{self._queue.name}: {obstacle}"] if obstacle else []


def _largest_claim(slots: int, subscription: JobSubscription) -> int:
    """Return how many jobs one claim may ask for. With two halves, the store serves one while the other runs."""
    if subscription.claims_in_halves and slots >= _FEWEST_TO_HALVE:
        return (slots + 1) // 2
    return slots


async def _end_within(tasks: Collection[asyncio.Task[None]], timeout: float) -> None:
    """Wait for tasks, and cancel those that have not ended after `timeout` seconds."""
    if not tasks:
        return

    _, late = await asyncio.wait(tasks, timeout=timeout)
    for task in late:
        task.cancel()
    if late:
        await asyncio.wait(late, timeout=timeout)
