"""Turns changes to jobs into the writes of a job table. Nothing here needs a connection or an event loop."""

from __future__ import annotations

import os

import msgspec

from openmessaging.model.batch import PRODUCER_BITS, SEQUENCE_BITS
from openmessaging.model.errors import Code, error
from openmessaging.model.jobs.operations import JobConditions, id_in_use
from openmessaging.model.jobs.records import unique_lock_key, waiting_key
from openmessaging.model.jobs.table import Conflict, JobWrites, MessageWrite, NoteWrite, RecordWrite
from openmessaging.model.message import Message, Record, body_too_large
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.packer import checked_record, process_name
from openmessaging.runtime.result import SentOrigin
from openmessaging.tasks.store.base import job_message, report_of_end
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.groups import write_entry
from openmessaging.tasks.store.interface import JobQueue

_OVERHEAD = 1024
"""The bytes that each write counts for beside its body. This also keeps a batch to a thousand writes."""

_encode = msgspec.json.Encoder().encode


class Draft(msgspec.Struct):
    """Writes whose messages a producer's interceptors may still change."""

    messages: list[Message]
    writes: JobWrites

    def finish(self, max_body: int) -> JobWrites:
        """Give the messages their ids, and return all writes. Raises OMSMessageFormatException as a send does."""
        writes = self.writes
        bodies = [note.body for note in writes.notes] + [record.body for record in writes.records]
        for body in bodies:
            if len(body) > max_body:
                raise body_too_large(len(body), max_body)

        origins: dict[str, SentOrigin] = {}
        for position, message in enumerate(self.messages):
            record = checked_record(message, max_body)
            if message.destination not in origins:
                origins[message.destination] = _new_origin(message.destination)

            message.origin = origins[message.destination]
            message.position = position
            writes.messages.append(_message_write(record, origins[message.destination], position))
        return writes


def writes_of(queue: JobQueue, changes: Changes, conditions: JobConditions) -> Draft:
    """Return the writes that make changes. With a unique key, the first job takes the lock on it."""
    writes = JobWrites()
    if conditions.unique_key and changes.jobs:
        lock = unique_lock_key(conditions.unique_key, changes.jobs[0].id or "")
        writes.notes.append(NoteWrite(queue.name, lock, b"{}"))

    for name, key in changes.locks + changes.marks:
        writes.notes.append(NoteWrite(name, key, b"{}"))
    for pending in changes.pending:
        writes.notes.append(NoteWrite(pending.queue, waiting_key(pending.id), _encode(pending.call), pending.task))
    for entry in changes.group_entries:
        writes.notes.append(NoteWrite(entry.queue, entry.key, write_entry(entry.value)))

    for ended in changes.ended:
        writes.records.append(RecordWrite(ended.queue, ended.id, *report_of_end(ended)))
    for name, key in changes.freed:
        writes.deleted_notes.append(NoteWrite(name, key))

    return Draft([job_message(job) for job in changes.jobs], writes)


def holder_of(conflict: Conflict | None) -> str | None:
    """Return the id of the job that holds a unique key. Raises `ErrorKind.ALREADY_EXISTS` for an id in use."""
    if conflict is None:
        return None
    if conflict.state is not None:
        raise id_in_use(conflict.job_id, conflict.state)
    return conflict.job_id


def refusal_for(conditions: JobConditions, holder: str | None) -> Exception | None:
    """Return what interceptors are told if another job holds the unique key."""
    if holder is None or conditions.newest_call:
        return None
    return error(Code.DESTINATION_ALREADY_EXISTS, f"the job {holder} has the same unique key")


def size_of(writes: JobWrites | None) -> int:
    """Estimate the bytes that writes take in a request."""
    if writes is None:
        return 0

    size = 0
    for message in writes.messages:
        size += _OVERHEAD + len(message.record.data)
    for note in writes.notes:
        size += _OVERHEAD + len(note.body)
    for record in writes.records:
        size += _OVERHEAD + len(record.body)
    return size


def _new_origin(queue: str) -> SentOrigin:
    """Return the origin of one write's messages. No producer numbers them, so their first id is random."""
    random = int.from_bytes(os.urandom((PRODUCER_BITS + SEQUENCE_BITS) // 8))
    producer_id, sequence = divmod(random, 1 << SEQUENCE_BITS)
    return SentOrigin(queue, now_ms(), process_name(), producer_id, sequence)


def _message_write(record: Record, origin: SentOrigin, position: int) -> MessageWrite:
    headers = {
        **(record.headers or {}),
        "messageId": origin.header("messageId", position),
        "bornTimestamp": origin.born_ms,
        "bornHost": origin.born_host,
    }
    stored = Record(record.data, record.message_key, record.properties, headers)
    return MessageWrite(origin.destination, stored, headers.get("delayTime") or 0)
