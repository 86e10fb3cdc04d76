"""What a task or a listener knows of the job that it runs."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.message import Message, Record, body_too_large
from openmessaging.runtime.listener import ListenerContext
from openmessaging.tasks.arguments.masking import without_secrets
from openmessaging.tasks.job import PROGRESS, encode_value

ATTRIBUTE = "openmessaging.job"
"""Its key in `ListenerContext.attributes`."""
MAX_PROGRESS_BYTES = 64 << 10
PROGRESS_INTERVAL = 0.25
"""Seconds between two records of a job's progress."""


class JobContext:
    """The running job. Any thread may use it.

    A task gets it from `current_job`, and a listener with `keep_results` in a parameter of this type.
    """

    def __init__(self, message: Message, context: ListenerContext, report: Callable[[str, bytes], object]) -> None:
        self.id: str = job_id_of(message)
        """The job's id."""
        self.attempt: int = message.delivery_count or 1
        """The number of this attempt, from 1."""
        self._context = context
        self._report = report

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, has passed its time limit or has lost its lease. It should then return."""
        return self._context.cancelled

    def progress(self, value: Any) -> None:
        """Set `Job.progress` to a value for JSON, such as `0.5` or `{"rows": 120}`. It does not wait, and may be called
        in a tight loop: the newest value is stored a few times a second. Secrets in it are masked.

        Raises TypeError for another value, OMSMessageFormatException 1413 for one over 64 KiB.
        """
        encoded = encode_value(PROGRESS, without_secrets(value))
        if len(encoded.data) > MAX_PROGRESS_BYTES:
            raise body_too_large(len(encoded.data), MAX_PROGRESS_BYTES)

        self._report(encoded.encoding, encoded.data)


def job_context(context: ListenerContext) -> JobContext:
    """The dependency behind a parameter of type `JobContext`."""
    found: JobContext = context.attributes[ATTRIBUTE]
    return found


current: ContextVar[JobContext] = ContextVar("job")


def current_job() -> JobContext:
    """Return the job that the calling task runs.

    In a task that was called directly, its `id` is empty, it is never cancelled, and its progress is dropped.
    """
    return current.get(None) or JobContext(Message(Record(b""), ""), ListenerContext((), {}), lambda *_: None)
