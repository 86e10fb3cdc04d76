"""Converts the writes of jobs to the JSON that the SQL functions take, and their answers back."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, cast

import msgspec

from openmessaging.drivers.postgresql.codec import DEFAULT_PRIORITY, Batch, to_json, to_message
from openmessaging.drivers.postgresql.sender import checked_size
from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.jobs.call import JOB_ID, TASK, TaskCall
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import NOTES, waiting_key
from openmessaging.model.jobs.table import (
    Conflict,
    JobUpdate,
    JobWithdrawal,
    JobWrites,
    MessageWrite,
    NoteWrite,
    RecordWrite,
)
from openmessaging.model.jobs.types import JobState, TaskLimits

_LONGEST_ID = 255


class JobReceipt(NamedTuple):
    """Identifies the lease of a job's message."""

    partition: int
    message_offset: int
    token: int


class _Record(msgspec.Struct):
    queue: str
    id: str
    report: str
    body: bytes


class _Writes(msgspec.Struct, omit_defaults=True):
    notes: list[NoteWrite] = []
    batches: list[Batch] = []
    records: list[_Record] = []
    deleted_notes: list[NoteWrite] = []


class _Request(msgspec.Struct, omit_defaults=True):
    queue: str
    group: str
    writes: _Writes
    locked_queues: list[str] = []
    ids: dict[str, str | None] = {}
    """Each chosen id with the queue of its job, or with None if it is only to be checked."""
    id_queues: list[str] = []
    unique: tuple[str, str | None] | None = None
    """The digest of a unique key, and the id of the job that takes it, or None if it is only to be checked."""
    newest_call: bytes | None = None
    newest_due_ms: int | None = None
    follows_running: bool = False
    """Whether a job that has started cannot take the enqueue, because it would miss the sender's transaction."""
    sender_job: str = ""
    """The id of the job whose task enqueues, if one does."""


class _Update(msgspec.Struct, omit_defaults=True):
    number: int
    id: str
    action: str
    attempts: int
    delay_ms: int = 0
    writes: _Writes | None = None
    partition: int | None = None
    message_offset: int | None = None
    token: int | None = None
    checkpoint: bytes | None = None
    skipped: bool = False


class _Withdrawal(msgspec.Struct):
    id: str
    state: JobState
    error: str | None
    keep_ms: int
    writes: _Writes


def to_enqueue(
    queue: str,
    group: str,
    writes: Sequence[JobWrites],
    conditions: JobConditions,
    create: int | None = None,
    *,
    in_transaction: bool = False,
    sender_job: str = "",
) -> str:
    """Encode the arguments of `JobTable.enqueue`. A missing queue gets `create` partitions.

    The other arguments describe an enqueue on an application's connection, and matter only with a unique key.

    Raises `Code.MESSAGE_BODY_TOO_LARGE`.
    """
    request = _Request(queue, group, _to_writes(writes, create), _queues_to_lock(writes, group))

    if conditions.ids:
        request.ids = _queues_of_jobs(conditions.ids, writes)
        request.id_queues = conditions.queues

    if conditions.unique_key:
        job_id = writes[0].notes[0].key.partition("/")[2] if writes else None
        request.unique = conditions.unique_key, job_id
        request.follows_running = in_transaction
        request.sender_job = sender_job

    if conditions.newest_call:
        request.newest_call = conditions.newest_call
        request.newest_due_ms = msgspec.json.decode(conditions.newest_call, type=TaskCall).due_ms or None
    return to_json(request)


def to_plain_job(writes: Sequence[JobWrites], conditions: JobConditions) -> tuple[object, ...] | None:
    """Return the job's arguments for the SQL function `enqueue_plain_job`, or None if the writes need more."""
    match writes:
        case [JobWrites(notes=[], messages=[message], records=[], deleted_notes=[])]:
            headers = message.record.headers or {}
            properties = message.record.properties or {}
        case _:
            return None

    key, fields, call = to_message(message.record)
    may_expire = b'"ttl"' in message.record.data
    is_plain = not (conditions.ids or message.delay_ms or may_expire or key or "priority" in headers)
    if not is_plain or JOB_ID not in properties or TASK not in properties:
        return None

    identity = properties[JOB_ID], properties[TASK], headers["messageId"], headers["bornTimestamp"]
    return message.queue, *identity, fields, call


def to_updates(updates: Sequence[JobUpdate], group: str, create: int | None) -> tuple[str, str, str]:
    """Encode a worker's updates: the ordinary ones, the plain successes, and the queues to lock.

    Raises `Code.MESSAGE_BODY_TOO_LARGE`.
    """
    others = []
    other_writes = []
    successes: dict[str, _Update] = {}
    for number, update in enumerate(updates):
        job_id = to_text(update.job_id)
        writes = None if update.writes is None else _to_writes([update.writes], create)
        receipt = cast("JobReceipt | None", update.receipt) or ()
        encoded = _Update(number, job_id, update.action, update.attempts, update.delay_ms, writes, *receipt)
        encoded.checkpoint = update.checkpoint or None
        encoded.skipped = update.skipped

        if _is_plain_success(update) and not update.skipped and job_id not in successes:
            successes[job_id] = encoded
        else:
            others.append(encoded)
            other_writes.append(update.writes or JobWrites())

    return to_json(others), to_json(list(successes.values())), to_json(_queues_to_lock(other_writes, group))


def _is_plain_success(update: JobUpdate) -> bool:
    """Whether a job is done, and has nothing to store but its own result."""
    match update.writes:
        case JobWrites(notes=[], messages=[], records=[record], deleted_notes=[]):
            return record.report.state is JobState.DONE and record.job_id == update.job_id
    return False


def to_withdrawals(withdrawals: Sequence[JobWithdrawal], group: str, create: int | None) -> tuple[str, str]:
    """Encode withdrawals, and the queues to lock. Raises `Code.MESSAGE_BODY_TOO_LARGE`."""
    encoded = [
        _Withdrawal(to_text(each.job_id), each.state, each.error, each.keep_ms, _to_writes([each.writes], create))
        for each in withdrawals
    ]
    return to_json(encoded), to_json(_queues_to_lock((each.writes for each in withdrawals), group))


def to_limits(limits: TaskLimits) -> str:
    """Encode the limits that a worker declares, with all their fields."""
    return to_json({to_text(task): limit and msgspec.structs.asdict(limit) for task, limit in limits.items()})


def to_conflict(text: str | None) -> Conflict | None:
    """Decode the answer to an enqueue.

    Raises `Code.BAD_PARAMETER` if its conditions could not be checked, and `Code.STORAGE_SERVICE_BUSY` if a burst
    cannot end yet.
    """
    answer = msgspec.json.decode(text or "null")
    if answer is None:
        return None
    if "is_busy" in answer:
        raise error(Code.STORAGE_SERVICE_BUSY, answer["reason"], next_step=answer["next_step"])
    if "reason" in answer:
        raise bad_argument(answer["reason"], next_step=answer["next_step"])
    return msgspec.convert(answer, Conflict)


def to_text(name: str) -> str:
    """Return an id or a task's name as the rows have it. Another client may have sent one that they cannot hold."""
    return name.replace("\0", r"\x00")[:_LONGEST_ID]


def _to_writes(all_writes: Iterable[JobWrites], create: int | None) -> _Writes:
    encoded = _Writes()
    messages = []
    for writes in all_writes:
        encoded.notes += writes.notes
        encoded.records += map(_to_record, writes.records)
        encoded.deleted_notes += writes.deleted_notes
        messages += writes.messages

    if messages:
        encoded.batches = _to_batches(messages, create)
        checked_size(encoded.batches)
    return encoded


def _to_record(record: RecordWrite) -> _Record:
    return _Record(record.queue, to_text(record.job_id), to_json(record.report), record.body)


def _to_batches(messages: list[MessageWrite], create: int | None) -> list[Batch]:
    """Put the messages that share a queue and a priority into one batch, and the delayed ones into another."""
    batches: dict[tuple[str, int, bool], Batch] = {}
    for message in messages:
        headers: dict[str, Any] = message.record.headers or {}
        priority = headers.get("priority", DEFAULT_PRIORITY)
        if message.queue.endswith(DEAD_LETTER_SUFFIX) or not 1 <= priority <= 10:
            priority = DEFAULT_PRIORITY

        is_delayed = message.delay_ms > 0
        kind = message.queue, priority, is_delayed
        if kind not in batches:
            batches[kind] = Batch(message.queue, None, priority, [], create, is_delayed, sent_ms=0)

        encoded = to_message(message.record)
        if is_delayed:
            encoded += (message.delay_ms, headers["messageId"])  # The server adds its time, since `sent_ms` is 0.
        batches[kind].messages.append(encoded)
    return list(batches.values())


def _queues_to_lock(all_writes: Iterable[JobWrites], group: str) -> list[str]:
    """Return the argument of the SQL function `lock_queues`."""
    names = set()
    for writes in all_writes:
        for note in writes.notes + writes.deleted_notes:
            names.add(f"{note.queue}.{group}{NOTES}")
        for message in writes.messages:
            if message.queue.endswith(DEAD_LETTER_SUFFIX):
                names.add(message.queue)
    return list(names)


def _queues_of_jobs(ids: list[str], all_writes: Sequence[JobWrites]) -> dict[str, str | None]:
    """Find the queue of each job, from its message or from the note with which it waits for earlier steps."""
    queues = {}
    for writes in all_writes:
        for note in writes.notes:
            queues[note.key] = note.queue
        for message in writes.messages:
            job_id = (message.record.properties or {}).get(JOB_ID, "")
            queues[waiting_key(job_id)] = message.queue

    return {job_id: queues.get(waiting_key(job_id)) for job_id in ids}
