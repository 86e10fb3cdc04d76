"""`Upkeep`: a worker's rounds beside its jobs, in which it ends expired jobs and looks after workflows."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from random import SystemRandom

from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.jobs.call import read_call_or_empty
from openmessaging.model.jobs.types import JobRow, JobState
from openmessaging.model.jobs.workflow_record import WATCHED, parse_watch
from openmessaging.tasks.store.interface import JobFilter
from openmessaging.tasks.workflows.control import JobControl

logger = logging.getLogger("openmessaging.app")

_SAMPLE = 20
"""How many watched workflows a round looks at in turn, besides the oldest ones."""

_LISTED = 200
"""The number of waiting jobs that a worker reads when it searches for workflows that can no longer continue."""

_ROUNDS_BETWEEN_SEARCHES = 20
"""The number of rounds that skip the search after it has found nothing. Some Redis hosts bill each command."""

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
        self._listed_until = ""
        """The position in the list of waiting jobs at which the next search continues."""
        self._rounds_until_search = 0

    async def run(self) -> None:
        """Do a round now and then. The pauses vary, so that workers which start together do not repeat each other."""
        while self._queue.retention:
            await asyncio.sleep(self._interval * (0.5 + _random()))
            try:
                await self.do_round()
            except OMSRuntimeException as failure:  # The worker's own calls report an outage.
                logger.debug("the upkeep of %s is put off: %s", self._queue.name, failure)

    async def do_round(self) -> None:
        """End the queue's expired jobs, and look after some of its workflows."""
        if not await self._control.access.store.needs_upkeep(self._queue):
            return

        with self._unless_forbidden():
            await self._control.ending.end_expired(self._queue)

        await self._follow_up_watches()

        if self._rounds_until_search:
            self._rounds_until_search -= 1
        elif not await self._cancel_stranded_steps():
            self._rounds_until_search = _ROUNDS_BETWEEN_SEARCHES

    async def _cancel_stranded_steps(self) -> bool:
        """Cancel some workflows that can no longer continue, and return whether there were any.

        When PostgreSQL or Redis drops a job, nothing tells the workers that the steps after it will never start.
        """
        has_found_any = False
        for step in await self._next_steps():
            with self._unless_forbidden():
                has_found_any |= await self._control.review.check_step(self._queue, step)

        return has_found_any

    async def _next_steps(self) -> list[JobRow]:
        """Read the next page of waiting jobs, and return one step that has not started for each of their workflows."""
        # Without an index, listing jobs would read the backlog. That also holds for a queue's second consumer group.
        wanted = JobFilter(JobState.WAITING, limit=_LISTED, before=self._listed_until, scan=0)
        try:
            page = await self._control.access.store.page(self._queue, wanted)
        except OMSDestinationException, OMSSecurityException:  # It has had no job yet, or this worker may not list any.
            return []

        steps: dict[str, JobRow] = {}
        for row in page.jobs:
            self._listed_until = row.cursor
            if workflow := _workflow_to_check(row):
                steps[workflow] = row
            if len(steps) == _SAMPLE:
                return list(steps.values())

        if not page.more:
            self._listed_until = ""
        return list(steps.values())

    async def _follow_up_watches(self) -> None:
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


def _workflow_to_check(row: JobRow) -> str | None:
    """Return a key for the workflow of a job that may be waiting for an earlier step, and None for other jobs."""
    if row.task is not None and not row.call:  # Its call is too large to be listed.
        return row.id

    call = read_call_or_empty(row.call)
    return call.workflow.key if call.workflow is not None and call.after else None
