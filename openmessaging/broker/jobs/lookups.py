"""Answers questions about jobs. Each function is called through `JobIndex.ask`."""

from __future__ import annotations

import re

from openmessaging.broker.jobs.database import LARGEST, sort_key
from openmessaging.broker.jobs.drops import Drop, DropIndex, keep_of
from openmessaging.broker.jobs.indexer import GroupIndex
from openmessaging.broker.jobs.queues import partition_for
from openmessaging.broker.jobs.states import QUEUED, IndexedJob, Pointer, Status, is_in_queue, still_unsettled
from openmessaging.model import dead_letter
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.jobs.call import task_name_of
from openmessaging.model.jobs.drops import dropped_job
from openmessaging.model.jobs.operations import LARGEST_PAGE, NotePage, invalid_cursor
from openmessaging.model.jobs.records import (
    add_history,
    add_message,
    attempts_before_death,
    counted_attempts,
    report_of,
)
from openmessaging.model.jobs.types import (
    ENDED,
    EXPIRED,
    LISTED_CALL_BYTES,
    LISTED_PROGRESS_BYTES,
    LOST,
    MAX_INTERVALS,
    EncodedValue,
    IntervalCount,
    Intervals,
    JobCount,
    JobPage,
    JobRecord,
    JobRow,
    JobState,
)
from openmessaging.model.message import Message

_CURSOR = re.compile("([0-9a-f]{12})([0-3][0-9a-f]{15})(.*)", re.DOTALL)
"""A job's sort key, and the name of its group."""
_PAGE_BYTES = 1 << 20
"""A page ends early once the calls that were read for it are this large, since they are read under the lock."""
_COUNT_STEP = 5_000


def describe_job(index: GroupIndex, job: IndexedJob, status: Status) -> JobRecord:
    """Read all that is known of a job from the log. Raises `Code.STORAGE_SERVICE_ERROR` for a damaged result."""
    found = _summary(index, job, status)
    if status.state is JobState.UNKNOWN:
        return found

    if job.record and job.recorded:
        records = [index.reader.get(job.record.partition_id, offset) for offset in job.recorded.trail]
        add_history(found, [each for each in records if each])

    was_given_back = status.state is JobState.WAITING and job.recorded and job.recorded.state is JobState.RUNNING
    if was_given_back and not _was_redriven(job, status):
        del found.attempts[-1:]

    # The message of a cancelled job has the steps that still have to be ended. Its records may lack them.
    if not job.worker and is_in_queue(job, index.queues):
        found.call = None

    is_incomplete = found.call is None or not found.attempts
    if is_incomplete and (message := message_of(index, job)):
        add_message(found, message)

    if newest := _read(index, job.newest_call):
        found.call = newest.data

    found.enqueued_ms = found.enqueued_ms or job.noted_ms
    found.retry_ms = _retry_ms(index, status, found.retry_ms)
    if job.was_hastened:
        found.due_ms = job.due_ms
    return found


def may_be_dropped(index: GroupIndex, found: tuple[IndexedJob, Status] | None) -> bool:
    """Return whether a job could have been dropped, given what `GroupIndex.find` has returned for it."""
    if found is None:
        return True

    job, status = found
    if status.state is JobState.UNKNOWN:
        has_ended = job.recorded is not None and job.recorded.state in ENDED
        return not has_ended

    # The messages of a deleted group stay for as long as other groups need them.
    return status.state in QUEUED and index.queues.group is None


def describe_drop(
    index: GroupIndex, job_id: str, found: tuple[IndexedJob, Status] | None, lists: DropIndex | None
) -> JobRecord | None:
    """Describe a job for which `may_be_dropped` holds, if it was dropped."""
    job, status = found or (None, None)
    drop = lists.find(job_id, index.queues.group_name) if lists else None
    if drop is not None and not _still_holds(index, drop, job, status):
        drop = None
    if drop is None and job is not None:
        drop = _expiry_of(index, job)
    return None if drop is None else dropped_job(job_id, *drop)


def _still_holds(index: GroupIndex, drop: Drop, job: IndexedJob | None, status: Status | None) -> bool:
    """Return whether a drop is the last thing that has happened to a job, and is still remembered."""
    if index.now_ms >= drop.dropped_ms + keep_of(index.queues) * 1000:
        return False
    if job is not None and job.record is not None and job.record.stored_ms > drop.dropped_ms:
        return False

    if drop.reason == DropReason.GROUP_DELETED:  # A new group of that name may have run the job.
        return index.queues.group is None
    return status is None or status.state is JobState.UNKNOWN


def _expiry_of(index: GroupIndex, job: IndexedJob) -> Drop | None:
    """Return the drop of a job whose message has expired. It is only listed once its group comes to that message."""
    times = [message.expires_ms for message in still_unsettled(job.messages, index.queues)]
    if not times or not all(0 < each <= index.now_ms for each in times):
        return None
    return Drop(job.task, DropReason.EXPIRED, max(times))


def list_jobs(index: GroupIndex, state: JobState | None, task: str | None, limit: int, before: str) -> JobPage:
    """List a page of jobs. Raises `Code.BAD_PARAMETER` for an invalid limit or cursor."""
    limit = _page_size(limit)
    bound = _bound_of(before, index.queues.stem)

    jobs = []
    for each, by_task in index.progress.counts.items():
        if by_task and state in (None, each):
            jobs += index.database.newest_jobs(index.progress.number, each, task, bound, limit + 1)

    newest = [(job, job.status) for job in jobs if job.status]
    newest.sort(key=lambda each: sort_key(each[0].id, each[1]), reverse=True)

    calls = _listed_calls(index, [job for job, _ in newest[:limit]])
    rows = [_row(index, job, status, call) for (job, status), call in zip(newest, calls, strict=False)]
    return JobPage(rows, len(newest) > len(rows))


def list_expired(index: GroupIndex, limit: int) -> list[str]:
    """List the ids of queued jobs whose ttl has passed. Raises `Code.BAD_PARAMETER` for an invalid limit."""
    limit = _page_size(limit)

    # A job that a worker has claimed still counts as waiting until it starts.
    group = index.queues.group
    claimed = min(group.in_flight(), LARGEST_PAGE) if group else 0
    jobs = index.database.jobs_expired(index.progress.number, index.now_ms, limit + claimed)
    return [job.id for job in jobs if is_in_queue(job, index.queues)][:limit]


def _page_size(limit: int) -> int:
    if limit < 1:
        raise bad_argument(f"limit must be at least 1, not {limit}", field="limit")
    return min(limit, LARGEST_PAGE)


def count_jobs(index: GroupIndex) -> list[JobCount]:
    """Count the jobs by task and state."""
    counts = []
    for state in JobState:
        by_task = index.progress.counts.get(state, {})
        counts += [JobCount(task or None, state, count) for task, count in sorted(by_task.items())]
    return counts


def check_intervals(intervals: Intervals) -> None:
    """Raise `Code.BAD_PARAMETER` for intervals that a timeline cannot have."""
    if not 1 <= intervals.count <= MAX_INTERVALS or not 0 <= intervals.start_ms < intervals.end_ms <= LARGEST:
        step = f"Give 1 to {MAX_INTERVALS} intervals of at least 1 ms, from 1970 on"
        raise bad_argument(f"invalid {intervals}", next_step=step, field="intervals")


def count_by_interval(
    index: GroupIndex, series: JobCount, intervals: Intervals, from_ms: int
) -> tuple[list[IntervalCount], int]:
    """Count some jobs of one task and state, from a time on. Also returns the time at which to go on."""
    counts, next_ms = index.database.count_by_interval(index.progress.number, series, intervals, from_ms, _COUNT_STEP)
    return [IntervalCount(series.task, series.state, interval, count) for interval, count in counts], next_ms


def list_notes(index: GroupIndex, subject: str, after: int = -1) -> NotePage:
    """List a page of a subject's notes."""
    if index.queues.notes is None:
        return NotePage({}, 0)
    return index.list_notes(partition_for(index.queues.notes, subject), subject, after)


def _summary(index: GroupIndex, job: IndexedJob, status: Status) -> JobRecord:
    """Return a job with its attempt, value and error, but without its history."""
    state = status.state
    if state is JobState.FAILED and status.anchor in job.letters:
        return _summary_of_letter(index, job, status.anchor)

    record = _read(index, job.record)
    report = report_of(record.record) if record else None
    if state is JobState.UNKNOWN:
        return JobRecord(job.id, state, moved_to=report.moved_to if report else None)
    if state is JobState.DONE and report is None:
        text = f"the result of the job {job.id} cannot be read"
        raise error(Code.STORAGE_SERVICE_ERROR, text, next_step="Run `oms store verify`")

    found = JobRecord(job.id, state, task=job.task)
    if record is None or report is None or job.recorded is None or _was_redriven(job, status):
        return found

    is_from_earlier_run = state is JobState.WAITING and report.state is not JobState.WAITING
    if is_from_earlier_run:
        return found

    found.attempt = counted_attempts(job.recorded)
    if state in (JobState.DONE, JobState.RUNNING):
        found.secrets = report.secrets
        if report.body:
            found.value = EncodedValue(report.body, record.data)
    elif state is not JobState.CANCELLED:
        found.error = _error_of(state, report.state, report.error)

    if state in QUEUED:
        found.retry_ms = report.retry_ms(status.since_ms)
    return found


def _retry_ms(index: GroupIndex, status: Status, recorded_ms: int) -> int:
    """Return when a job's next attempt is due, given what its record says. It is 0 if the job was made due earlier."""
    if recorded_ms <= index.now_ms:
        return recorded_ms

    unsettled = index.queues.unsettled(status.anchor.partition_id, status.anchor.offset)
    return recorded_ms if unsettled and unsettled.due_ms else 0


def _error_of(state: JobState, reported_state: JobState, reported_error: str | None) -> str | None:
    """Return the error to show for a job that is not running, given the last report of a worker."""
    last_error = LOST if reported_state is JobState.RUNNING else reported_error

    has_expired = state is JobState.FAILED and reported_state is not JobState.FAILED
    if not has_expired:
        return last_error
    return f"{EXPIRED}, after: {last_error}" if last_error else EXPIRED


def _summary_of_letter(index: GroupIndex, job: IndexedJob, pointer: Pointer) -> JobRecord:
    found = JobRecord(job.id, JobState.FAILED, task=job.task)
    if letter := _read(index, pointer):
        properties = letter.record.properties or {}
        deliveries = properties.get(f"{dead_letter.PREFIX}delivery-count")
        deliveries = deliveries if isinstance(deliveries, int) else 0
        found.attempt = attempts_before_death(job.recorded, pointer.redrives, deliveries)
        found.error = str(properties.get(f"{dead_letter.PREFIX}reason", ""))
    return found


def _was_redriven(job: IndexedJob, status: Status) -> bool:
    """Whether a job's message is newer than all its records."""
    return job.recorded is not None and job.recorded.redrives < status.anchor.redrives


def _listed_calls(index: GroupIndex, jobs: list[IndexedJob]) -> list[bytes]:
    """Read the calls of as many jobs as a page may hold. A long one is returned empty."""
    calls = []
    size = 0
    for job in jobs:
        call = _call_of(index, job)
        calls.append(call if len(call) <= LISTED_CALL_BYTES else b"")

        size += len(call)
        if size >= _PAGE_BYTES:
            break
    return calls


def _call_of(index: GroupIndex, job: IndexedJob) -> bytes:
    if newest := _read(index, job.newest_call):
        return newest.data

    # A worker marks the secrets that the sender did not know of, so its copy comes first.
    call_of_end = b""
    if job.record and job.recorded:
        for offset in job.recorded.trail:
            record = index.reader.get(job.record.partition_id, offset)
            report = report_of(record.record) if record else None
            if record and report and report.worker:
                return record.data
            if record and report and report.has_call:
                call_of_end = record.data

    if call_of_end and job.status and job.status.state in ENDED:
        return call_of_end

    message = message_of(index, job)
    return message.data if message and task_name_of(message) else b""


def message_of(index: GroupIndex, job: IndexedJob) -> Message | None:
    """Read a job's newest dead letter, or else its message or its note."""
    for pointer in (*reversed(job.letters), *job.messages, job.note):
        if message := _read(index, pointer):
            return message
    return None


def _run_ms(job: IndexedJob) -> int | None:
    """Return how long a job's latest attempt took, if its current record is that attempt's outcome."""
    recorded = job.recorded
    if recorded is None or not job.started_ms or recorded.state in (JobState.RUNNING, JobState.WAITING):
        return None
    return recorded.stored_ms - job.started_ms


def _row(index: GroupIndex, job: IndexedJob, status: Status, call: bytes) -> JobRow:
    if status.state is JobState.DONE and job.recorded:  # A list shows no results, so they stay on the disk.
        summary = JobRecord(job.id, status.state, job.recorded.attempt)
    else:
        summary = _summary(index, job, status)

    since_ms, tie = sort_key(job.id, status)
    has_begun = summary.attempt > 0
    return JobRow(
        job.id,
        status.state,
        job.task,
        since_ms,
        summary.attempt,
        worker=job.worker if has_begun else None,
        due_ms=job.due_ms if job.due_ms and not has_begun else None,
        progress=summary.value if len(summary.value.data) <= LISTED_PROGRESS_BYTES else EncodedValue(),
        error=summary.error,
        cursor=f"{since_ms:012x}{tie:016x}{index.queues.stem}",
        call=call,
        run_ms=_run_ms(job) if has_begun else None,
        retry_ms=_retry_ms(index, status, summary.retry_ms),
    )


def _bound_of(cursor: str, stem: str) -> tuple[int, int]:
    """The sort key below which a group's jobs have smaller cursors. The cursor may be of another group."""
    if not cursor:
        return LARGEST, 0

    parts = _CURSOR.fullmatch(cursor)
    if parts is None:
        raise invalid_cursor(cursor)

    tie = int(parts[2], 16)
    return int(parts[1], 16), tie + 1 if stem < parts[3] else tie


def _read(index: GroupIndex, pointer: Pointer | None) -> Message | None:
    return index.reader.get(pointer.partition_id, pointer.offset) if pointer else None
