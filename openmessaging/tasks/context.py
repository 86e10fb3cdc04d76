"""What a task or a listener knows of the job that it runs."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Literal, NoReturn, TypeVar, overload

from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.message import Message, body_too_large
from openmessaging.runtime.listener import ListenerContext, Refusal
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.annotations import converter
from openmessaging.tasks.arguments.masking import without_secrets
from openmessaging.tasks.arguments.parameters import describe_change
from openmessaging.tasks.job import PROGRESS, encode_value

ATTRIBUTE = "openmessaging.job"
"""Its key in `ListenerContext.attributes`."""
MAX_PROGRESS_BYTES = 64 << 10
PROGRESS_INTERVAL = 0.25
"""Seconds between two records of a job's progress."""
MAX_CHECKPOINT_BYTES = 64 << 10
NO_NEW_CHECKPOINT = "the job was suspended without a new checkpoint. Call save_checkpoint before suspend"

T = TypeVar("T")
Operation = Literal["load_checkpoint", "save_checkpoint", "report_wait", "end_wait"]
"""What a job can ask of its worker."""


class Suspended(BaseException):
    """Raised by `JobContext.suspend`. It is no `Exception`, so that a task's own error handling lets it pass."""


def is_suspension(failure: BaseException) -> bool:
    """Whether an exception only says that the job is suspended. A task group wraps what its members raise."""
    if isinstance(failure, BaseExceptionGroup):
        return all(map(is_suspension, failure.exceptions))
    return isinstance(failure, Suspended)


class WorkerLink:
    """Connects a job to the worker that runs it. This base class is for listeners, whose jobs cannot resume."""

    def is_stopping(self) -> bool:
        """Whether the worker shuts down, or the job's time limit is near."""
        return False

    def lift_time_limit(self) -> None:
        """Let the job take as long as it needs."""

    def call(self, operation: Operation, *_arguments: Any) -> Any:
        """Have the worker carry out an operation. Raises asyncio.CancelledError if the job is stopped."""
        raise only_for_tasks(operation)

    async def acall(self, operation: Operation, *arguments: Any) -> Any:
        """`call` for asyncio."""
        return self.call(operation, *arguments)


def only_for_tasks(method: str) -> Refusal:
    """Return the error for a listener that calls a method with which jobs resume."""
    return Refusal(f"a listener cannot use {method}, since only the jobs of tasks resume. Declare it with @app.task")


def needs_kept_state(task: str | None) -> Refusal:
    """Return the error for a task that uses checkpoints although nothing is kept of its jobs."""
    return Refusal(f"{task} cannot use checkpoints with keep_results=None. Remove that option")


class JobContext:
    """The running job. Any thread may use it.

    A task gets it from `current_job`, and a listener with `keep_results` in a parameter of this type.
    """

    _link = WorkerLink()
    _checkpoint_class: type | None = None
    """The class of the default with which the checkpoint was last loaded."""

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

    @property
    def stopping(self) -> bool:
        """Whether the job should save a checkpoint and suspend itself.

        This is true once its worker shuts down, in the last fifth of its time limit, and when it is `cancelled`.
        """
        return self.cancelled or self._link.is_stopping()

    def progress(self, value: Any) -> None:
        """Set `Job.progress` to a value for JSON, such as `0.5` or `{"rows": 120}`. It does not wait, and may be called
        in a tight loop: the newest value is stored a few times a second. Secrets in it are masked.

        Raises TypeError for another value, OMSMessageFormatException 1413 for one over 64 KiB.
        """
        encoded = encode_value(PROGRESS, without_secrets(value))
        if len(encoded.data) > MAX_PROGRESS_BYTES:
            raise body_too_large(len(encoded.data), MAX_PROGRESS_BYTES)

        self._report(encoded.encoding, encoded.data)

    @overload
    def load_checkpoint(self, default: None = None) -> Any: ...
    @overload
    def load_checkpoint(self, default: T) -> T: ...
    def load_checkpoint(self, default: Any = None) -> Any:
        """Return the value that this job has last saved, in this run or an earlier one, or else `default`.

        If `default` is an object such as a dataclass or a model, the value is read as one of its class.
        Raises ValueError if it does not fit that class, and otherwise as `save_checkpoint`.
        """
        return self._decode_checkpoint(self._link.call("load_checkpoint"), default)

    @overload
    async def aload_checkpoint(self, default: None = None) -> Any: ...
    @overload
    async def aload_checkpoint(self, default: T) -> T: ...
    async def aload_checkpoint(self, default: Any = None) -> Any:
        """`load_checkpoint` for asyncio."""
        return self._decode_checkpoint(await self._link.acall("load_checkpoint"), default)

    def save_checkpoint(self, value: Any) -> None:
        """Store a value from which the job's next run can continue. It may be anything that an argument may be.

        This returns once the value is durable, and so waits through an outage of the store.

        Raises TypeError for a value that would not be loaded as it is; OMSMessageFormatException 1413 for one over
        64 KiB; asyncio.CancelledError if the job is `cancelled`; Reject in a listener, with `keep_results=None`, and on
        a system without checkpoints.
        """
        self._link.call("save_checkpoint", self._encode_checkpoint(value))

    async def asave_checkpoint(self, value: Any) -> None:
        """`save_checkpoint` for asyncio."""
        await self._link.acall("save_checkpoint", self._encode_checkpoint(value))

    def suspend(self) -> NoReturn:
        """End this run, and have the task called again with a new time limit, without using up an attempt.

        It raises an exception that `except Exception` does not catch. If the run has saved no new checkpoint and its
        worker is not shutting down, the attempt fails instead. Raises Reject in a listener.
        """
        if type(self._link) is WorkerLink:
            raise only_for_tasks("suspend")
        raise Suspended

    def _encode_checkpoint(self, value: Any) -> bytes:
        # A value that comes back changed would otherwise show only after a crash.
        try:
            data = values.write(value)
            change = describe_change(value, _read_checkpoint(data, self._checkpoint_class or type(value)))
        except (TypeError, ValueError) as cause:
            change = str(cause)

        if change:
            step = "Save plain values, or one object of the class of load_checkpoint's default"
            raise TypeError(f"the checkpoint cannot be saved: {change}. {step}")
        if len(data) > MAX_CHECKPOINT_BYTES:
            raise body_too_large(len(data), MAX_CHECKPOINT_BYTES)
        return data

    def _decode_checkpoint(self, data: bytes, default: Any) -> Any:
        self._checkpoint_class = type(default)
        if not data:
            return default

        try:
            return _read_checkpoint(data, type(default))
        except (TypeError, ValueError) as cause:
            step = "Give load_checkpoint a default of the class that was saved"
            raise ValueError(f"the checkpoint of the job {self.id} cannot be read: {cause}. {step}") from None


def _read_checkpoint(data: bytes, kind: type) -> Any:
    value = values.read(data)
    return value if kind in values.PLAIN else converter(kind)(value)


def job_context(context: ListenerContext) -> JobContext:
    """The dependency behind a parameter of type `JobContext`."""
    found: JobContext = context.attributes[ATTRIBUTE]
    return found


current: ContextVar[JobContext] = ContextVar("job")


def current_job() -> JobContext:
    """Return the job that the calling task runs.

    In a task that was called directly, its `id` is empty, it is never cancelled, and its progress is dropped.
    """
    job = current.get(None)
    if job is None:
        from openmessaging.tasks.direct import job_without_worker

        return job_without_worker()
    return job
