"""`Screening`: finds out whether a claimed job was lost with its worker, and has it wait for its turn if so.

`runtime/gate.py` has the rules. A job waits before its start is recorded and without a slot, so it is not charged for
a crash in the meantime, and other jobs go on.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.primitives import Alarm
from openmessaging.runtime.gate import Suspicion, Turn
from openmessaging.runtime.suspects import GATE, Returns
from openmessaging.system.loops import settle
from openmessaging.tasks.worker.claimed import ClaimedJob
from openmessaging.tasks.worker.history import earlier_runs, losses_in_a_row

if TYPE_CHECKING:
    from openmessaging.tasks.store.interface import JobQueue, JobStore
    from openmessaging.tasks.worker.slots import AttemptSlots

logger = logging.getLogger("openmessaging.app")

_LOOKUP_TIMEOUT = 5.0
"""Seconds after which a job whose history cannot be read is treated as one that has none."""


class Screening:
    """One worker's use of the gate. An `attempt` is the owner of a slot."""

    def __init__(self, store: JobStore, queue: JobQueue, slots: AttemptSlots) -> None:
        self._store = store
        self._queue = queue
        self._slots = slots
        self._loop = asyncio.get_running_loop()
        self._gate = GATE
        self._returns = Returns()
        self._turns: dict[int, Turn] = {}
        """The turns of the jobs that wait or run, by the `id` of their messages."""
        self._waiting: dict[asyncio.Future[bool], ClaimedJob] = {}
        self._examinations: set[asyncio.Future[None]] = set()
        self._alarm = Alarm(self._poll)
        self._is_closed = False

    async def admit(self, job: ClaimedJob, attempt: object, *, may_be_lost: bool) -> bool:
        """Wait until a job may start, and has a slot. Returns False if it must go back to its queue instead.

        `may_be_lost` is False if the job's record has already shown that its previous attempt has ended.
        """
        task = job.definition
        if task is None or job.attempt > job.retry.max_delivery:  # It will not run here.
            return True

        # A job in a child process cannot crash the worker.
        is_explained = task.runs_in_child or not may_be_lost or self._returns.explains(job.id, job.attempt)
        suspicion = None if is_explained else await self._examine(job)
        if suspicion is None and job.attempt >= job.max_attempts:
            suspicion = Suspicion(0, job.attempt, is_last_attempt=True)

        return suspicion is None or await self._await_turn(job, suspicion, attempt)

    def note_wait(self, job: ClaimedJob, *, is_waiting: bool) -> None:
        """Let other suspects run while a job waits for a result, since it may be one of theirs."""
        if (turn := self._turns.get(id(job.message))) is not None:
            turn.is_paused = is_waiting
            self._gate.poll(self._alarm.now())

    def leave(self, job: ClaimedJob, *, is_retried: bool) -> None:
        """Note that an attempt is over."""
        if is_retried:
            self._returns.note(job.id, job.attempt, self._alarm.now())
        if (turn := self._turns.pop(id(job.message), None)) is not None:
            self._gate.leave(turn, self._alarm.now())

    def drop_lost(self, lease_ids: Collection[int]) -> None:
        """End the waits of the jobs whose leases are lost."""
        for answer, job in self._waiting.items():
            if job.message.lease.id in lease_ids:
                settle(answer, False, None)

    def close(self) -> None:
        """End all waits, because the worker stops."""
        self._is_closed = True
        self._alarm.stop()
        for answer in self._waiting:
            settle(answer, False, None)

    # ---- examining ---------------------------------------------------------------------------------------------------

    async def _examine(self, job: ClaimedJob) -> Suspicion | None:
        """Return the suspicion against a job that is delivered again, or None if its previous attempt has ended."""
        examination = self._loop.create_future()
        self._examinations.add(examination)
        try:
            suspicion = await self._suspicion_of(job)
            if suspicion is not None:
                await _take_back_attempt(job)
        finally:
            self._examinations.remove(examination)
            examination.set_result(None)

        # The jobs that were claimed with this one would still be charged if it crashed the worker now.
        if suspicion is not None and self._examinations:
            await asyncio.wait(self._examinations, timeout=_LOOKUP_TIMEOUT)
        return suspicion

    async def _suspicion_of(self, job: ClaimedJob) -> Suspicion | None:
        losses = await self._recorded_losses(job)
        if losses is None:
            return self._returns.presume(job.attempt, job.max_attempts, self._alarm.now())
        if not losses:
            return None

        logger.info("the job %s was lost with its worker, and runs apart from others that were", job.id)
        return Suspicion(losses, job.attempt, job.attempt >= job.max_attempts)

    async def _recorded_losses(self, job: ClaimedJob) -> int | None:
        """Return how many attempts in a row a job has lost, or None if the store cannot tell."""
        if job.keep is None:
            return None

        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT):
                runs = await earlier_runs(self._store, self._queue, job)
        except OMSRuntimeException, TimeoutError:
            return None
        return losses_in_a_row(runs, job.attempt)

    # ---- waiting -----------------------------------------------------------------------------------------------------

    async def _await_turn(self, job: ClaimedJob, suspicion: Suspicion, attempt: object) -> bool:
        if self._is_closed:
            return False

        answer: asyncio.Future[bool] = self._loop.create_future()

        def wake(_turn: Turn) -> None:
            if answer in self._waiting:
                with suppress(RuntimeError):  # The event loop is closed.
                    self._loop.call_soon_threadsafe(settle, answer, True, None)

        turn = self._turns[id(job.message)] = self._gate.join(job.id, suspicion, self._alarm.now(), wake)
        self._waiting[answer] = job
        try:
            if turn.is_admitted:
                return True

            self._slots.set_aside(attempt)
            self._poll()
            return await answer and await self._slots.take_again(attempt)
        finally:
            del self._waiting[answer]

    def _poll(self) -> None:
        if self._waiting:
            self._alarm.ring_by(self._gate.poll(self._alarm.now()))


async def _take_back_attempt(job: ClaimedJob) -> None:
    """Have a job table stop counting the attempt that its claim has counted. Other stores count only a start."""
    take_back = getattr(job.message.lease.settler, "take_back_attempt", None)
    if take_back is not None:
        await take_back()
