"""What the index keeps about a job, and the rules that decide its state. Nothing here does I/O.

A job's state is not stored in one place. It follows from the job's message, the records that workers write, its dead
letter, its cancellation and, for a step of a workflow, its note. `decide_status` ranks them.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from openmessaging.model.jobs.records import RecordedState
from openmessaging.model.jobs.types import ENDED, JobState

QUEUED = (JobState.WAITING, JobState.RETRYING)
"""The states of a job whose next attempt has yet to begin."""
LIVE = (*QUEUED, JobState.RUNNING)


class Pointer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Where one of a job's messages is stored."""

    partition_id: int
    offset: int
    stored_ms: int
    redrives: int = 0
    expires_ms: int = 0


class Status(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A job's state.

    Unless more is stored about the job, the state holds until something happens to the message at `anchor`, or until
    `until_ms`.
    """

    state: JobState
    since_ms: int
    anchor: Pointer
    until_ms: int = 0


class IndexedJob(msgspec.Struct, array_like=True, gc=False):
    """A row of the index."""

    id: str
    number: int
    """The row's key."""
    task: str | None = None
    status: Status | None = None
    """The status that was decided last, under which the job is counted."""
    messages: list[Pointer] = []
    """The job's messages. There is more than one only if the id was sent twice."""
    letters: list[Pointer] = []
    """The job's dead letters."""
    note: Pointer | None = None
    """The note of a step that waits for earlier ones."""
    cancellation: Pointer | None = None
    due_ms: int = 0
    recorded: RecordedState | None = None
    """What the current record says."""
    record: Pointer | None = None
    """The current record. Its `expires_ms` is that of the job's message."""
    claimed: tuple[int, int] | None = None
    """The partition number and the offset of the message that this record names."""
    worker: str | None = None
    started_ms: int = 0
    newest_call: Pointer | None = None
    """The note of a debounced job, which each further enqueue replaces."""
    deadline_ms: int = 0
    """When its ttl passes, or 0 if it never does."""
    was_hastened: bool = False
    """Whether it has left the delayed messages before the due time in its call."""
    noted_ms: int = 0
    """When it became a pending step. This outlasts the note."""


class Unsettled(msgspec.Struct, frozen=True, gc=False):
    """The deliveries of a message that its group has not settled yet."""

    deliveries: int
    """The deliveries that count as attempts, including the current one."""
    is_leased: bool = False
    due_ms: int = 0
    """When it can be delivered again, if it was returned with a delay."""


class Facts(Protocol):
    """What the engine knows of a job's messages."""

    def exists(self, pointer: Pointer) -> bool:
        """Return whether a message still exists: it was neither trimmed nor deleted with its queue."""

    def unsettled(self, partition_id: int, offset: int) -> Unsettled | None:
        """Return the deliveries of a message, or None if it is settled or gone."""

    def was_purged(self, claimed: tuple[int, int] | None) -> bool:
        """Return whether the message of an attempt is known to be deleted, and not just acknowledged early."""


def decide_status(job: IndexedJob, facts: Facts, now_ms: int) -> Status | None:
    """Decide a job's state, by the first rule that applies. Return None if nothing is left of the job."""
    record = job.record if job.record and facts.exists(job.record) else None
    recorded = job.recorded

    # 1. A result or a completed cancellation holds for as long as it is kept.
    if recorded and recorded.state in (JobState.DONE, JobState.CANCELLED):
        if record and not recorded.has_lapsed(now_ms):
            return Status(recorded.state, recorded.stored_ms, record, recorded.until_ms)
        recorded = None

    cancellation = job.cancellation if job.cancellation and facts.exists(job.cancellation) else None
    if recorded and recorded.cancelling and recorded.has_lapsed(now_ms):
        cancellation = cancellation or record

    # 2. A job whose message is not settled is still in its queue.
    queued = _queued_message(job, facts, now_ms)
    if queued:
        message, unsettled = queued
        return _status_in_queue(job, recorded, message, unsettled, cancellation)

    if record is None:
        recorded = None
    return _status_outside_queue(job, recorded, record, cancellation, facts, now_ms)


def still_unsettled(pointers: list[Pointer], facts: Facts) -> list[Pointer]:
    """Return the messages or dead letters that are not settled."""
    return [each for each in pointers if facts.unsettled(each.partition_id, each.offset)]


def is_in_queue(job: IndexedJob, facts: Facts) -> bool:
    """Return whether a job has a message that is not settled, and none that a worker holds."""
    found = [facts.unsettled(each.partition_id, each.offset) for each in job.messages]
    return any(found) and not any(each.is_leased for each in found if each)


def dead_letter_of(job: IndexedJob, facts: Facts) -> Pointer | None:
    """Return a job's newest dead letter that was neither sent back nor deleted."""
    letters = still_unsettled(job.letters, facts)
    return letters[-1] if letters else None


def _queued_message(job: IndexedJob, facts: Facts, now_ms: int) -> tuple[Pointer, Unsettled] | None:
    """Return the job's message that a worker holds, or else the first one that a worker will get."""
    first = None
    for message in job.messages:
        unsettled = facts.unsettled(message.partition_id, message.offset)
        if unsettled is None:
            continue
        if unsettled.is_leased:
            return message, unsettled

        has_expired = 0 < message.expires_ms <= now_ms
        if first is None and not has_expired:
            first = message, unsettled
    return first


def _status_in_queue(
    job: IndexedJob,
    recorded: RecordedState | None,
    message: Pointer,
    unsettled: Unsettled,
    cancellation: Pointer | None,
) -> Status:
    """Decide the state of a job whose message is not settled."""
    if recorded and (recorded.redrives < message.redrives or not recorded.attempt):
        recorded = None  # The record is from before the job's attempts started again.

    if recorded and recorded.state is JobState.RUNNING:
        if unsettled.is_leased and unsettled.deliveries == recorded.attempt:
            return Status(JobState.RUNNING, job.started_ms or recorded.stored_ms, message)
        if unsettled.deliveries < recorded.attempt:
            recorded = None  # The message was released without counting that attempt.

    until_ms = 0 if unsettled.is_leased else message.expires_ms
    if cancellation:
        return Status(JobState.CANCELLED, cancellation.stored_ms, message, until_ms)
    if recorded is None:
        return Status(JobState.WAITING, message.stored_ms, message, until_ms)
    if recorded.state is JobState.WAITING:
        return Status(JobState.WAITING, recorded.stored_ms, message, until_ms)
    return Status(JobState.RETRYING, recorded.stored_ms, message, until_ms)


def _status_outside_queue(
    job: IndexedJob,
    recorded: RecordedState | None,
    record: Pointer | None,
    cancellation: Pointer | None,
    facts: Facts,
    now_ms: int,
) -> Status | None:
    """Decide the state of a job that has neither a result nor a message to deliver."""
    # 3. A job with a dead letter has failed, unless it was being cancelled.
    letter = dead_letter_of(job, facts)
    if letter and not (recorded and recorded.cancelling):
        return Status(JobState.FAILED, letter.stored_ms, letter)

    # 4. A step of a workflow waits for the earlier steps. A step that was skipped has a record without an attempt, and
    # waits again if the step before it is retried.
    has_begun = recorded is not None and recorded.attempt > 0
    if job.note and facts.exists(job.note) and not has_begun:
        if cancellation:
            return Status(JobState.CANCELLED, cancellation.stored_ms, job.note)
        return Status(JobState.WAITING, job.note.stored_ms, job.note)

    # 5. Otherwise, only the job's record can tell.
    if record and recorded:
        return _status_on_record(job, recorded, record, facts, now_ms)

    remnant = record or cancellation or next(iter(still_unsettled(job.messages, facts)), None)
    return Status(JobState.UNKNOWN, 0, remnant) if remnant else None


def _status_on_record(job: IndexedJob, recorded: RecordedState, record: Pointer, facts: Facts, now_ms: int) -> Status:
    """Decide the state of a job that has only its records left."""
    is_current = not recorded.has_lapsed(now_ms)
    if recorded.state in ENDED:
        if is_current:
            return Status(recorded.state, recorded.stored_ms, record, recorded.until_ms)
        return Status(JobState.UNKNOWN, 0, record)

    # A job that was acknowledged early has no lease, so only the renewals of its record tell that it runs.
    has_failed = any(letter.redrives >= recorded.redrives for letter in job.letters)
    if recorded.state is JobState.RUNNING and is_current and not has_failed and not facts.was_purged(job.claimed):
        return Status(JobState.RUNNING, job.started_ms or recorded.stored_ms, record, recorded.until_ms)

    if recorded.cancelling:
        return Status(JobState.CANCELLED, recorded.stored_ms, record)
    if 0 < record.expires_ms <= now_ms:
        return Status(JobState.FAILED, record.expires_ms, record)
    return Status(JobState.UNKNOWN, 0, record, record.expires_ms)
