"""What a job was called with and what its attempts did, put together from stored messages. Nothing here does I/O."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from openmessaging.app.jobs import values
from openmessaging.app.jobs.format import read_call, task_of
from openmessaging.app.jobs.index import stored_ms
from openmessaging.app.jobs.masking import read_masked
from openmessaging.app.jobs.state import LOST, Attempt, Job, JobState, report_of, with_masks
from openmessaging.model.message import Message


def with_message(job: Job[Any], message: Message) -> Job[Any]:
    """Add what a job's own message says, or its note or dead letter."""
    job = replace(job, enqueued_at=time_of(message.get_header("bornTimestamp")))
    task = task_of(message)
    return job if task is None else _with_call(replace(job, task=task), message.data)


def with_records(job: Job[Any], records: Sequence[Message]) -> Job[Any]:
    """Add what the records of a job say, the oldest first."""
    attempts: dict[tuple[int, int], Attempt] = {}
    call = b""
    for record in records:
        if (report := report_of(record)) is None:
            continue
        at, which = time_of(stored_ms(record)), (report.redrives, report.attempt)
        enqueued_at = job.enqueued_at or time_of(report.enqueued_ms)
        job = replace(job, task=report.task or job.task, enqueued_at=enqueued_at, ended_at=at if job.ended else None)
        if report.worker:
            call = record.data or call
            attempts[which] = Attempt(report.attempt, report.worker, at)
        elif report.state is JobState.WAITING:  # it was given back or never began, so it does not count
            attempts.pop(which, None)
        elif report.state is not JobState.RUNNING and which in attempts:
            traceback = record.data.decode(errors="replace") if report.exception else None
            ending = {"error": report.error, "exception": report.exception, "traceback": traceback}
            attempts[which] = replace(attempts[which], ended_at=at, **ending)
    made = [attempts[which] for which in sorted(attempts)]
    over = len(made) - (job.state is JobState.RUNNING)
    made = [replace(each, error=LOST) if n < over and each.ended_at is None else each for n, each in enumerate(made)]
    job = replace(job, attempts=tuple(made))
    return _with_call(job, call) if call else job


def time_of(ms: int | None) -> datetime | None:
    """A time in UTC; None for none, and for a number that no date has."""
    try:
        return datetime.fromtimestamp(ms / 1000, UTC) if ms else None
    except (ValueError, OverflowError, OSError):
        return None


def _with_call(job: Job[Any], body: bytes) -> Job[Any]:
    try:
        call = read_call(body or b"{}")
        kwargs = {name: values.read(each) for name, each in call.kwargs.items()}
        job = replace(job, args=tuple(map(values.read, call.args)), kwargs=kwargs, due_at=time_of(call.due_ms))
    except ValueError:  # the job's error says so
        return job

    if not call.secret_args and not call.secret_kwargs:
        return job

    args = tuple(read_masked(data, call.secret_args.get(index, [])) for index, data in enumerate(call.args))
    kwargs = {name: read_masked(data, call.secret_kwargs.get(name, [])) for name, data in call.kwargs.items()}
    return with_masks(job, args=args, kwargs=kwargs)
