"""Puts a real `Job` and a job of the model into one form, which has a value for each field of `Job`."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise

from msgspec.structs import asdict

from openmessaging.jobs import Job as RealJob
from tests.tasks.model.model import Job

_CLOCK_ERROR = timedelta(milliseconds=50)


def expected_view(job, prefix):
    """Return what a user should see of a job of the model."""
    if job.is_purged:
        error = "it was dropped, because its queue was purged"
        dropped = RealJob(job.id, "failed", error=error, task=job.task, queue=f"default://{prefix}{job.queue}")
        return asdict(dropped) | {"ended_at": "past", "attempts": []}

    return {
        "id": job.id,
        "state": job.state,
        "attempt": job.attempt,
        "progress": job.name if job.state == "running" else None,
        "result": with_ids(job.result),
        "error": job.error,
        "task": job.task,
        "queue": f"default://{prefix}{job.queue}",
        "args": tuple(with_ids(job.args)),
        "kwargs": {} if job.is_group else {"name": job.name, "script": list(job.script)},
        "enqueued_at": "past",
        "due_at": job.due,
        "ended_at": None if job.is_unfinished else "past",
        "attempts": [_expected_attempt(run) for run in job.history],
    }


def _expected_attempt(run):
    return {
        "number": run.number,
        "worker": run.worker,
        "started_at": "past",
        "ended_at": "past" if run.has_ended else None,
        "error": run.error,
        "exception": run.exception,
        "traceback": "as scripted" in (run.error or ""),
    }


def real_view(job, workers):
    """Return what a user sees. `workers` has the process ids of all workers so far."""
    view = _with_tenses(asdict(job))
    view["attempts"] = [_with_tenses(asdict(attempt)) for attempt in job.attempts]
    for attempt in view["attempts"]:
        attempt["worker"] = workers.index(int(attempt["worker"].rpartition(":")[2]))
        attempt["traceback"] = "as scripted" in (attempt["traceback"] or "")

    times = [time for attempt in job.attempts for time in (attempt.started_at, attempt.ended_at)]
    for ordered in ([*times, job.ended_at], [job.enqueued_at, job.ended_at], [job.enqueued_at, *times[:1]]):
        known = list(filter(None, ordered))
        if any(later < earlier - _CLOCK_ERROR for earlier, later in pairwise(known)):
            view["times out of order"] = known
    return view


def _with_tenses(fields):
    now = datetime.now(UTC)
    times = {name: value for name, value in fields.items() if isinstance(value, datetime)}
    return fields | {name: "past" if time <= now else "future" for name, time in times.items()}


def with_ids(value):
    """Replace the jobs in a result or in arguments with their ids."""
    if isinstance(value, list | tuple):
        return [with_ids(item) for item in value]
    if isinstance(value, dict):
        return {name: with_ids(item) for name, item in value.items()}
    return value.id if isinstance(value, Job) else value
