"""Which run owns a job, according to its records. Nothing here does I/O.

A broker may deliver a job twice, so a delivery does not make a worker its owner. Each worker that acts on a job is a
*run* with a random id, which it puts into its records. A record counts only if its run owns the job, or if the job is
free at the time of that record. Every reader sees a job's records in the same order, so all agree on the owner, and
no system has to offer a lock. `spec/tasks.md` has these rules for other languages.
"""

from __future__ import annotations

import msgspec

from openmessaging.model.jobs.records import NO_TIME, RecordedState, Report, apply_report
from openmessaging.model.jobs.types import ENDED, JobState

_ID_TAKEN_MS = 60_000
"""How long after its end a job keeps its id at least, however briefly its result is kept."""


class Owner(msgspec.Struct, frozen=True, gc=False):
    """The run that has a job, or had it last."""

    run: str
    """The run's id. It is empty for a worker before 0.6.0."""
    state: JobState
    redrives: int
    attempt: int
    offset: int
    """That of the run's latest record."""
    until_ms: int
    """When a running job lapses, when the next attempt is due, or when an ended job frees its id."""
    decision: int | None = None
    """The offset of the record with the outcome whose next steps the run is sending."""

    def is_alive(self, now_ms: int) -> bool:
        """Whether the run has not ended, and its latest heartbeat has not lapsed."""
        return self.state is JobState.RUNNING and now_ms < self.until_ms

    def is_of_earlier_job(self, enqueued_ms: int) -> bool:
        """Whether it belongs to a job that was forgotten before another with the same id was enqueued at this time."""
        return self.state in ENDED and self.until_ms < enqueued_ms

    def is_final_for(self, redrives: int) -> bool:
        """Whether a message with this number of redrives must never run again."""
        if self.state in (JobState.DONE, JobState.CANCELLED) or redrives < self.redrives:
            return True
        return self.state is JobState.FAILED and redrives == self.redrives

    def next_attempt(self, redrives: int) -> int:
        """Return the number of the attempt that follows, for a message with this number of redrives."""
        if redrives > self.redrives:
            return 1
        if self.state is JobState.WAITING:  # The job was given back, which does not count.
            return self.attempt
        return self.attempt + 1


class RecordedJob(msgspec.Struct, frozen=True, gc=False):
    """All that follows from the records of one job."""

    state: RecordedState
    owner: Owner | None
    """None if no worker has taken the job."""

    @property
    def offset(self) -> int:
        """The offset of the current record."""
        return self.state.offset

    @property
    def stored_ms(self) -> int:
        """When the current record was stored."""
        return self.state.stored_ms


def apply_record(job: RecordedJob | None, report: Report, offset: int, at_ms: int) -> RecordedJob | None:
    """Return a job after one more record, or None if that record does not count."""
    state = None if job is None else job.state
    owner = None if job is None else job.owner
    if owner is not None and owner.is_of_earlier_job(report.enqueued_ms):
        state = None
        owner = None

    if report.run and not counts(owner, report, at_ms):
        return None

    if report.run or _changes_owner_without_run(owner, report, at_ms):
        owner = _owner_after(owner, report, offset, at_ms)
    return RecordedJob(apply_report(state, report, offset, at_ms), owner)


def counts(owner: Owner | None, report: Report, at_ms: int) -> bool:
    """Return whether the record of a run counts if it is stored at this time."""
    if owner is None or owner.is_of_earlier_job(report.enqueued_ms):
        return True
    if report.run == owner.run:
        return owner.state is JobState.RUNNING
    if owner.is_alive(at_ms) or owner.is_final_for(report.redrives):
        return False
    if report.redrives > owner.redrives:
        return True

    if owner.decision is not None:  # Some of its steps may have been sent, so the job must not run again.
        return report.decided is not None and report.attempt == owner.attempt
    if owner.state is JobState.RUNNING:
        # The same attempt is allowed for readers that have missed the first records, and taken a loser for the owner.
        return report.attempt >= owner.attempt

    is_renewal = report.state is JobState.RUNNING and not report.worker and report.decided is None
    if is_renewal:  # It may have been overtaken by the outcome of its own run.
        return report.attempt > owner.attempt
    return report.attempt >= owner.next_attempt(report.redrives)


def _changes_owner_without_run(owner: Owner | None, report: Report, at_ms: int) -> bool:
    """Return whether a record that names no run is that of an earlier release's worker which has the job."""
    is_from_attempt = report.attempt > 0 and report.lasts > NO_TIME
    if not is_from_attempt:
        return False
    if owner is None:
        return True
    if owner.state is JobState.DONE:
        return False
    if report.state is JobState.DONE:
        return True

    has_live_run = bool(owner.run) and owner.is_alive(at_ms)
    is_outdated = (report.redrives, report.attempt) < (owner.redrives, owner.attempt)
    return not (has_live_run or is_outdated or owner.is_final_for(report.redrives))


def _owner_after(owner: Owner | None, report: Report, offset: int, at_ms: int) -> Owner:
    decision = None
    if report.decided is not None:
        decision = offset
    elif report.state is JobState.RUNNING and owner is not None and owner.run == report.run:
        decision = owner.decision  # A heartbeat that was still on its way does not undo it.

    lasts_ms = int(report.lasts * 1000)
    if report.state is JobState.RUNNING:
        until_ms = at_ms + lasts_ms
    elif report.state in ENDED:
        until_ms = at_ms + max(lasts_ms, _ID_TAKEN_MS)
    else:
        until_ms = report.retry_ms(at_ms)

    return Owner(report.run, report.state, report.redrives, report.attempt, offset, until_ms, decision)
