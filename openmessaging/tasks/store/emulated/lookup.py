"""Looks up and cancels the jobs of one consumer group.

Workers record only what they do. That a job waits is read from its queue, and that it has failed from the dead letters,
so both are right whoever has sent it, and also when no worker was alive to write it down.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import suppress

from openmessaging.model import dead_letter
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    error,
)
from openmessaging.model.jobs.call import job_id_of, read_call, redrives_of, stored_ms, task_name_of
from openmessaging.model.jobs.records import (
    NO_TIME,
    RecordedState,
    Report,
    add_history,
    add_message,
    attempts_before_death,
    counted_attempts,
    new_record,
    report_of,
    waiting_key,
)
from openmessaging.model.jobs.types import EXPIRED, LOST, EncodedValue, JobRecord, JobState
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, DelayedInfo, Driver, QueueInfo
from openmessaging.runtime.aio.admin.dead_letters import GROUP as REDRIVING
from openmessaging.runtime.clock import now_ms
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.base import StateConnection, state_message
from openmessaging.tasks.store.emulated.cancellations import Cancellations
from openmessaging.tasks.store.emulated.index import Index
from openmessaging.tasks.store.emulated.notes import Notes
from openmessaging.tasks.store.emulated.records import Records
from openmessaging.tasks.store.emulated.streams import missing_stream
from openmessaging.tasks.store.interface import JobQueue
from openmessaging.tasks.store.queues import stem_of

MAX_DELAYED = 100_000
"""The most delayed messages that a lookup lists, on a server that cannot find one by its id."""
OVERDUE_MS = 86_400_000
"""How long after its time a noted job that is in no queue counts as delayed, and not as purged."""
_MESSAGE_ID = re.compile("[0-9a-f]{32}")


class JobLookup:
    """Finds the jobs of a group in a queue. What it cannot read by key, it indexes in memory."""

    reads_queues = True
    """Whether it reads the queue and the dead letters of the jobs, and not only their records and notes."""

    def __init__(self, driver: Driver, state: StateConnection, queue: JobQueue) -> None:
        self.queue = queue.name
        self.known_group = queue.group
        self.group = queue.group_name
        self.stem = stem_of(queue)
        self._has_tasks = queue.has_tasks
        self._driver = driver
        self.state_driver = state.driver
        self._producer = state.producer
        self.records = Records(state.driver, self.stem)
        self._usual_letters = Index(driver, dead_letter.queue_of(self.queue, self.group), _take_letter)
        self._letters: Index[RecordedState] | None = None
        self._backlog = Index(driver, self.queue, self._take_message)
        self.cancellations = Cancellations(state.driver, self.stem)
        self.notes = Notes(state.driver, state.producer, self.stem)

    async def has_record(self, job_id: str) -> bool:
        """Whether a worker has begun the job, or it was cancelled. Raises as `find`."""
        return await self._entry(job_id) is not None

    async def find(self, job_id: str) -> JobRecord:
        """Look a job up. Raises `ErrorKind.NOT_FOUND` if the group keeps no results."""
        entry = await self._entry(job_id)
        job = await self._find(job_id, entry)

        if job.state is JobState.FAILED and await self._has_changed(job_id, entry):  # It was sent back, and has run.
            return await self.find(job_id)
        return job

    async def _find(self, job_id: str, entry: RecordedState | None) -> JobRecord:
        """Work out a job's state from its current record, its dead letter and its queue."""
        record = None if entry is None else await self.records.message(job_id, entry.offset)
        report = None if record is None else report_of(record.record)
        if entry is None or record is None or report is None:
            return await self._without_record(job_id, entry)

        has_lapsed = entry.has_lapsed(now_ms())
        value = EncodedValue(report.body, record.data) if report.body else EncodedValue()
        if entry.state is JobState.DONE:
            if has_lapsed:
                return _unknown(job_id)
            return JobRecord(job_id, entry.state, entry.attempt, value=value, secrets=report.secrets)

        if entry.state is JobState.CANCELLED and has_lapsed:
            return await self._waiting(job_id, 0, only_cancelled=True) or _unknown(job_id)
        if entry.state is JobState.CANCELLED or (entry.cancelling and has_lapsed):
            return JobRecord(job_id, JobState.CANCELLED, counted_attempts(entry))

        keep = 0.0 if entry.state is JobState.RUNNING else report.lasts
        if dead := await self._dead(job_id, entry, keep):
            return dead
        if entry.state is JobState.FAILED:
            return await self._failed_without_letter(job_id, entry, report)
        if entry.state is JobState.RUNNING and not has_lapsed:
            return JobRecord(job_id, entry.state, entry.attempt, value=value)
        return await self._between_attempts(job_id, entry, report)

    async def _without_record(self, job_id: str, entry: RecordedState | None) -> JobRecord:
        if job := await self._dead(job_id, None, 0.0) or await self._waiting(job_id, 0):
            return job

        has_run_meanwhile = entry is None and await self.has_record(job_id)
        if has_run_meanwhile:
            return await self.find(job_id)
        return _unknown(job_id)

    async def _failed_without_letter(self, job_id: str, entry: RecordedState, report: Report) -> JobRecord:
        state = JobState.RETRYING if await self._is_unsettled(report) else JobState.FAILED

        was_skipped = bool(report.task) and not entry.attempt  # It waits again if the step before it is redriven.
        if waiting := await self._waiting(job_id, 0 if was_skipped else entry.redrives + 1):
            return waiting

        if entry.has_lapsed(now_ms()):
            return JobRecord(job_id, JobState.UNKNOWN, moved_to=report.moved_to)
        return JobRecord(job_id, state, counted_attempts(entry), error=report.error)

    async def _between_attempts(self, job_id: str, entry: RecordedState, report: Report) -> JobRecord:
        if report.offset is not None and await self._is_gone(job_id, report.partition, report.offset):
            return await self._waiting(job_id, entry.redrives + 1) or await self._dropped(job_id, entry, report)

        if entry.state is JobState.RUNNING:
            return JobRecord(job_id, JobState.RETRYING, entry.attempt, error=LOST)
        return JobRecord(job_id, entry.state, counted_attempts(entry), error=report.error)

    async def _has_changed(self, job_id: str, entry: RecordedState | None) -> bool:
        return await self._entry(job_id) != entry

    async def add_details(self, job: JobRecord) -> None:
        """Add the call, the times and the attempts to what `find` has just returned."""
        if (recorded := await self.records.last_read(job.id)) is not None:
            records = [await self.records.message(job.id, offset) for offset in recorded.state.trail]
            add_history(job, [record for record in records if record is not None])

        if job.attempts or job.state is JobState.DONE:
            return
        if (message := await self._message_of(job.id)) is not None:
            add_message(job, message)

    async def _message_of(self, job_id: str) -> Message | None:
        """A job's own message, its dead letter or its note."""
        for index in (self._backlog, self._letters or self._usual_letters):
            for partition, entry in index.known(job_id):
                if message := await index.message(partition, entry.offset, job_id):
                    return message
        return await self._note(job_id)

    async def cancel(self, job_id: str) -> None:
        """Ask the workers to stop a job, or not to begin it. Call `find` first."""
        if Capability.TABLE not in self.state_driver.capabilities - self.state_driver.emulated:
            await self.cancellations.outlast((await self._due_ms(job_id) - now_ms()) / 1000)

        await self._producer.send(self.cancellations.queue, b"1", key=job_id)
        await self._write(job_id, Report(JobState.CANCELLED, self.records.retention))

    async def forget_cancellation(self, job_id: str) -> None:
        """Delete the request to cancel a job, if there is one."""
        if await self.cancellations.has(job_id):
            await self._producer.send(self.cancellations.queue, b"", key=job_id)

    async def forget(self, job_id: str, redrives: int) -> None:
        """Make a failed job unknown, by a record that lapses at once. `redrives`: those of its dead letter."""
        entry = await self._entry(job_id)
        if entry is None or entry.redrives < redrives:
            await self._write(job_id, Report(JobState.FAILED, NO_TIME, 0, redrives))
        else:
            await self._write(job_id, Report(JobState.FAILED, NO_TIME, entry.attempt, entry.redrives))

    async def _write(self, job_id: str, report: Report) -> None:
        await self._producer.send(state_message(self._producer, self.stem, new_record(job_id, report)))

    async def await_commits(self) -> None:
        """Wait until what has been committed so far can be read."""
        if Capability.TRANSACTIONS in self._driver.capabilities:
            with suppress(OMSSecurityException):
                await self._driver.commit((), ())

    async def dead_letter_queue(self, job_id: str) -> str | None:
        """The full name of the queue that has a failed job's dead letter; None if it has left none."""
        entry = await self._entry(job_id)
        is_fresh = entry is not None and entry.attempt > 0 and now_ms() - entry.stored_ms < 60_000
        # The record of a failure can overtake its letter.
        async for _ in Attempts(1.2 if is_fresh else 0.0, first=0.04, longest=1.0, draw=no_jitter):
            if await self._dead(job_id, entry, 0.0):
                return (await self._dead_letters()).queue
        return None

    async def _is_unsettled(self, report: Report) -> bool:
        """Whether a task's job may still be in its queue: the worker that has rejected it may have lost its lease."""
        # Only queues of tasks have notes. A listener may acknowledge early, and then fails without a dead letter.
        with suppress(OMSSecurityException):
            if report.exception and report.offset is not None and await self.describe(self.notes.queue):
                return report.offset >= await self._floor(report.partition)
        return False

    async def _is_gone(self, job_id: str, partition: int, offset: int) -> bool:
        """Whether the group has passed a job's message, or its queue was deleted since."""
        if offset < await self._floor(partition) or (info := await self.describe(self.queue)) is None:
            return True
        if Capability.RECALL not in self._driver.capabilities - self._driver.emulated:
            return False  # other systems may keep a retry elsewhere
        if partition >= len(info.offsets) or offset >= info.offsets[partition][1]:
            return True
        return await self._backlog.message(partition, offset, job_id) is None

    async def was_purged(self, job_id: str, message_id: str) -> bool:
        """Whether a delayed job has lost its message, which its note cannot tell."""
        if Capability.RECALL not in self._driver.capabilities and Capability.DELAY not in self._driver.emulated:
            return False
        if (await self.describe(self.queue)) is not None and await self._delayed(message_id):
            return False
        await self.await_commits()
        await self._is_queued(job_id, 0)  # which reads the backlog
        return not self._backlog.known(job_id) and not await self.has_record(job_id)

    async def _note(self, job_id: str) -> Message | None:
        try:
            return await self.notes.get(waiting_key(job_id))
        except OMSSecurityException:  # an account for a listener's jobs, which have no notes
            return None

    async def _dropped(self, job_id: str, entry: RecordedState, report: Report) -> JobRecord:
        """The state of a job that began, but whose message expired or was purged before it ended."""
        if not 0 < report.expires_ms <= now_ms():
            return JobRecord(job_id, JobState.UNKNOWN)
        await self.await_commits()
        if await self._has_changed(job_id, entry):  # a last attempt has ended meanwhile
            return await self.find(job_id)
        last = LOST if entry.state is JobState.RUNNING else report.error
        return JobRecord(job_id, JobState.FAILED, entry.attempt, error=f"{EXPIRED}, after: {last}" if last else EXPIRED)

    async def _entry(self, job_id: str) -> RecordedState | None:
        """Return the latest state that is recorded for a job."""
        try:
            recorded = await self.records.of(job_id)
        except OMSDestinationException:
            if self.known_group is None:
                return None
            text = f"the group {self.group} of {self.queue} keeps no results"
            step = "Give its listener keep_results=, and start it"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step=step) from None

        return None if recorded is None else recorded.state

    async def _dead(self, job_id: str, entry: RecordedState | None, keep: float) -> JobRecord | None:
        """The job if its latest attempt has left a dead letter, which counts for `keep` seconds (0: the most)."""
        letters = await self._dead_letters()
        info = await self.describe(letters.queue)
        for partition, (start, end) in enumerate(info.offsets if info else ()):
            letter = (await letters.entries(partition, start, end, self._since_ms())).get(job_id)
            if letter is None or (entry is not None and letter.redrives < entry.redrives):
                continue
            # A copy in the queue may also be one that our own broker has sent back for another group.
            if info and REDRIVING in info.groups and (redriven := await self._waiting(job_id, letter.redrives + 1)):
                return redriven
            if keep and letter.stored_ms + keep * 1000 <= now_ms():
                return JobRecord(job_id, JobState.UNKNOWN)
            if message := await letters.message(partition, letter.offset, job_id):
                reason = str(message.properties.get(f"{dead_letter.PREFIX}reason", ""))
                attempts = attempts_before_death(entry, letter.redrives, letter.attempt)
                return JobRecord(job_id, JobState.FAILED, attempts, error=reason)
        return None

    async def _dead_letters(self) -> Index[RecordedState]:
        """The index of the group's dead-letter queue, which the system may name in its own way."""
        if self._letters is None:
            try:
                name = (await self._driver.describe_group(self.queue, self.group)).dead_letter_queue
            except OMSRuntimeException:  # no worker has started yet, or the account may not look at groups
                return self._usual_letters
            self._letters = self._letters or Index(self._driver, name, _take_letter)
        return self._letters

    async def _waiting(self, job_id: str, redrives: int, *, only_cancelled: bool = False) -> JobRecord | None:
        """The job if the group has yet to settle its message, one that was redriven at least so often."""
        if not await self._is_queued(job_id, redrives):
            return None
        if self.known_group is not None and await self.cancellations.has(job_id):  # which outlasts the record
            return JobRecord(job_id, JobState.CANCELLED)
        return None if only_cancelled else JobRecord(job_id, JobState.WAITING)

    async def _is_queued(self, job_id: str, redrives: int) -> bool:
        info = await self.describe(self.queue)
        if info is None:  # a later step may be the first job of its queue
            return not redrives and await self._is_noted(job_id, 0)
        floors = await self.committed_offsets()
        for partition, (start, end) in enumerate(info.offsets):
            floor = max(start, floors[partition] if partition < len(floors) else 0)
            # A seek or a restore moves the group back. Usually a concurrent lookup has only seen a later floor.
            if floor < (dropped := self._backlog.start(partition)) and await self._floor(partition) < dropped:
                self._backlog.forget(partition)
            entry = (await self._backlog.entries(partition, floor, end)).get(job_id)
            if entry is not None and entry.redrives >= redrives and not entry.has_lapsed(now_ms()):
                return True
        if redrives:
            return False
        if await self._is_noted(job_id, info.delayed):
            return True

        self.require_readable(info)
        may_wait = info.delayed > 0 or Capability.DELAY in self._driver.emulated  # RabbitMQ cannot count them
        return may_wait and await self._delayed(job_id) is not None

    def require_readable(self, queue: QueueInfo) -> None:
        """Raise OMSUnsupportException if the jobs of tasks could wait in their queue without being found."""
        if self._has_tasks and (refusal := missing_stream(self._driver, queue)):
            raise refusal

    async def _is_noted(self, job_id: str, delayed: int) -> bool:
        """Whether a task's job waits for its time or for an earlier step. `delayed`: as `QueueInfo.delayed`."""
        note = await self._note(job_id)
        return note is not None and self.note_holds(read_call(note.data).due_ms, delayed)

    def note_holds(self, due_ms: int, delayed: int) -> bool:
        """Whether a noted job that is in no queue is still to come, and was not purged."""
        if not due_ms:
            return True
        is_counted = Capability.RECALL in self._driver.capabilities - self._driver.emulated
        return (delayed > 0 or not is_counted) and now_ms() < due_ms + OVERDUE_MS

    async def _due_ms(self, job_id: str) -> int:
        """The time to which a job that `find` has just seen is delayed; 0 or a past one if it is not."""
        if (note := await self._note(job_id)) is not None:
            return read_call(note.data).due_ms
        for partition, entry in self._backlog.known(job_id):
            if message := await self._backlog.message(partition, entry.offset, job_id):
                return stored_ms(message) + (message.get_header("delayTime") or 0)
        return delayed.due_ms if (delayed := await self._delayed(job_id)) else 0

    async def _delayed(self, job_id: str) -> DelayedInfo | None:
        can_find = Capability.RECALL in self._driver.capabilities or Capability.DELAY in self._driver.emulated
        if not can_find or not _MESSAGE_ID.fullmatch(job_id):
            return None
        try:
            return await self._driver.find_delayed(self.queue, job_id)
        except OMSRuntimeException as failure:
            if not isinstance(failure, OMSUnsupportException) and failure.field != "operation":  # an older server
                raise
        listed = await self._driver.list_delayed(self.queue, MAX_DELAYED)
        return next((each for each in listed if each.message_id == job_id), None)

    async def _floor(self, partition: int) -> int:
        floors = await self.committed_offsets()
        return floors[partition] if partition < len(floors) else 0

    async def committed_offsets(self) -> Sequence[int]:
        """By partition, the offset below which the group has settled all; none if that is not known."""
        if self._driver.traits.group_offsets == "none":
            return ()
        try:
            return (await self._driver.describe_group(self.queue, self.group)).committed_offsets
        except OMSDestinationException:  # no worker has started yet
            return ()

    async def describe(self, queue: str) -> QueueInfo | None:
        """Describe one of the group's queues. Returns None if it does not exist, or is not read."""
        holds_state = queue in (self.records.queue, self.notes.queue)
        if not holds_state and not self.reads_queues:
            return None

        driver = self.state_driver if holds_state else self._driver
        try:
            return await driver.describe_queue(queue)
        except OMSDestinationException:
            return None

    def _since_ms(self) -> int:
        retention = self.records.retention
        return now_ms() - int(retention * 1000) if retention else 0

    def _take_message(self, entries: dict[str, RecordedState], message: Message) -> None:
        if dead_letter.is_for_another(message.record.properties or {}, self.queue, self.group):
            return

        at_ms = stored_ms(message)
        expires_ms = message.get_header("expireTime") or 0
        until_ms = expires_ms if expires_ms >= at_ms else 0
        entry = RecordedState(
            JobState.WAITING,
            message.offset or 0,
            at_ms,
            until_ms,
            redrives_of(message),
            task=_shared(task_name_of(message)),
        )
        _put(entries, job_id_of(message), entry)


async def locate(lookups: Sequence[JobLookup], job_id: str) -> dict[JobLookup, JobRecord]:
    """Return a job from each group that has it or has moved it."""
    if len({lookup.queue for lookup in lookups}) > 1:  # A record spares the backlogs of the other queues.
        queues = {lookup.queue for lookup in lookups if await lookup.has_record(job_id)}
        lookups = [lookup for lookup in lookups if lookup.queue in queues] or lookups

    found = await _find_in(lookups, job_id)
    if found or not lookups:
        return found

    # A job moves from the delayed messages to its queue, and on to the records or the dead letters. It may have moved
    # between two reads, or its new place may not be readable yet.
    await lookups[0].await_commits()
    return await _find_in(lookups, job_id)


async def _find_in(lookups: Sequence[JobLookup], job_id: str) -> dict[JobLookup, JobRecord]:
    jobs = {lookup: await lookup.find(job_id) for lookup in lookups}
    return {lookup: job for lookup, job in jobs.items() if job.state is not JobState.UNKNOWN or job.moved_to}


async def state_of(lookup: JobLookup, job_id: str) -> JobState:
    """Return a job's state in one group."""
    found = await locate([lookup], job_id)
    return found[lookup].state if found else JobState.UNKNOWN


def _unknown(job_id: str) -> JobRecord:
    return JobRecord(job_id, JobState.UNKNOWN)


def _take_letter(entries: dict[str, RecordedState], message: Message) -> None:
    count = message.properties.get(f"{dead_letter.PREFIX}delivery-count")
    attempt = count if isinstance(count, int) else 0
    task = _shared(task_name_of(message))
    entry = RecordedState(
        JobState.FAILED, message.offset or 0, stored_ms(message), 0, redrives_of(message), attempt, task=task
    )
    _put(entries, job_id_of(message), entry)


def _shared(task: str | None) -> str | None:
    return task and sys.intern(task)


def _put(entries: dict[str, RecordedState], job_id: str, entry: RecordedState) -> None:
    entries.pop(job_id, None)
    entries[job_id] = entry
