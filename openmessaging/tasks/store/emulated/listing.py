"""Lists the newest jobs.

A lookup indexes all that is kept. A list reads only the ends of a group's four queues, so its cost has a bound. It
leaves out a job whose state cannot be told from what was read, and says so.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSDestinationException, OMSUnsupportException, bad_argument
from openmessaging.model.formats.stored import JOB_STATES
from openmessaging.model.jobs.call import JOIN, job_id_of, read_call, redrives_of, stored_ms, task_name_of
from openmessaging.model.jobs.ownership import RecordedJob, apply_record
from openmessaging.model.jobs.records import (
    STATES,
    RecordedState,
    Report,
    apply_report,
    attempts_before_death,
    counted_attempts,
    report_of,
    waiting_job_of,
)
from openmessaging.model.jobs.types import (
    ENDED,
    EXPIRED,
    LISTED_CALL_BYTES,
    LISTED_PROGRESS_BYTES,
    LOST,
    EncodedValue,
    JobPage,
    JobRow,
    JobState,
)
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, Driver, GroupInfo
from openmessaging.runtime.aio.admin import dead_letters
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.emulated.lookup import JobLookup
from openmessaging.tasks.store.emulated.tail import BYTES_PER_MESSAGE, Tail
from openmessaging.tasks.store.interface import JobFilter

_FIRST_SCAN = 500
_LATEST_MS = 16**12 - 1
"""The latest time that a cursor can hold."""


class _Record(msgspec.Struct, frozen=True, gc=False):
    id: str
    entry: RecordedState
    report: Report
    progress: bytes
    call: bytes


class _Copy(msgspec.Struct, frozen=True, gc=False):
    """A job's message, dead letter or note."""

    id: str
    task: str | None
    stored_ms: int
    partition: int
    offset: int
    redrives: int
    has_key: bool
    due_ms: int
    attempt: int
    error: str
    call: bytes


class Scan:
    """One look at the jobs of a group. Its rules are those of `JobLookup.find`."""

    def __init__(self, driver: Driver, jobs: JobLookup, wanted: JobFilter) -> None:
        self._driver = driver
        self._jobs = jobs
        self._wanted = wanted
        self._state = wanted.state
        self._now_ms = now_ms()
        self._left: set[tuple[int, int]] | None = None
        """The places of the dead letters that were not sent back, if the group that does so was asked."""
        self._is_unsure = False

    async def run(self) -> JobPage:
        """Read ever more of the queues' ends, until the page is full or the filter's `scan` is used up."""
        if not re.match("[0-9a-f]{12}|$", self._wanted.before):
            step = "Give the cursor of the previous page"
            raise bad_argument(f"invalid cursor {self._wanted.before!r:.80}", next_step=step, field="before")

        limit = self._wanted.limit
        most = self._wanted.scan
        await self._open()
        delayed = await self._delayed(most)
        has_more_delayed = most <= len(delayed) < self._not_due

        budget = min(most, _FIRST_SCAN)
        while True:
            for tail in (self._notes, self._backlog, self._letters, self._states):
                await tail.extend(budget)
            self._is_unsure = False
            await self._ask_for_letters(most)
            known = dict(delayed)
            for count, job in enumerate(self._known(), 1):
                known[job.id] = job
                if not count % _FIRST_SCAN:  # this may be the event loop of a broker
                    await asyncio.sleep(0)

            rows = sorted(filter(self._is_wanted, known.values()), key=lambda job: job.cursor, reverse=True)
            horizon_ms = max(each.horizon_ms for each in self._sources())
            is_whole = not horizon_ms and not self._is_unsure
            is_full = len(rows) >= limit and rows[limit - 1].since_ms >= horizon_ms
            if is_whole or is_full or budget >= most:
                return JobPage(rows[:limit], not is_whole or has_more_delayed or len(rows) > limit)
            budget = min(most, 7 * budget)

    def _is_wanted(self, job: JobRow) -> bool:
        wanted = self._wanted
        if wanted.before and job.cursor >= wanted.before:
            return False
        return wanted.state in (None, job.state) and wanted.task in (None, job.task)

    def _sources(self) -> Sequence[Tail[Any]]:
        """Where jobs of the wanted state are found."""
        if self._state is JobState.WAITING:
            return self._notes, self._backlog
        if self._state is JobState.FAILED:
            return self._letters, self._states
        return (self._states,) if self._state else (self._notes, self._backlog, self._letters, self._states)

    async def _open(self) -> None:
        # In the order in which a job passes through the queues, so that one which moves meanwhile is not missed.
        driver, jobs = self._driver, self._jobs
        group = self._group = await self._describe_group(jobs.queue, jobs.group)
        self._floors = await jobs.committed_offsets()
        notes, queue = await jobs.describe(jobs.notes.queue), await jobs.describe(jobs.queue)
        if notes and queue and self._state in (None, JobState.WAITING):
            jobs.require_readable(queue)

        name = group.dead_letter_queue if group else dead_letter.queue_of(jobs.queue, jobs.group)
        letters, states = await jobs.describe(name), await jobs.describe(jobs.stem + STATES)
        self._redriving = letters and await self._describe_group(name, dead_letters.GROUP)
        self._has_notes, self._not_due = notes is not None, queue.delayed if queue else 0
        age = states.config.get("retention_age") if states else None
        since_ms = self._now_ms - int(age * 1000) if age else 0
        if group and self._state and self._state not in ENDED and (group.oldest_ms or not group.lag):
            # No record of a job is older than its message, but for the difference of the clocks.
            since_ms = max(since_ms, (group.oldest_ms or self._now_ms) - int(group.config.invisible_time * 1000))
        is_final = self._state is JobState.FAILED and not self._redriving
        if is_final or self._state in (JobState.DONE, JobState.RUNNING, JobState.RETRYING):
            notes = queue = None
        self._notes = Tail(jobs.state_driver, notes, _note)
        self._backlog = Tail(driver, queue, self._queued_copy, 0, self._floors)
        self._letters = Tail(driver, letters, _copy, since_ms)
        self._states = Tail(jobs.state_driver, states, _record, since_ms)
        if states is not None:
            await jobs.cancellations.refresh()

    async def _describe_group(self, queue: str, group: str) -> GroupInfo | None:
        if not self._jobs.reads_queues:
            return None

        try:
            return await self._driver.describe_group(queue, group)
        except OMSDestinationException, OMSUnsupportException:
            return None

    async def _delayed(self, most: int) -> dict[str, JobRow]:
        """The delayed jobs of a listener, which have no notes."""
        if self._has_notes or not self._not_due or Capability.RECALL not in self._driver.capabilities:
            return {}
        if self._state not in (None, JobState.WAITING, JobState.CANCELLED):
            return {}

        found = await self._driver.list_delayed(self._jobs.queue, most)
        jobs = [self._waiting(each.message_id, None, self._now_ms, each.due_ms) for each in found]
        return {job.id: _with_delayed_cursor(job) for job in jobs}

    async def _ask_for_letters(self, most: int) -> None:
        """Learn which dead letters are left, if one may have been sent back or deleted in a part that was not read."""
        horizon_ms = max(self._states.horizon_ms, self._backlog.horizon_ms)
        if not self._redriving or self._left is not None or self._state not in (None, JobState.FAILED):
            return
        if any(each.stored_ms <= horizon_ms for each in self._letters.items):
            jobs = self._jobs
            left = await dead_letters.letters(self._driver, jobs.queue, jobs.group, most, most * BYTES_PER_MESSAGE)
            self._left = {(each.partition or 0, each.offset or 0) for each in left}

    def _known(self) -> Iterator[JobRow]:
        records: defaultdict[str, list[_Record]] = defaultdict(list)
        self._begun: dict[int, int] = {}
        """By partition, the highest offset whose first attempt was seen to begin."""
        for each in _counted(reversed(self._states.items)):
            records[each.id].append(each)
            report = each.report
            if report.worker and report.attempt == 1 and report.offset is not None:
                self._begun[report.partition] = max(report.offset, self._begun.get(report.partition, 0))
        notes, queued, letters = (_by_id(tail.items) for tail in (self._notes, self._backlog, self._letters))
        for job_id in reversed({**notes, **queued, **letters, **records}):
            note, message, letter = notes.get(job_id), queued.get(job_id), letters.get(job_id)
            job = self._job(records.get(job_id, ()), note, message, letter)
            if job is not None:
                yield _with_details(job, records.get(job_id, ()), message or letter or note)

    def _job(
        self, records: Sequence[_Record], note: _Copy | None, message: _Copy | None, letter: _Copy | None
    ) -> JobRow | None:
        """A job by the latest of its traces."""
        entry = None
        for each in records:
            entry = apply_report(entry, each.report, each.entry.offset, each.entry.stored_ms)
        last = next((each for each in records if entry and each.entry.offset == entry.offset), None)
        if not (entry and (entry.cancelling or entry.state in (JobState.DONE, JobState.CANCELLED))):
            recorded = entry.redrives if entry else -1
            if message and message.redrives > max(recorded, letter.redrives if letter else -1):
                return self._queued(message)
            if letter and letter.redrives >= recorded:
                return self._dead(letter, entry, last, records)

        # A step that has failed without an attempt waits again once it has a newer note.
        was_skipped = entry is not None and entry.state is JobState.FAILED and not entry.attempt
        if entry and was_skipped and note and note.task and note.stored_ms >= entry.stored_ms:
            return self._noted(note)
        if entry and last:
            return self._recorded(entry, last, records)
        return None if note is None else self._noted(note)

    def _recorded(self, entry: RecordedState, last: _Record, records: Sequence[_Record]) -> JobRow | None:
        """Return a job's row from its state records, or None to leave the job out. `last` is the deciding record."""
        report = last.report
        has_lapsed = entry.has_lapsed(self._now_ms)
        began = _beginning(records)
        task = next((each.report.task for each in records if each.report.task), None)
        worker = began.report.worker if began else None
        job = JobRow(last.id, entry.state, task, entry.stored_ms, counted_attempts(entry), worker)

        if entry.cancelling and has_lapsed:
            return replace(job, state=JobState.CANCELLED)

        if entry.state is JobState.FAILED and self._lacks_dead_letter(report):
            if entry.stored_ms <= self._letters.horizon_ms:  # The dead letter may be older than those that were read.
                self._is_unsure = True
                return None
            job = replace(job, state=JobState.RETRYING)  # Its worker had lost the lease, so the job runs again.

        if entry.state in ENDED:
            return None if has_lapsed else replace(job, error=report.error)

        if entry.state is JobState.RUNNING and not has_lapsed:
            if last.progress:
                job = replace(job, progress=EncodedValue(report.body, last.progress))
            return replace(job, since_ms=(began or records[0]).entry.stored_ms)

        return self._between_attempts(job, report)

    def _lacks_dead_letter(self, report: Report) -> bool:
        """Return whether a failure should have left a dead letter, although its message is still in the queue."""
        is_in_queue = self._jobs.reads_queues and (report.offset or 0) >= self._floor_of(report)
        return bool(report.exception) and self._has_notes and is_in_queue

    def _between_attempts(self, job: JobRow, report: Report) -> JobRow | None:
        """Complete the row of a job that has not ended and that no worker holds. Returns None if it was removed."""
        has_left_queue = report.offset is not None and report.offset < self._floor_of(report)
        if has_left_queue:
            has_expired = 0 < report.expires_ms <= self._now_ms
            return replace(job, state=JobState.FAILED, error=EXPIRED) if has_expired else None

        if job.state is JobState.RUNNING:  # The record has lapsed, so its worker is gone.
            return replace(job, state=JobState.RETRYING, error=LOST)
        return replace(job, error=report.error)

    def _floor_of(self, report: Report) -> int:
        """Return the group's committed offset in the partition of a job's message."""
        return self._floors[report.partition] if report.partition < len(self._floors) else 0

    def _dead(
        self, letter: _Copy, entry: RecordedState | None, last: _Record | None, records: Sequence[_Record]
    ) -> JobRow | None:
        keep = last.report.lasts if last and last.report.state is not JobState.RUNNING else 0
        if keep and letter.stored_ms + keep * 1000 <= self._now_ms:
            return None
        is_old = letter.stored_ms <= max(self._states.horizon_ms, self._backlog.horizon_ms)
        if is_old and self._left is not None and (letter.partition, letter.offset) not in self._left:
            return None
        task, began = last.report.task if last else None, _beginning(records)

        # The letter and the record of a failure come in any order. The second must not move the job in a list.
        since_ms = letter.stored_ms
        if last and last.report.state is JobState.FAILED and last.report.redrives == letter.redrives:
            since_ms = min(since_ms, last.entry.stored_ms)

        attempts = attempts_before_death(entry, letter.redrives, letter.attempt)
        job = JobRow(letter.id, JobState.FAILED, task, since_ms, attempts)
        return replace(job, worker=began.report.worker if began else None, error=letter.error)

    def _queued(self, message: _Copy) -> JobRow | None:
        """A job without a record in what was read. Unless that reaches back to its message, it may have run."""
        if message.stored_ms <= self._states.horizon_ms and (group := self._group):
            if message.partition in self._begun:
                in_order = group.config.order == "none" or not message.has_key
                waits = in_order and message.offset > self._begun[message.partition]
            else:
                waits = not group.retrying and not group.in_flight
            if not waits:
                self._is_unsure = True
                return None
        return self._waiting(message.id, message.task, message.stored_ms, message.due_ms)

    def _noted(self, note: _Copy) -> JobRow | None:
        if note.task is None or not self._jobs.note_holds(note.due_ms, self._not_due):
            return None
        # A note stays until its job ends. A running job has a recent record, but one between two attempts need not.
        may_have_begun = note.due_ms <= self._now_ms and note.stored_ms <= self._states.horizon_ms
        if may_have_begun and self._group and self._group.retrying:
            self._is_unsure = True
            return None
        return self._waiting(note.id, note.task, note.stored_ms, note.due_ms)

    def _waiting(self, job_id: str, task: str | None, since_ms: int, due_ms: int) -> JobRow:
        state = JobState.CANCELLED if job_id in self._jobs.cancellations.ids else JobState.WAITING
        return replace(JobRow(job_id, state, task, since_ms), due_ms=due_ms or None)

    def _queued_copy(self, message: Message) -> _Copy | None:
        if dead_letter.is_for_another(message.record.properties or {}, self._jobs.queue, self._jobs.group):
            return None

        expires_ms = message.get_header("expireTime")
        return None if expires_ms and stored_ms(message) <= expires_ms <= self._now_ms else _copy(message)


def _with_details(job: JobRow, records: Sequence[_Record], copy: _Copy | None) -> JobRow:
    """Add a job's call, times and cursor. It has records, a copy, or both."""
    if copy is not None:
        job = _with_cursor(replace(job, task=job.task or copy.task, call=copy.call), copy.offset)
    if not records:
        return job

    last = records[-1]
    if job.state in (JobState.RETRYING, JobState.WAITING) and job.state is last.report.state:
        job = replace(job, retry_ms=last.report.retry_ms(last.entry.stored_ms))
    if not job.call:
        job = replace(job, call=next((each.call for each in records if each.call), b""))

    if began := _beginning(records):
        has_ended = last.report.attempt == job.attempt > 0 and last.report.state is not JobState.RUNNING
        job = replace(job, call=began.call, run_ms=last.entry.stored_ms - began.entry.stored_ms if has_ended else None)
    return _with_cursor(job, (began or last).entry.offset)


def _with_cursor(job: JobRow, offset: int) -> JobRow:
    """Give a job a cursor that does not depend on other jobs, which may be retried or cancelled between two pages."""
    if job.state is JobState.FAILED:  # Its offset would change when its letter or its record follows.
        offset = 0
    return replace(job, cursor=f"{job.since_ms:012x}{offset:016x}{job.id}")


def _with_delayed_cursor(job: JobRow) -> JobRow:
    """Place a delayed job, whose age is not known, ahead of all others. The one that is due next comes first."""
    return replace(job, cursor=f"{_LATEST_MS:012x}{_LATEST_MS - (job.due_ms or 0):016x}{job.id}")


def _counted(records: Iterable[_Record]) -> Iterator[_Record]:
    """Leave out the records of runs that did not own their job. The oldest record comes first."""
    jobs: dict[str, RecordedJob] = {}
    for each in records:
        job = apply_record(jobs.get(each.id), each.report, each.entry.offset, each.entry.stored_ms)
        if job is not None:
            jobs[each.id] = job
            yield each


def _by_id(copies: Sequence[_Copy]) -> dict[str, _Copy]:
    """The latest of each job."""
    return {each.id: each for each in sorted(copies, key=lambda each: (each.redrives, each.offset))}


def _beginning(records: Sequence[_Record]) -> _Record | None:
    return next((each for each in reversed(records) if each.report.worker), None)


def _record(message: Message) -> _Record | None:
    JOB_STATES.check_message(message.record, message.destination)
    report = report_of(message.record)
    if report is None or message.key is None:
        return None
    has_progress = report.state is JobState.RUNNING and report.body and len(message.data) <= LISTED_PROGRESS_BYTES
    entry = apply_report(None, report, message.offset or 0, stored_ms(message))
    call = _listed_call(message) if report.worker or report.has_call else b""
    return _Record(message.key, entry, report, message.data if has_progress else b"", call)


def _listed_call(message: Message) -> bytes:
    return message.data if len(message.data) <= LISTED_CALL_BYTES else b""


def _copy(message: Message, job_id: str = "") -> _Copy | None:
    task, properties, due_ms = task_name_of(message), message.record.properties or {}, 0
    if task == JOIN:
        return None
    if task is not None and b'"due_ms"' in message.data:
        with suppress(ValueError, RecursionError):  # a worker will make it a dead letter
            due_ms = read_call(message.data).due_ms
    count = properties.get(f"{dead_letter.PREFIX}delivery-count")
    return _Copy(
        job_id or job_id_of(message),
        task,
        stored_ms(message),
        message.partition or 0,
        message.offset or 0,
        redrives_of(message),
        message.key is not None,
        due_ms if 0 < due_ms < 1 << 47 else 0,
        count if isinstance(count, int) else 0,
        str(properties.get(f"{dead_letter.PREFIX}reason", "")),
        _listed_call(message) if task else b"",
    )


def _note(message: Message) -> _Copy | None:
    """The note of a job that waits. One without a task is a deletion."""
    JOB_STATES.check_message(message.record, message.destination)
    job_id = waiting_job_of(message.key)
    return _copy(message, job_id) if job_id else None
