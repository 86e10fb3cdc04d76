"""How the changes of a job are stored as messages, and what follows from them. Nothing here does I/O.

Our broker and the emulation for other systems share this format, which `spec/tasks.md` describes.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

import msgspec
from msgspec.structs import replace

from openmessaging.model import dead_letter
from openmessaging.model.jobs.call import SecretPaths, TaskCall, read_call, stored_ms, task_name_of
from openmessaging.model.jobs.types import (
    ENDED,
    INTERRUPTED,
    LOST,
    TAGGED,
    AttemptRecord,
    EncodedValue,
    JobClaim,
    JobHeartbeat,
    JobOutcome,
    JobRecord,
    JobState,
)
from openmessaging.model.message import Message, Record

STATES = ".job-states"
CANCELLATIONS = ".job-cancellations"
NOTES = ".job-notes"
"""The names of a group's three queues are `<queue>.<group>` and these suffixes."""
DROPS = f".oms-dropped{CANCELLATIONS}"
"""In our own store, a queue's name with this suffix is that of the queue which lists its dropped jobs.

Its ending is one that the patterns of consumers skip, in the releases up to 0.5 too.
"""

MARK = "/0.mark"
"""How the key of a note ends which says that some jobs have been enqueued."""

PROPERTY = "job"
"""The property of a record that holds its `Report`, as JSON. The record's key is the job's id."""
NO_TIME = 1e-9
"""`Report.lasts` of a record that lapses at once."""
MAX_TRAIL = 40
"""How many of the latest records of attempts are remembered, beside the two of the first attempt."""
LOCK_SECONDS = 10.0
"""How long a lock on a unique key or an id holds without its job, whose sender may have died in between."""
_LONGEST_DELAY_MS = 1 << 45


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of a job's state. The body of its message is the call, the progress, the result or the traceback."""

    state: JobState
    lasts: float
    """Seconds for which a result is kept, or for which `running` holds unless it is renewed."""
    attempt: int = 0
    """0 in a request to cancel."""
    redrives: int = 0
    partition: int = 0
    offset: int | None = None
    """Where the job's message is."""
    body: str = ""
    """The encoding of the result or the progress."""
    error: str | None = None
    expires_ms: int = 0
    """When the `ttl` of the job's message ends; 0: never."""
    task: str | None = None
    enqueued_ms: int = 0
    worker: str | None = None
    """Set in the record that begins an attempt, whose body is a task's call."""
    exception: str | None = None
    """Set if the body is a traceback."""
    moved_to: str | None = None
    """The full name of the queue to which a worker has moved the job."""
    secrets: SecretPaths = []
    """Those of the result."""
    delay_ms: int = 0
    """With `retrying`, or `waiting` for a job that has postponed itself, the time until the next attempt."""
    run: str = ""
    """The id of the run that has written it, if it counts only while that run owns the job. See `ownership.py`."""
    decided: JobState | None = None
    """With `running`, the state in which the job ends once its next steps are sent. The rest is as in that record."""
    interrupted: bool = False
    """With `waiting`, whether a shutdown has cut the run short, which then stays in the job's history."""
    skipped: bool = False
    """With an end, whether the task was not called. The job then keeps the number of its latest attempt that began."""
    has_call: bool = False
    """Whether the body is the call of a job that ends without a worker."""

    def retry_ms(self, at_ms: int) -> int:
        """Return when the next attempt is due, given the time of this record, or 0 if it does not say."""
        return at_ms + self.delay_ms if 0 < self.delay_ms < _LONGEST_DELAY_MS else 0


class RecordedState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A job's state according to its records, with the offset of the one that is current."""

    state: JobState
    offset: int
    stored_ms: int
    until_ms: int = 0
    """When the state lapses; 0: never."""
    redrives: int = 0
    attempt: int = 0
    cancelling: bool = False
    """Whether it was cancelled while running, and its worker has yet to say how it ended."""
    task: str | None = None
    trail: tuple[int, ...] = ()
    """The offsets of the records that begin and end its attempts."""
    earlier_attempts: int | None = None
    """How many attempts it had used, if it has ended outside of one."""

    def has_lapsed(self, now_ms: int) -> bool:
        """Whether the state no longer holds."""
        return 0 < self.until_ms <= now_ms


_read_report = msgspec.json.Decoder(Report).decode
_write_report = msgspec.json.Encoder().encode


# ---- writing ---------------------------------------------------------------------------------------------------------


def new_record(job_id: str, report: Report, body: bytes = b"") -> Record:
    """Return the message for one change of a job."""
    return Record(body, job_id, {PROPERTY: _write_report(report).decode()})


def heartbeat_record(heartbeat: JobHeartbeat, lasts: float) -> Record:
    """Return the record that says for `lasts` seconds that a job runs."""
    return new_record(heartbeat.claim.job_id, *heartbeat_report(heartbeat, lasts))


def heartbeat_report(heartbeat: JobHeartbeat, lasts: float) -> tuple[Report, bytes]:
    """Return the report and the body of a `heartbeat_record`."""
    report = _report(heartbeat.claim, JobState.RUNNING, lasts)
    report = replace(report, worker=heartbeat.worker, body=heartbeat.progress.encoding)
    return report, heartbeat.call or heartbeat.progress.data


def outcome_record(claim: JobClaim, outcome: JobOutcome) -> Record:
    """Return the record that ends an attempt."""
    report, body = outcome_report(claim, outcome)
    if report.skipped and outcome.call and not body:  # No record of a start has the call.
        return new_record(claim.job_id, replace(report, has_call=True), outcome.call)
    return new_record(claim.job_id, report, body)


def outcome_report(claim: JobClaim, outcome: JobOutcome) -> tuple[Report, bytes]:
    """Return the report and the body of an `outcome_record`."""
    if outcome.moved_to:  # It hides the job in the old queue, and leads lookups to the new one.
        return Report(JobState.FAILED, NO_TIME, claim.attempt, claim.redrives, moved_to=outcome.moved_to), b""

    has_next_attempt = outcome.state is JobState.RETRYING or outcome.postpones
    report = replace(
        _report(claim, outcome.state, claim.keep or 0.0),
        body=outcome.result.encoding,
        secrets=outcome.secrets,
        error=outcome.error,
        interrupted=outcome.interrupted,
        exception=outcome.exception,
        delay_ms=int(outcome.delay * 1000) if has_next_attempt else 0,
        skipped=outcome.skipped and outcome.state in (JobState.FAILED, JobState.CANCELLED),
    )
    return report, outcome.result.data or outcome.traceback.encode()


def decision_report(claim: JobClaim, outcome: JobOutcome, lasts: float) -> tuple[Report, bytes]:
    """Return the report and the body of the record that holds an outcome while its next steps are sent."""
    report, body = outcome_report(claim, outcome)
    # Without an encoding, no reader takes the body for progress.
    return replace(report, state=JobState.RUNNING, lasts=lasts, body="", decided=outcome.state), body


def _report(claim: JobClaim, state: JobState, lasts: float) -> Report:
    return Report(
        state,
        lasts,
        claim.attempt,
        claim.redrives,
        claim.partition,
        claim.offset if claim.offset >= 0 else None,  # Some systems do not tell where a message is.
        expires_ms=claim.expires_ms,
        task=claim.task,
        enqueued_ms=claim.enqueued_ms,
    )


def waiting_key(job_id: str) -> str:
    """The key of the note with the call of a job that is delayed, or waits for an earlier step."""
    return f"job:{job_id}/waiting"


def waiting_job_of(key: str | None) -> str:
    """Return the job's id in a `waiting_key`, or an empty string for the key of any other note."""
    job_id = (key or "").removeprefix("job:").removesuffix("/waiting")
    return job_id if waiting_key(job_id) == key else ""


def unique_lock_key(digest: str, job_id: str) -> str:
    """The key of the note by which a job holds a unique key."""
    return f"unique:{digest}/{job_id}"


def digest_of(lock: str) -> str:
    """Return the digest of the unique key in the key of its lock."""
    return subject_of(lock).removeprefix("unique:")


def unique_locks_of(body: bytes) -> list[str]:
    """Return the keys of the unique locks that a job's call names, or none if it cannot be read."""
    try:
        return [key for key in read_call(body).notes if key.startswith("unique:")]
    except ValueError, RecursionError:
        return []


def notes_ending_with(job_id: str, call: TaskCall) -> list[str]:
    """Return the keys of the notes that end with a job which no worker has, except those of its workflow's record."""
    notes = [key for key in call.notes if not key.startswith("workflow:")]
    if call.burst is None:
        return notes
    return [*notes, unique_lock_key(call.burst.key, job_id)]


def subject_of(key: str) -> str:
    """The part of a note's key that chooses its partition."""
    return key.rpartition("/")[0]


# ---- reading ---------------------------------------------------------------------------------------------------------


def report_of(record: Record) -> Report | None:
    """Return the report in a record, or None for a message that something else has sent to the queue."""
    try:
        return _read_report((record.properties or {})[PROPERTY])
    except KeyError, TypeError, msgspec.DecodeError, UnicodeError, RecursionError:
        return None


def outcome_in(record: Record) -> JobOutcome | None:
    """Return the outcome that a task's record has, or has decided on. Returns None if it has no report."""
    report = report_of(record)
    if report is None:
        return None

    state = report.decided or report.state
    if state is JobState.DONE:
        return JobOutcome(state, EncodedValue(TAGGED, record.data), report.secrets)

    traceback = record.data.decode(errors="replace")
    return JobOutcome(state, error=report.error, exception=report.exception, traceback=traceback)


def apply_report(old: RecordedState | None, report: Report, offset: int, at_ms: int) -> RecordedState:
    """Return a job's state after one more record, which was stored at this offset and time."""
    trail = old.trail if old else ()
    is_renewal = report.state is JobState.RUNNING and not report.worker
    if not is_renewal:
        trail = (*trail[:2], *trail[2:][1 - MAX_TRAIL :], offset)

    lapses = report.state is JobState.RUNNING or report.state in ENDED
    until_ms = at_ms + int(report.lasts * 1000) if lapses else 0
    task = report.task or (old.task if old else None)

    new = RecordedState(report.state, offset, at_ms, until_ms, report.redrives, report.attempt, False, task, trail)
    if old is not None and _is_request(report):  # A request does not say how often the job was redriven.
        new = replace(new, redrives=old.redrives)
    if report.skipped or _is_request(report):
        new = replace(new, earlier_attempts=_attempts_before(report, old))
    return current_state(old, new)


def _is_request(record: Report | RecordedState) -> bool:
    """Return whether a record only asks for a job to be cancelled."""
    return record.state is JobState.CANCELLED and not record.attempt


def _attempts_before(report: Report, old: RecordedState | None) -> int:
    """Return how many attempts a job had used before a record. They begin anew with each redrive."""
    if old is None or old.redrives < report.redrives:
        return 0
    return counted_attempts(old)


def counted_attempts(record: RecordedState) -> int:
    """Return how many attempts a job has used. A run that has given it back to its queue is none."""
    if record.earlier_attempts is not None:
        return record.earlier_attempts
    return max(record.attempt - 1, 0) if record.state is JobState.WAITING else record.attempt


def attempts_before_death(record: RecordedState | None, redrives: int, deliveries: int) -> int:
    """Return how many attempts a job with a dead letter has used. `redrives` and `deliveries` are those of the letter.

    The broker also counts deliveries that were only held, so the record of the failure is preferred.
    """
    if record is None or record.state is not JobState.FAILED or record.redrives != redrives:
        return deliveries
    return counted_attempts(record) if record.attempt else deliveries


def current_state(old: RecordedState | None, new: RecordedState) -> RecordedState:
    """Choose between a job's state and that of its next record.

    The newest record does not always win. Where no store checks its claim, a worker that has lost its lease may write
    after its successor.
    """
    if old is None or new.state is JobState.DONE:
        return new
    if old.state is JobState.DONE:
        return old

    if new.state is JobState.CANCELLED:
        if _is_request(new) and old.state is JobState.RUNNING:  # The job may finish before its worker hears of this.
            return replace(old, cancelling=True)
        return new

    old_attempt = (old.redrives, old.attempt)
    new_attempt = (new.redrives, new.attempt)
    if old.state is JobState.CANCELLED or new_attempt < old_attempt:
        return old
    if not old.cancelling:
        return new

    if new.state is JobState.RUNNING and new_attempt == old_attempt:
        return replace(new, cancelling=True)
    return replace(new, state=JobState.CANCELLED, until_ms=0, earlier_attempts=counted_attempts(new))


def add_history(job: JobRecord, records: Sequence[Message]) -> None:
    """Add the call, the times and the attempts that a job's records tell. The oldest record comes first."""
    attempts: dict[tuple[int, int], AttemptRecord] = {}
    interrupted: list[tuple[tuple[int, int], AttemptRecord]] = []
    has_run = False
    for record in records:
        report = report_of(record.record)
        if report is None:
            continue

        job.task = report.task or job.task
        job.enqueued_ms = job.enqueued_ms or report.enqueued_ms
        if job.state in ENDED:
            job.ended_ms = stored_ms(record)
        elif job.state is not JobState.RUNNING:
            job.retry_ms = report.retry_ms(stored_ms(record)) if report.state is job.state else 0
        if report.has_call and job.state in ENDED and not attempts:
            job.call = record.data
        elif report.state is JobState.CANCELLED and not has_run:
            job.call = None  # A retry has undone any earlier end, so the step's note or message has its current call.

        key = (report.redrives, report.attempt)
        if report.worker:
            has_run = True
            job.call = record.data or job.call
            attempts[key] = AttemptRecord(report.attempt, report.worker, stored_ms(record))
        elif report.state is JobState.WAITING:  # It was given back, so it does not count.
            given_back = attempts.pop(key, None)
            if given_back is not None and report.interrupted:
                interrupted.append((key, replace(given_back, ended_ms=stored_ms(record), error=INTERRUPTED)))
        elif key in attempts and _ends_a_run(report):
            attempts[key] = _ended(attempts[key], report, record)

    # An interrupted run comes before the one that has the same number.
    runs = sorted([*interrupted, *attempts.items()], key=itemgetter(0))
    job.attempts = [attempt for _, attempt in runs]
    over = job.attempts[:-1] if job.state is JobState.RUNNING else job.attempts
    for index, attempt in enumerate(over):
        if not attempt.ended_ms:
            job.attempts[index] = replace(attempt, error=LOST)


def _ends_a_run(report: Report) -> bool:
    """Return whether a record tells how an attempt has ended. A client's cancellation of a lost run does not."""
    is_from_a_client = report.state is JobState.CANCELLED and report.offset is None and not report.enqueued_ms
    return report.state is not JobState.RUNNING and not report.skipped and not is_from_a_client


def _ended(attempt: AttemptRecord, report: Report, record: Message) -> AttemptRecord:
    traceback = record.data.decode(errors="replace") if report.exception else None
    ended_ms = stored_ms(record)
    return replace(attempt, ended_ms=ended_ms, error=report.error, exception=report.exception, traceback=traceback)


def add_message(job: JobRecord, message: Message) -> None:
    """Add what the records have not told from a job's own message, its note or its dead letter."""
    job.enqueued_ms = job.enqueued_ms or message.get_header("bornTimestamp") or 0

    task = task_name_of(message)
    if task is not None:
        job.task = task
        job.call = job.call or message.data

    has_outlived_records = job.state is JobState.FAILED and not job.ended_ms
    if has_outlived_records:
        job.ended_ms = stored_ms(message)
        traceback = message.properties.get(dead_letter.TRACEBACK)
        if isinstance(traceback, str):
            job.attempts = [AttemptRecord(job.attempt, "", 0, job.ended_ms, job.error, None, traceback)]
