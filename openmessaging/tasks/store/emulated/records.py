"""`Records`: reads what the workers of a group have recorded about a job."""

from __future__ import annotations

import sys
from collections import OrderedDict
from typing import NamedTuple

from msgspec.structs import replace

from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.jobs.ownership import RecordedJob, apply_record
from openmessaging.model.jobs.records import STATES, report_of
from openmessaging.model.message import Message, partition_of_key
from openmessaging.model.spi import Driver, QueueInfo
from openmessaging.runtime.clock import now_ms
from openmessaging.system.batching import Batcher
from openmessaging.tasks.store.emulated.index import Index
from openmessaging.tasks.store.emulated.keyed import KeyedQueue
from openmessaging.tasks.store.queues import outline

_RECENT_JOBS = 10_000
"""How many of the jobs that were read by key are remembered."""
_UNUSED_MS = 300_000
"""The part of the log that nobody has asked about for this long is dropped from memory."""


class Records:
    """The records of the group `<queue>.<group>`.

    They are read by key if their system has an index. Otherwise it follows their log, and keeps each job in memory.
    """

    def __init__(self, driver: Driver, stem: str) -> None:
        self.queue = stem + STATES
        self.retention = 0.0
        """Seconds for which the queue keeps records, as of the last read. It is 0 if there is no limit."""
        self._driver = driver
        self._partitions = 0
        self._keyed = KeyedQueue(driver, self.queue)
        self._recent: OrderedDict[str, _History] = OrderedDict()
        """The jobs that were last read by key, so that the next read of each begins where that one has ended."""
        self._index = Index(driver, self.queue, _take)
        self._window = _Window()
        self._reads = Batcher(self._read)

    @property
    def is_indexed(self) -> bool:
        """Whether the system has found the last job by key, so that a read costs the same at any backlog."""
        return self._keyed.is_indexed

    async def of(self, job_id: str, since_ms: int = 0) -> RecordedJob | None:
        """Return what follows from a job's records, or None if it has none within the retention.

        Records before `since_ms` may be left out. Raises `ErrorKind.NOT_FOUND` if the group keeps no results.
        """
        history = await self._read_by_key(job_id)
        if history is None:
            return await self._reads.submit((job_id, since_ms), 0)

        self._recent[job_id] = history
        self._recent.move_to_end(job_id)
        if len(self._recent) > _RECENT_JOBS:
            self._recent.popitem(last=False)
        return self._unless_expired(history.job)

    async def last_read(self, job_id: str) -> RecordedJob | None:
        """Return a job as `of` has just found it. It is read again only if very many others were read since."""
        if not self.is_indexed:
            return next((job for _, job in self._index.known(job_id)), None)
        if job_id not in self._recent:
            return await self.of(job_id)
        return self._unless_expired(self._recent[job_id].job)

    async def message(self, job_id: str, offset: int) -> Message | None:
        """Return one of the records that `of` has found, or None if it is gone."""
        return await self._index.message(partition_of_key(job_id, self._partitions), offset, job_id)

    def _note_settings(self, info: QueueInfo) -> None:
        self._partitions = info.partitions
        self.retention = info.config.get("retention_age") or 0.0

    def _kept_since_ms(self) -> int:
        return now_ms() - int(self.retention * 1000) if self.retention else 0

    def _unless_expired(self, job: RecordedJob | None) -> RecordedJob | None:
        """Hide a job whose records the system has yet to delete."""
        return job if job is not None and job.stored_ms >= self._kept_since_ms() else None

    async def _read_by_key(self, job_id: str) -> _History | None:
        """Return a job's history up to now, or None if the system has no index."""
        history = self._recent.get(job_id, _NO_HISTORY)
        messages = await self._keyed.messages(job_id, history.offset)

        # The last record is read again. If it is gone, the queue may have been purged, restored or made anew.
        if messages is not None and history is not _NO_HISTORY:
            if messages and history.ends_with(messages[0]):
                del messages[0]
            else:
                history = _NO_HISTORY
                messages = await self._keyed.messages(job_id)

        if messages is None:
            return None

        self._note_settings(await self._keyed.describe())
        return history.followed_by(messages, self.retention)

    async def _read(self, wanted: list[tuple[str, int]]) -> list[RecordedJob | None]:
        info = await outline(self._driver, self.queue)
        self._note_settings(info)

        if not self._window.cover(min(since_ms for _, since_ms in wanted), now_ms()):
            for partition in range(info.partitions):
                self._index.forget(partition)

        start_ms = max(self._window.start_ms, self._kept_since_ms())

        jobs = {}
        for partition in {partition_of_key(job_id, info.partitions) for job_id, _ in wanted}:
            jobs[partition] = await self._index.entries(partition, *info.offsets[partition], start_ms)
        return [jobs[partition_of_key(job_id, info.partitions)].get(job_id) for job_id, _ in wanted]


class _History(NamedTuple):
    """What follows from a job's records, and which was the last of them."""

    job: RecordedJob | None = None
    offset: int = 0
    message_id: str | None = None

    def ends_with(self, message: Message) -> bool:
        """Whether this is its last record."""
        return (message.offset, message.message_id) == (self.offset, self.message_id)

    def followed_by(self, messages: list[Message], retention: float) -> _History:
        """Return the history after some more records. One that comes after the job has expired begins a new job."""
        if not messages:
            return self

        job = self.job
        for message in messages:
            if job is not None and 0 < retention * 1000 < stored_ms(message) - job.stored_ms:
                job = None
            job = with_record(job, message) or job
        return _History(job, messages[-1].offset or 0, messages[-1].message_id)


_NO_HISTORY = _History()


class _Window:
    """The part of a log that is held in memory. It reaches back as far as recent questions have."""

    def __init__(self) -> None:
        self.start_ms = sys.maxsize
        self._asked_at_ms = 0
        self._period_began_ms = 0
        self._earliest_in_period_ms = sys.maxsize

    def cover(self, since_ms: int, at_ms: int) -> bool:
        """Include everything from `since_ms` on. Returns False if the log must be read anew from `start_ms`."""
        reaches_further_back = since_ms < self.start_ms
        skips_unread_part = since_ms > self._asked_at_ms
        self._asked_at_ms = at_ms

        if reaches_further_back or skips_unread_part:
            self.start_ms = since_ms
            self._begin_period(since_ms, at_ms)
            return False

        self._earliest_in_period_ms = min(self._earliest_in_period_ms, since_ms)
        if at_ms > self._period_began_ms + _UNUSED_MS:
            self.start_ms = self._earliest_in_period_ms
            self._begin_period(since_ms, at_ms)
        return True

    def _begin_period(self, since_ms: int, at_ms: int) -> None:
        self._period_began_ms = at_ms
        self._earliest_in_period_ms = since_ms


def with_record(job: RecordedJob | None, message: Message) -> RecordedJob | None:
    """Return a job after one more message with its key, or None if that message does not count."""
    JOB_STATES.check_message(message.record, message.destination)
    report = report_of(message.record)
    if report is None:
        return None

    report = replace(report, task=report.task and sys.intern(report.task))
    return apply_record(job, report, message.offset or 0, stored_ms(message))


def _take(jobs: dict[str, RecordedJob], message: Message) -> None:
    job_id = message.key or ""
    old = jobs.get(job_id)
    new = with_record(old, message)
    if new is None or not job_id:
        return

    # The index drops the oldest jobs from the front, so a job moves to the end only with a new current record.
    if old is not None and new.offset != old.offset:
        del jobs[job_id]
    jobs[job_id] = new
