"""What each kind of stored message adds to a job's row. Anybody may have sent it, so none may raise."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod

import msgspec
from msgspec.structs import replace

from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.broker.jobs.states import IndexedJob, Pointer, still_unsettled
from openmessaging.broker.queue import Partition
from openmessaging.broker.receiving import reserved
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model import dead_letter, timing
from openmessaging.model.jobs.call import JOIN, TaskCall, due_ms_of, job_id_of, read_call, redrives_of, task_name_of
from openmessaging.model.jobs.records import apply_report, report_of, subject_of, waiting_key
from openmessaging.model.jobs.types import ENDED
from openmessaging.model.message import Message

_MAX_COPIES = 8
"""How many messages with one id a row points to: the newest, and the oldest ones."""
_MAX_NAME = 255
_NO_CALL = TaskCall()
_LARGEST = 1 << 47
"""No real time or count is as large."""


class Source(ABC):
    """A partition whose messages tell of jobs."""

    def __init__(self, queues: JobQueues, partition: Partition) -> None:
        self._queues = queues
        self._partition = partition

    def job_id(self, offset: int, message: Message) -> str | None:  # noqa: ARG002
        """The job of which a message tells, if any."""
        return message.record.message_key

    @abstractmethod
    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        """Add a message to its job's row."""


Change = tuple[str, Source, int, int, Message]
"""A job's id, with the source, the offset and the store time of a message that tells of it."""


def source_of(queues: JobQueues, partition: Partition) -> Source:
    """Return the source for one of a group's partitions."""
    if partition.queue is queues.states:
        return _Records(queues, partition)
    if partition.queue is queues.notes:
        return _Notes(queues, partition)
    if partition.queue is queues.cancellations:
        return _Cancellations(queues, partition)
    if partition.queue is queues.letters:
        return _DeadLetters(queues, partition)
    return _Calls(queues, partition)


class _Calls(Source):
    def job_id(self, offset: int, message: Message) -> str | None:
        only_for = self._partition.reserved
        if only_for and any(reserved.for_others(only_for, self._queues.group_name, offset, offset + 1)):
            return None

        properties = message.record.properties
        if properties and dead_letter.is_for_another(properties, self._queues.queue_name, self._queues.group_name):
            return None
        return _id_of(message) if self._queues.unsettled(self._partition.id, offset) else None

    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        due_ms, expires_ms = _times_of(message)
        pointer = Pointer(self._partition.id, offset, stored_ms, _bounded(redrives_of(message)), expires_ms)
        job.messages = _with_copy(job.messages, pointer, self._queues)
        _set_task(job, task_name_of(message))
        if job.newest_call is not None:
            return

        call = _timed_call(message)
        job.due_ms = _bounded(call.due_ms) or due_ms
        job.deadline_ms = _deadline_of(message, call)

        job.was_hastened = job.due_ms > stored_ms and not isinstance(self._partition, DelayedPartition)
        if job.was_hastened:
            job.due_ms = stored_ms


class _DeadLetters(Source):
    def job_id(self, offset: int, message: Message) -> str | None:  # noqa: ARG002
        return _id_of(message)

    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        pointer = Pointer(self._partition.id, offset, stored_ms, _bounded(redrives_of(message)))
        job.letters = _with_copy(job.letters, pointer, self._queues)
        _set_task(job, task_name_of(message))


class _Records(Source):
    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        report = report_of(message.record)
        if report is None or not (0 <= report.attempt < _LARGEST and 0 <= report.redrives < _LARGEST):
            return
        if not 0 <= report.lasts < _LARGEST:
            report = replace(report, lasts=_LARGEST if report.lasts > 0 else 0)

        if job.record and not self._still_counts(job.record, stored_ms):
            job.recorded = None
        job.recorded = apply_report(job.recorded, report, offset, stored_ms)
        if job.recorded.offset != offset:
            return

        job.record = Pointer(self._partition.id, offset, stored_ms, 0, _bounded(report.expires_ms))
        _set_task(job, report.task)
        if report.worker:
            job.worker = report.worker[:_MAX_NAME]
            job.started_ms = stored_ms

        job.claimed = None
        if report.offset is not None and report.state not in ENDED:
            job.claimed = (_bounded(report.partition), _bounded(report.offset))

    def _still_counts(self, record: Pointer, now_ms: int) -> bool:
        """False if a record may be that of an earlier job with the same id."""
        if record.partition_id != self._partition.id or record.offset < self._partition.start:
            return False
        return not self._queues.is_past_retention(record, now_ms)


class _Cancellations(Source):
    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        job.cancellation = Pointer(self._partition.id, offset, stored_ms) if message.data else None


class _Notes(Source):
    def job_id(self, offset: int, message: Message) -> str | None:  # noqa: ARG002
        job_id = subject_of(message.key or "").partition(":")[2]
        return job_id if message.key == waiting_key(job_id) else None

    def add(self, job: IndexedJob, offset: int, stored_ms: int, message: Message) -> None:
        job.note = None
        if is_note_of_step(message):
            job.note = Pointer(self._partition.id, offset, stored_ms)
            job.noted_ms = _born_ms(message)
        _set_task(job, task_name_of(message))

        call = _timed_call(message)
        job.newest_call = None
        if call.burst is not None:
            job.newest_call = Pointer(self._partition.id, offset, stored_ms)
            job.due_ms = _bounded(call.due_ms)
            job.deadline_ms = _deadline_of(message, call)
            job.was_hastened = False


def is_note_of_step(note: Message) -> bool:
    """Return whether a job's `waiting` note says that it is a step which has not ended.

    A delayed job has such a note too. Its message is the better witness, since that can be purged or cancelled.
    """
    return bool(note.data) and not _bounded(_timed_call(note).due_ms)


def _id_of(message: Message) -> str | None:
    return None if task_name_of(message) == JOIN else str(job_id_of(message))


def _set_task(job: IndexedJob, task: str | None) -> None:
    if task:
        job.task = task[:_MAX_NAME]


def _with_copy(copies: list[Pointer], new: Pointer, queues: JobQueues) -> list[Pointer]:
    if not copies:
        return [new]
    if new in copies:
        return copies
    return [*still_unsettled(copies, queues)[: _MAX_COPIES - 1], new]


def _times_of(message: Message) -> tuple[int, int]:
    """The time to which a message is delayed, and that at which it expires. Each is 0 if there is none."""
    headers = message.record.headers
    if not headers:
        return 0, 0

    born_ms = message.get_header("bornTimestamp")
    try:
        due_ms = timing.due_ms(born_ms, headers) if headers.get("delayTime") else 0
        return _bounded(due_ms), _bounded(timing.expires_ms(born_ms, headers))
    except TypeError, ValueError, OverflowError:
        return 0, 0


def _born_ms(message: Message) -> int:
    born_ms = message.get_header("bornTimestamp")
    return _bounded(born_ms) if isinstance(born_ms, int) else 0


def _deadline_of(message: Message, call: TaskCall) -> int:
    """Return when a job's ttl passes, or 0 if it has none or was retried by hand."""
    if call.ttl is None or dead_letter.REDRIVES in (message.record.properties or {}):
        return 0

    try:
        return _bounded(math.ceil(due_ms_of(message, call) + call.ttl * 1000))
    except TypeError, ValueError, OverflowError:
        return 0


def _timed_call(message: Message) -> TaskCall:
    """Decode the call of a job with a delay or a ttl. For any other message, return an empty call."""
    data = message.record.data
    if (b'"due_ms"' not in data and b'"ttl"' not in data) or task_name_of(message) is None:
        return _NO_CALL

    try:
        return read_call(message.data)
    except msgspec.DecodeError, ValueError, RecursionError:
        return _NO_CALL


def _bounded(number: int) -> int:
    return int(number) if 0 < number < _LARGEST else 0
