"""`Upkeep`: a worker's rounds beside its jobs, in which it ends expired jobs and looks after watched workflows."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from random import SystemRandom

from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.workflow_record import WATCHED, parse_watch
from openmessaging.tasks.workflows.control import JobControl

logger = logging.getLogger("openmessaging.app")

_SAMPLE = 20
"""How many watched workflows a round looks at in turn, besides the oldest ones."""

_random = SystemRandom().random


class Upkeep:
    """The rounds of one queue's worker. They need no slot, so they go on during a backlog or a pause."""

    def __init__(self, control: JobControl, interval: float) -> None:
        self._control = control
        self._queue = control.access.home
        self._interval = interval
        self._oldest = -1
        """The offset up to which watches were followed up as the oldest. Those that stay get their turns later."""
        self._turn = -1

    async def run(self) -> None:
        """Do a round now and then. The pauses vary, so that workers which start together do not repeat each other."""
        while self._queue.retention:
            await asyncio.sleep(self._interval * (0.5 + _random()))
            try:
                await self.do_round()
            except OMSRuntimeException as failure:  # The worker's own calls report an outage.
                logger.debug("the upkeep of %s is put off: %s", self._queue.name, failure)

    async def do_round(self) -> None:
        """End the queue's expired jobs, and follow up some of its watched workflows."""
        if not await self._control.access.store.needs_upkeep(self._queue):
            return

        with self._unless_forbidden():
            await self._control.ending.end_expired(self._queue)

        watches = await self._watches_after(self._oldest)
        if not watches and self._oldest < 0:
            return

        # Workflows are forgotten roughly in the order in which they were watched, so this keeps up with any rate.
        while watches and await self._follow_up_oldest(watches):
            watches = await self._watches_after(self._oldest)

        sample = (await self._watches_after(self._turn))[:_SAMPLE]
        self._turn = sample[-1][1] if len(sample) == _SAMPLE else -1
        for key, _ in sample:
            await self._follow_up(key)

    async def _watches_after(self, offset: int) -> list[tuple[str, int]]:
        page = await self._control.access.store.notes(self._queue, WATCHED, offset)
        return list(page.offsets.items())

    async def _follow_up_oldest(self, watches: list[tuple[str, int]]) -> bool:
        """Follow up watches until one has to be kept for its time. Returns whether there was none."""
        for key, offset in watches:
            if not await self._follow_up(key):
                return False
            self._oldest = offset

        return True

    async def _follow_up(self, key: str) -> bool:
        watch = parse_watch(key)
        if watch is None:
            return True

        with self._unless_forbidden():
            return await self._control.review.follow_up(self._queue, watch)
        return True

    @contextmanager
    def _unless_forbidden(self) -> Iterator[None]:
        """Go on with the round if this worker lacks a right in another queue, whose own workers may have it."""
        try:
            yield
        except OMSSecurityException as refusal:
            logger.debug("the upkeep of %s skips a step: %s", self._queue.name, refusal)
