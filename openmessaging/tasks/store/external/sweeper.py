"""Forgets the jobs whose messages have left their queue without reaching a worker.

A purge, the queue's retention, or a sender that died after writing its note leaves such a job. It would seem to wait
for ever, and keep its unique key.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import cache

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import GROUP, MAX_AFTER, read_call, stored_ms, task_name_of
from openmessaging.model.jobs.records import NOTES, waiting_job_of
from openmessaging.model.jobs.types import ENDED, JobState
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.base import StateConnection
from openmessaging.tasks.store.emulated.listing import Scan
from openmessaging.tasks.store.external.lookup import ExternalLookup
from openmessaging.tasks.store.interface import JobFilter, JobQueue
from openmessaging.tasks.store.queues import outline, stem_of

logger = logging.getLogger("openmessaging.app")

_AT_ONCE = 100

_Lookups = Callable[[str], ExternalLookup]
"""Returns the lookup for the full name of a queue."""


class Sweeper:
    """Deletes the notes of due jobs once their queue is empty and no job runs.

    Some systems only estimate what a queue holds, so it must be found empty twice, `interval` seconds apart. A mistake
    loses no job: it is `unknown` until a worker begins it.
    """

    def __init__(self, driver: Driver, state: StateConnection, queue: JobQueue, interval: float) -> None:
        self._driver = driver
        self._state = state
        self._queue = queue
        self._interval = interval
        self._empty_at_ms = 0
        """When the last look found the queue empty; 0 if it did not."""
        self._clean_offsets: list[tuple[int, int]] = []
        """The offsets of the notes when no job was waiting. While they stay the same, the broker is not asked."""

    async def run(self) -> None:
        """Look for lost jobs until cancelled."""
        while True:
            await asyncio.sleep(self._interval)
            try:
                await self._look()
            except OMSRuntimeException as failure:  # The worker's own calls report an outage.
                logger.debug("cannot search for lost jobs of %s now: %s", self._queue.name, failure)
                self._empty_at_ms = 0

    async def _look(self) -> None:
        was_empty_at_ms = self._empty_at_ms
        self._empty_at_ms = 0

        notes = await outline(self._state.driver, stem_of(self._queue) + NOTES)
        if notes.offsets == self._clean_offsets:
            return

        # A lookup holds an index of all jobs, which a worker should not keep in memory.
        lookup_of = cache(lambda name: ExternalLookup(self._driver, self._state, self._queue.sibling(name)))
        lookup = lookup_of(self._queue.name)
        if not await self._is_empty(lookup):
            return

        self._empty_at_ms = now_ms()
        if not was_empty_at_ms:
            return

        due_before_ms = was_empty_at_ms - int(self._interval * 1000)
        keys = [key for key in await lookup.notes.all_keys() if waiting_job_of(key)]
        if not keys:
            self._clean_offsets = notes.offsets

        await self._sweep(lookup_of, keys, due_before_ms)

    async def _is_empty(self, lookup: ExternalLookup) -> bool:
        group = await self._driver.describe_group(self._queue.name, self._queue.group_name)
        if group.lag:
            return False

        # RabbitMQ does not count the messages that a busy worker has prefetched.
        running = await Scan(self._driver, lookup, JobFilter(JobState.RUNNING, limit=1)).run()
        return not running.jobs

    async def _sweep(self, lookup_of: _Lookups, keys: list[str], due_before_ms: int) -> None:
        lookup = lookup_of(self._queue.name)
        lost = 0
        for start in range(0, len(keys), _AT_ONCE):
            some = keys[start : start + _AT_ONCE]
            lost += sum(await asyncio.gather(*(_forget_if_lost(lookup, lookup_of, key, due_before_ms) for key in some)))

        if lost:
            text = "%d job(s) of %s are forgotten, because their messages were purged, have expired or were never sent"
            logger.warning(text, lost, self._queue.name)


async def _forget_if_lost(lookup: ExternalLookup, lookup_of: _Lookups, key: str, due_before_ms: int) -> bool:
    """Delete the note of a job that should be in the queue, and return whether that job had yet to end."""
    note = await lookup.notes.get(key)
    if note is None or not _was_due(note, due_before_ms) or await _waits_for_other_jobs(note, lookup_of):
        return False

    job = await lookup.find(waiting_job_of(key))
    if job.state is JobState.RUNNING:
        return False

    recorded_ms = await lookup.recorded_ms(job.id)
    if recorded_ms and job.state in (JobState.WAITING, JobState.RETRYING):
        await lookup.add_details(job)
        if max(recorded_ms, job.retry_ms) >= due_before_ms:
            return False
        await lookup.forget(job.id, 0)

    await lookup.notes.delete(key)
    return job.state not in ENDED


def _was_due(note: Message, before_ms: int) -> bool:
    return max(stored_ms(note), read_call(note.data).due_ms) < before_ms


async def _waits_for_other_jobs(note: Message, lookup_of: _Lookups) -> bool:
    """Return whether a note is that of a later step, unless the jobs before it have all been forgotten."""
    earlier = read_call(note.data).after
    names_all_members = 0 < len(earlier) < MAX_AFTER
    if task_name_of(note) == GROUP and not names_all_members:
        return True

    for address in earlier:
        job = await lookup_of(address.queue).find(address.id)
        if job.state is not JobState.UNKNOWN or job.moved_to:
            return True
    return False
