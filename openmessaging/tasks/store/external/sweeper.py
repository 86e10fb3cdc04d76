"""Forgets the jobs whose messages have left their queue without reaching a worker.

A purge, the queue's retention, or a sender that died after writing its note leaves such a job. It would seem to wait
for ever, and keep its unique key. The sweeper also frees expired records on a system that would keep them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from enum import Enum, auto
from functools import cache

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.call import GROUP, MAX_AFTER, TaskCall, read_call, stored_ms, task_name_of
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES, waiting_job_of
from openmessaging.model.jobs.types import ENDED, JobState
from openmessaging.model.jobs.workflow_record import Tally, Watch, entry_of
from openmessaging.model.message import Message
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.admin.replay import between
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.base import StateConnection
from openmessaging.tasks.store.emulated.listing import Scan
from openmessaging.tasks.store.external.lookup import ExternalLookup
from openmessaging.tasks.store.interface import JobFilter, JobQueue
from openmessaging.tasks.store.queues import outline, stem_of

logger = logging.getLogger("openmessaging.app")

_NOTES_PER_LOOK = 50_000
"""A job that waits for long makes each sweep read the notes after its own again. For so many, one look is skipped."""

_Lookups = Callable[[str], ExternalLookup]
"""Returns the lookup for the full name of a queue."""


class _Fate(Enum):
    """What a sweep has made of a job's note."""

    KEPT = auto()
    OBSOLETE = auto()
    """The note was deleted or replaced, or its job has ended."""
    LOST = auto()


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
        self._floors: dict[int, int] = {}
        """By partition of the notes, the offset before which no job waits."""
        self._looks_to_skip = 0

    async def run(self) -> None:
        """Look for lost jobs until cancelled."""
        while True:
            await asyncio.sleep(self._interval)
            try:
                await self._look()
            except OMSRuntimeException as failure:  # The worker's own calls report an outage.
                logger.debug("cannot search for lost jobs of %s now: %s", self._queue.name, failure)
                self._empty_at_ms = 0

            await self._free_space()

    async def _free_space(self) -> None:
        """Have what has expired deleted. Only Redis needs that, since it would keep all of an idle queue."""
        apply_retention = getattr(self._state.driver, "apply_retention", None)
        if apply_retention is None:
            return

        for suffix in (STATES, NOTES, CANCELLATIONS):
            name = stem_of(self._queue) + suffix
            try:
                await apply_retention(name)
            except OMSRuntimeException as failure:
                logger.debug("cannot delete what has expired in %s now: %s", name, failure)

    async def _look(self) -> None:
        if self._looks_to_skip:
            self._looks_to_skip -= 1
            return

        was_empty_at_ms = self._empty_at_ms
        self._empty_at_ms = 0

        unswept = await self._unswept()
        if not unswept:  # Then the broker need not be asked.
            return

        # Where notes have no index by key, a lookup holds all of them, which a worker should not keep in memory.
        lookup_of = cache(lambda name: ExternalLookup(self._driver, self._state, self._queue.sibling(name)))
        if not await self._is_empty(lookup_of(self._queue.name)):
            return

        self._empty_at_ms = now_ms()
        if not was_empty_at_ms:
            return

        due_before_ms = was_empty_at_ms - int(self._interval * 1000)
        await self._sweep(lookup_of, unswept, due_before_ms)

    async def _unswept(self) -> dict[int, range]:
        """Return the offsets at which a job may have a note, by partition."""
        notes = await outline(self._state.driver, stem_of(self._queue) + NOTES)

        unswept = {}
        for partition, (start, end) in enumerate(notes.offsets):
            floor = self._floors.get(partition, 0)
            was_made_anew = floor > end
            if offsets := range(start if was_made_anew else max(start, floor), end):
                unswept[partition] = offsets
        return unswept

    async def _is_empty(self, lookup: ExternalLookup) -> bool:
        group = await self._driver.describe_group(self._queue.name, self._queue.group_name)
        if group.lag:
            return False

        # RabbitMQ does not count the messages that a busy worker has prefetched.
        running = await Scan(self._driver, lookup, JobFilter(JobState.RUNNING, limit=1)).run()
        return not running.jobs

    async def _sweep(self, lookup_of: _Lookups, unswept: dict[int, range], due_before_ms: int) -> None:
        lookup = lookup_of(self._queue.name)
        lost = 0
        to_read_again = 0

        for partition, offsets in unswept.items():
            floor = offsets.stop
            reader = Reader(self._state.driver, lookup.notes.queue, partition)
            async for messages in between(reader, offsets.start, offsets.stop):
                notes = [each for each in messages if each.data and waiting_job_of(each.key)]
                fates = await asyncio.gather(*(_sweep_note(lookup, lookup_of, each, due_before_ms) for each in notes))
                lost += fates.count(_Fate.LOST)

                kept = [note.offset or 0 for note, fate in zip(notes, fates, strict=True) if fate is _Fate.KEPT]
                floor = min([floor, *kept])
                if floor < offsets.stop:
                    to_read_again += len(messages)

            self._floors[partition] = floor

        self._looks_to_skip = to_read_again // _NOTES_PER_LOOK
        if lost:
            text = "%d job(s) of %s are forgotten, because their messages were purged, have expired or were never sent"
            logger.warning(text, lost, self._queue.name)


async def _sweep_note(lookup: ExternalLookup, lookup_of: _Lookups, note: Message, due_before_ms: int) -> _Fate:
    """Delete the note of a job that should be in the queue."""
    JOB_STATES.check_message(note.record, note.destination)
    if not _was_due(note, due_before_ms):
        return _Fate.KEPT

    key = note.key or ""
    current = await lookup.notes.get(key)
    if current is None or current.offset != note.offset:
        return _Fate.OBSOLETE
    if await _waits_for_other_jobs(note, lookup_of):
        return _Fate.KEPT

    job = await lookup.find(waiting_job_of(key))
    if job.state is JobState.RUNNING:
        return _Fate.KEPT

    recorded_ms = await lookup.recorded_ms(job.id)
    if recorded_ms and job.state in (JobState.WAITING, JobState.RETRYING):
        await lookup.add_details(job)
        if max(recorded_ms, job.retry_ms) >= due_before_ms:
            return _Fate.KEPT
        await lookup.forget(job.id, 0)

    if job.state not in (JobState.DONE, JobState.FAILED):
        await _list_as_cancelled(lookup, read_call(note.data))

    await lookup.notes.delete(key)
    return _Fate.OBSOLETE if job.state in ENDED else _Fate.LOST


async def _list_as_cancelled(lookup: ExternalLookup, call: TaskCall) -> None:
    """Close a lost job in its workflow's record, which the upkeep can then delete."""
    entry = entry_of(call)
    if entry is None:
        return

    for key in (Watch.of_notes(entry, call).key, entry.key(Tally.CANCELLED)):
        await lookup.notes.write(key, b"{}")
    for key in entry.open_keys:
        await lookup.notes.delete(key)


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
