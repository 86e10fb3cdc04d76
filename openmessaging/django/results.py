"""A job as Django's `TaskResult`. Nothing here does I/O."""

from __future__ import annotations

import dataclasses
import sys
from datetime import datetime
from inspect import getattr_static
from typing import Any

import msgspec
from django.conf import settings
from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask
from django.utils import timezone

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.job import Job

SENT = "django.tasks"
"""The keyword argument that holds a `Sent`. No parameter can have that name, and other senders may leave it out."""
_STATUS = {
    JobState.WAITING: TaskResultStatus.READY,
    JobState.RETRYING: TaskResultStatus.READY,
    JobState.RUNNING: TaskResultStatus.RUNNING,
    JobState.DONE: TaskResultStatus.SUCCESSFUL,
    JobState.FAILED: TaskResultStatus.FAILED,
    JobState.CANCELLED: TaskResultStatus.FAILED,
}
_NOT_RAISED = "openmessaging.OMSRuntimeException"
"""The class of an error that was no exception of the task, such as the death of its worker."""


class Sent(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a result tells of its send. It travels with the call, so that a worker need not look the job up."""

    at: datetime | None = None
    priority: int = 0
    queue_name: str | None = None
    run_after: datetime | None = None


class StoredError(TaskError):
    """An error as the store has it."""

    @property
    def exception_class(self) -> Any:
        """Its class. Raises ImportError unless the module is loaded: a message must not choose what is imported."""
        if self.exception_class_path == _NOT_RAISED:
            return OMSRuntimeException
        module = path = self.exception_class_path
        while module and module not in sys.modules:
            module = module.rpartition(".")[0]
        found: Any = sys.modules.get(module)
        for name in path[len(module) + 1 :].split("."):  # several for a class in a class, such as User.DoesNotExist
            found = getattr_static(found, name, None)
        if found is None:
            raise ImportError(f"no imported module has {path}. Import the one that has, or use exception_class_path")
        if not (isinstance(found, type) and issubclass(found, BaseException)):
            raise ValueError(f"{path!r} does not reference a valid exception.")
        return found


def result_of(job: Job[Any], task: Task, alias: str) -> TaskResult:
    """The result of a known job of a task."""
    kwargs = dict(job.kwargs)
    sent = msgspec.convert(kwargs.pop(SENT, {}), Sent)
    workers = [each.worker for each in job.attempts]
    workers[-1:-1] = [""] * (job.attempt - len(workers))  # Django counts the attempts by them
    result = TaskResult(
        task=_as_sent(task, sent, alias),
        id=job.id,
        status=_STATUS[job.state],
        enqueued_at=_time(sent.at or job.enqueued_at),
        started_at=_time(job.attempts[0].started_at) if job.attempts else None,
        last_attempted_at=_time(job.attempts[-1].started_at) if job.attempts else None,
        finished_at=_time(job.ended_at),
        args=job.args,
        kwargs=kwargs,
        backend=alias,
        errors=_errors(job),
        worker_ids=workers,
    )
    object.__setattr__(result, "_return_value", job.result)  # as Django's own backends do
    return result


def _as_sent(task: Task, sent: Sent, alias: str) -> Task:
    queue = sent.queue_name or task.queue_name
    try:
        return dataclasses.replace(
            task, backend=alias, priority=sent.priority, queue_name=queue, run_after=sent.run_after
        )
    except InvalidTask:  # the settings have changed since
        return task


def _errors(job: Job[Any]) -> list[TaskError]:
    """A job's errors: one for each failed attempt, and one for an end that no attempt explains."""
    found = [(each.exception, each.traceback or each.error) for each in job.attempts if each.exception or each.error]
    if job.state is JobState.CANCELLED:
        found.append(("asyncio.CancelledError", "the job was cancelled"))
    elif job.state is JobState.FAILED and not found:
        found.append((None, job.error))
    return [StoredError(exception_class_path=path or _NOT_RAISED, traceback=text or "") for path, text in found]


def _time(moment: datetime | None) -> Any:
    if moment is None or settings.USE_TZ:
        return moment
    return timezone.make_naive(moment, timezone.get_default_timezone())
