"""The changes that depend on a job's state. Each is called through `JobIndex.ask`, and stages at most one entry."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
from msgspec.structs import replace

from openmessaging.broker import full_disk
from openmessaging.broker.books import SETTLED
from openmessaging.broker.draft import Draft, original
from openmessaging.broker.entry import CreateGroup, Skip
from openmessaging.broker.full_disk import Write
from openmessaging.broker.jobs.checkpoints import delete_checkpoint
from openmessaging.broker.jobs.drops import DropIndex, add_reuse
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.lookups import describe_job, list_notes, message_of
from openmessaging.broker.jobs.queues import REDRIVE_GROUP, JobQueues, partition_for
from openmessaging.broker.jobs.states import LIVE, IndexedJob, Status, dead_letter_of
from openmessaging.broker.runner import Runner
from openmessaging.model import dead_letter
from openmessaging.model.batch import encode_own
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.call import stored_ms, task_name_of
from openmessaging.model.jobs.expiry import is_too_late
from openmessaging.model.jobs.operations import JobConditions, exchanges_keys, id_in_use, key_in_use
from openmessaging.model.jobs.records import (
    LOCK_SECONDS,
    NO_TIME,
    NOTES,
    Report,
    digest_of,
    new_record,
    unique_locks_of,
    waiting_key,
)
from openmessaging.model.jobs.types import JobState
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Backoff, GroupConfig, OutgoingBatch

_REDRIVE_CONFIG = GroupConfig(invisible_time=3600.0, backoff=Backoff(max_delivery=1_000_000))


class KeyLocked(Exception):
    """A sender of 0.4.0 has locked an id or a unique key, and is about to send its job."""


def enqueue(
    runner: Runner, batches: Sequence[OutgoingBatch], conditions: JobConditions, index: GroupIndex, *others: GroupIndex
) -> str | None:
    """Store batches, or return the job that holds their unique key.

    Raises KeyLocked, `Code.DESTINATION_ALREADY_EXISTS` for an id in use, and as `Engine.check_room`.
    """
    draft = _draft(runner, index)
    for job_id in conditions.ids:
        for each in (index, *others):
            _free_id(draft, each, job_id)

    if conditions.unique_key and (holder := _free_key(draft, index, conditions.unique_key)):
        if batches and conditions.newest_call:
            index.queues.put_note(draft, waiting_key(holder.id), conditions.newest_call, holder.task)
            runner.stage_locked(draft.entry(), reserved=False)
        return holder.id

    if batches:
        lets_job_run = exchanges_keys(index.queues.stem + NOTES, batches, conditions)
        for batch in batches:
            if not lets_job_run and not conditions.is_follow_up:
                runner.engine.check_room(batch.destination, batch.batch.count)
            draft.send(batch)

        runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME if lets_job_run else None)
    return None


def revoke(runner: Runner, job_id: str, index: GroupIndex) -> bool:
    """Cancel a job, and return whether it is cancelled or will be."""
    found = index.find(job_id)
    if found is None:
        return False

    job, status = found
    if status.state not in LIVE:
        return status.state is JobState.CANCELLED
    if is_marked(index, job):
        return True

    draft = _draft(runner, index)
    index.queues.set_cancelled(draft, [job_id], True)
    index.queues.add_records(draft, [request_to_cancel(runner, index, job, status)])
    runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME)
    return True


def request_to_cancel(runner: Runner, index: GroupIndex, job: IndexedJob, status: Status) -> Record:
    """Return the record that goes with a job's row in the cancellations.

    It has the job's call, since a purge may take the message or the note before anyone ends the job.
    """
    # Without an attempt, the record is only a request to the worker of a running job. This one has lost its worker.
    attempt = redrives = 0
    if job.recorded and job.recorded.state is JobState.RUNNING and status.state is not JobState.RUNNING:
        attempt, redrives = job.recorded.attempt, job.recorded.redrives

    keep = index.queues.require_states().config.get("retention_age") or 0.0
    report = Report(JobState.CANCELLED, keep, attempt, redrives, task=job.task)
    message = None if job.worker else message_of(index, job)
    if message is None:
        return new_record(job.id, report)

    call = call_to_keep(runner, index, job, message)
    enqueued_ms = message.get_header("bornTimestamp") or 0
    return new_record(job.id, replace(report, enqueued_ms=enqueued_ms, has_call=bool(call)), call)


def call_to_keep(runner: Runner, index: GroupIndex, job: IndexedJob, message: Message) -> bytes:
    """Return the call for the record of a job that ends without a worker.

    It is empty if a worker has recorded the call with its secrets marked, or if the disk is nearly full.
    """
    if job.worker or task_name_of(message) is None or full_disk.is_crowded(runner.local_log):
        return b""

    newest = job.newest_call and index.reader.get(job.newest_call.partition_id, job.newest_call.offset)
    return (newest or message).data


def retry(runner: Runner, job_id: str, index: GroupIndex) -> bool:
    """Send a failed job's dead letter back, and return whether it has one.

    Raises `Code.DESTINATION_ALREADY_EXISTS` while another job holds its unique key, and `Code.STORAGE_SERVICE_BUSY`
    while a redrive holds the letter.
    """
    queues = index.queues
    job = _failed_job(index, job_id)
    letter = dead_letter_of(job, queues) if job else None
    if job is None or letter is None:
        return False

    record = original(runner.contents, letter.partition_id, letter.offset)
    properties = record.properties or {}
    if properties.get(f"{dead_letter.PREFIX}queue") != queues.queue_name:  # The broker has not written this letter.
        return False
    record.properties = dead_letter.sent_back(properties)

    draft = _draft(runner, index)
    _take_key_back(draft, index, job_id, record.data)
    draft.require_queue(queues.queue_name)
    number = _partition_number(draft, queues.queue_name, properties.get(f"{dead_letter.PREFIX}partition"))
    priority = (record.headers or {}).get("priority")
    draft.place(queues.queue_name, number, encode_own([record], draft.now_ms), priority, _only_for(queues))
    _settle_letters(runner, draft, queues, job)
    queues.record_retries(draft, [record])

    runner.stage_locked(draft.entry(), reserved=False)
    return True


def delete(runner: Runner, job_id: str, index: GroupIndex) -> None:
    """Make a failed job unknown. Raises `Code.STORAGE_SERVICE_BUSY` while a redrive holds its dead letter."""
    job = _failed_job(index, job_id)
    if job is None:
        return

    draft = _draft(runner, index)
    _settle_letters(runner, draft, index.queues, job)
    delete_checkpoint(draft, index, job_id)
    if job.note:
        index.queues.delete_note(draft, waiting_key(job_id))

    # A record that lapses at once hides the earlier ones, unless it is of an earlier attempt.
    attempts = [(letter.redrives, 0) for letter in job.letters]
    if job.recorded:
        attempts.append((job.recorded.redrives, job.recorded.attempt))
    redrives, attempt = max(attempts)
    index.queues.add_records(draft, [new_record(job_id, Report(JobState.FAILED, NO_TIME, attempt, redrives))])
    runner.stage_locked(draft.entry(), reserved=False, write=Write.OUTCOME)


def _draft(runner: Runner, index: GroupIndex) -> Draft:
    return Draft(runner.engine, runner.engine.limits, index.now_ms)


def is_marked(index: GroupIndex, job: IndexedJob) -> bool:
    """Return whether someone has cancelled a job that has yet to be taken from its queue."""
    return job.cancellation is not None and index.queues.exists(job.cancellation)


# ---- ids and unique keys ---------------------------------------------------------------------------------------------


def _free_id(draft: Draft, index: GroupIndex, job_id: str) -> None:
    """Delete what an earlier job has left under an id.

    Raises `Code.DESTINATION_ALREADY_EXISTS` if that would pass for the new job's.
    """
    if found := index.find(job_id):
        job, status = found
        is_known = status.state is not JobState.UNKNOWN
        is_on_record = status.anchor == job.record and not index.queues.is_past_retention(status.anchor, index.now_ms)
        if is_known or is_on_record:
            raise id_in_use(job_id, status.state if is_known else "over, but still on record")

        if is_marked(index, job):
            index.queues.set_cancelled(draft, [job_id], False)

    delete_checkpoint(draft, index, job_id)
    for key, taken_ms in _locks(index, f"id:{job_id}"):
        if _is_fresh(index, taken_ms):
            raise KeyLocked
        index.queues.delete_note(draft, key)


def reuse_ids(runner: Runner, queue_name: str, job_ids: Sequence[str], lists: DropIndex) -> None:
    """Forget the dropped jobs whose ids are about to be used again. The new jobs may end without leaving a record."""
    if reused := [job_id for job_id in job_ids if lists.find(job_id)]:
        draft = Draft(runner.engine, runner.engine.limits, lists.now_ms)
        add_reuse(draft, queue_name, reused)
        runner.stage_locked(draft.entry())


def _free_key(draft: Draft, index: GroupIndex, digest: str) -> IndexedJob | None:
    """Delete the stale locks on a unique key. Returns the job that holds it, if one does."""
    for key, taken_ms in _locks(index, f"unique:{digest}"):
        found = index.find(key.rpartition("/")[2])
        if found is None and _is_fresh(index, taken_ms):
            raise KeyLocked

        if found is not None:
            job, status = found
            is_live = status.state in LIVE and not is_marked(index, job)
            if is_live and not is_too_late(describe_job(index, job, status), taken_ms, index.now_ms):
                return job
        index.queues.delete_note(draft, key)
    return None


def _take_key_back(draft: Draft, index: GroupIndex, job_id: str, body: bytes) -> None:
    """Have a failed job hold its unique key again, if it had one.

    Raises `Code.DESTINATION_ALREADY_EXISTS` if another job has that now.
    """
    for lock in unique_locks_of(body):
        if holder := _free_key(draft, index, digest_of(lock)):
            raise key_in_use(job_id, holder.id)
        index.queues.put_note(draft, lock, b"{}")


def _locks(index: GroupIndex, subject: str) -> Iterator[tuple[str, int]]:
    """Yield the key of each note of a subject, the oldest first, and when it was stored."""
    if index.queues.notes is None:
        return

    partition = partition_for(index.queues.notes, subject)
    after = -1
    while offsets := list_notes(index, subject, after).offsets:
        for key, after in offsets.items():
            note = index.reader.get(partition.id, after)
            yield key, 0 if note is None else stored_ms(note)


def _is_fresh(index: GroupIndex, taken_ms: int) -> bool:
    """Return whether a lock was taken so recently that it counts although its job is not stored yet."""
    return taken_ms > 0 and abs(index.now_ms - taken_ms) < LOCK_SECONDS * 1000


# ---- dead letters ----------------------------------------------------------------------------------------------------


def _failed_job(index: GroupIndex, job_id: str) -> IndexedJob | None:
    found = index.find(job_id)
    return found[0] if found and found[1].state is JobState.FAILED else None


def _partition_number(draft: Draft, queue: str, failed_in: object) -> int | None:
    """The partition in which a job has failed, if its queue still has that."""
    if not isinstance(failed_in, int):
        return None

    number = draft.base(queue, failed_in)
    return number if 0 <= number < draft.partitions(queue) else None


def _only_for(queues: JobQueues) -> int | None:
    """The id of the group that alone gets a job again.

    Raises `Code.DESTINATION_NOT_FOUND` if it is gone, and others would get the job.
    """
    if queues.group:
        return queues.group.id

    if queues.queue and queues.queue.groups:
        text = f"{queues.queue_name} has no group {queues.group_name} any more"
        raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Start one of its workers, and try again")
    return None


def _settle_letters(runner: Runner, draft: Draft, queues: JobQueues, job: IndexedJob) -> None:
    """Settle a job's dead letters as a redrive does, so that no later one finds them."""
    if queues.letters is None:
        return

    group = queues.letters.groups.get(REDRIVE_GROUP)
    group_id = group.id if group else runner.engine.next_group_id
    if group is None:
        starts = [partition.start for partition in queues.letters.partitions]
        config = msgspec.to_builtins(_REDRIVE_CONFIG)
        draft.operations.append(CreateGroup(queues.letters.id, group_id, REDRIVE_GROUP, config, starts))

    for letter in job.letters:
        unsettled = queues.unsettled(letter.partition_id, letter.offset)
        if unsettled is None:
            continue
        if unsettled.is_leased:
            text = f"a redrive holds the dead letter of the job {job.id}"
            raise error(Code.STORAGE_SERVICE_BUSY, text, next_step="Try again when it has ended")
        offsets = [(letter.offset, letter.offset + 1)]
        draft.operations.append(Skip(group_id, letter.partition_id, offsets, reason=SETTLED))
