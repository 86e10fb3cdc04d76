"""What a task or a listener knows of the job that it runs."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Literal, NoReturn, overload

from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.message import Message, body_too_large
from openmessaging.model.timing import MAX_SECONDS, Seconds, seconds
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
_SHORTEST_POSTPONEMENT = 0.001
"""Without any delay, a postponed job would overtake those that are already waiting."""

Operation = Literal["load_checkpoint", "save_checkpoint", "was_interrupted", "report_wait", "end_wait"]
"""What a job can ask of its worker."""


class Suspended(BaseException):
    """Raised by `JobContext.suspend` and `postpone`. It is no `Exception`, so a task's error handling lets it pass."""

    def __init__(self, delay: float = 0.0) -> None:
        super().__init__(delay)
        self.delay = delay
        """The seconds for which the job is postponed, or 0 after `suspend`."""


def is_suspension(failure: BaseException) -> bool:
    """Whether an exception only says that the job is suspended or postponed. A task group may wrap it."""
    if isinstance(failure, BaseExceptionGroup):
        return all(map(is_suspension, failure.exceptions))
    return isinstance(failure, Suspended)


def postponement_in(suspension: BaseException) -> float:
    """Return the seconds for which a suspension postpones its job. Of several in a task group, the longest counts."""
    if isinstance(suspension, BaseExceptionGroup):
        return max(map(postponement_in, suspension.exceptions))
    return suspension.delay if isinstance(suspension, Suspended) else 0.0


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


def needs_kept_state(task: str | None, feature: str = "checkpoints") -> Refusal:
    """Return the error for a task that asks for its job's state although nothing is kept of its jobs."""
    return Refusal(f"{task} cannot use {feature} with keep_results=None. Remove that option")


class JobContext:
    """The running job, as its own code sees it: its id, progress reports, cancellation and checkpoints.

    A task gets it from `current_job`. So do a cron function and a listener with `keep_results`, which may also take it
    in a parameter of this type. Any thread may use it.
    """

    _link = WorkerLink()
    _checkpoint_class: type | None = None
    """The class of the default with which the checkpoint was last loaded."""
    _max_attempts: int | None = None
    """How many attempts its worker gives it, which its sender or its broker may have lowered. None without a worker."""

    _follow_ups = 0
    """The number of jobs that it has enqueued past the limit of a full queue."""

    def __init__(self, message: Message, context: ListenerContext, report: Callable[[str, bytes], object]) -> None:
        self.id: str = job_id_of(message)
        """The job's id."""
        self.attempt: int = message.delivery_count or 1
        """The number of this attempt, counting from 1."""
        self._context = context
        self._report = report

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, has passed its time limit or has lost its lease.

        A job in a thread cannot be stopped from outside, so it should check this now and then, and return.
        """
        return self._context.cancelled

    @property
    def stopping(self) -> bool:
        """Whether the job should save a checkpoint and suspend itself.

        This is true when its worker is shutting down, in the last fifth of its time limit, and when it is `cancelled`.
        """
        return self.cancelled or self._link.is_stopping()

    def progress(self, value: Any) -> None:
        """Report the job's progress, which other processes can read as `Job.progress`.

        This does not block, and may be called in a tight loop. The newest value is stored a few times a second.

        Args:
            value: Any value that can be encoded as JSON, such as `0.5` or `{"rows": 120}`. Secrets in it are masked.

        Raises:
            TypeError: The value cannot be encoded as JSON.
            OMSMessageFormatException: The encoded value is over 64 KiB (`ErrorKind.TOO_LARGE`).
        """
        encoded = encode_value(PROGRESS, without_secrets(value))
        if len(encoded.data) > MAX_PROGRESS_BYTES:
            raise body_too_large(len(encoded.data), MAX_PROGRESS_BYTES)

        self._report(encoded.encoding, encoded.data)

    @overload
    def load_checkpoint(self, default: None = None) -> Any: ...
    @overload
    def load_checkpoint[T](self, default: T) -> T: ...
    def load_checkpoint(self, default: Any = None) -> Any:
        """Return the value that this job last saved with `save_checkpoint`, in this run or an earlier one.

        Args:
            default: The value to return if there is no checkpoint. If it is an object such as a dataclass or a model,
                the checkpoint is converted to its class. Default: None.

        Raises:
            ValueError: The checkpoint does not fit the class of `default`.
            asyncio.CancelledError: The job is `cancelled`.
            Reject: The caller is a listener, the task has `keep_results=None`, or the system has no checkpoints.
        """
        return self._decode_checkpoint(self._link.call("load_checkpoint"), default)

    @overload
    async def aload_checkpoint(self, default: None = None) -> Any: ...
    @overload
    async def aload_checkpoint[T](self, default: T) -> T: ...
    async def aload_checkpoint(self, default: Any = None) -> Any:
        """Return the job's checkpoint from asyncio. See `load_checkpoint`."""
        return self._decode_checkpoint(await self._link.acall("load_checkpoint"), default)

    def save_checkpoint(self, value: Any) -> None:
        """Store a value from which the job's next run can continue, after a retry, a crash or `suspend`.

        ```python
        job = current_job()
        for page in range(job.load_checkpoint(0), pages):
            export(page)
            job.save_checkpoint(page + 1)
        ```

        This returns once the value is durable, so it waits through an outage of the store.

        Args:
            value: Any value that could be the argument of a task.

        Raises:
            TypeError: The value would not be loaded unchanged.
            OMSMessageFormatException: The encoded value is over 64 KiB (`ErrorKind.TOO_LARGE`).
            asyncio.CancelledError: The job is `cancelled`.
            Reject: The caller is a listener, the task has `keep_results=None`, or the system has no checkpoints.
        """
        self._link.call("save_checkpoint", self._encode_checkpoint(value))

    async def asave_checkpoint(self, value: Any) -> None:
        """Store a checkpoint from asyncio. See `save_checkpoint`."""
        await self._link.acall("save_checkpoint", self._encode_checkpoint(value))

    def suspend(self) -> NoReturn:
        """End this run, and have the task called again with a new time limit, without using up an attempt.

        Call `save_checkpoint` first. If the run has saved no new checkpoint and its worker is not shutting down, the
        attempt fails instead. This method works by raising an exception, which `except Exception` does not catch.

        Raises:
            Reject: The caller is a listener. Only the jobs of tasks can be suspended.
        """
        if type(self._link) is WorkerLink:
            raise only_for_tasks("suspend")
        raise Suspended

    def postpone(self, seconds: Seconds) -> NoReturn:
        """End this run, and have the task called again after some time, without using up an attempt.

        ```python
        if response.status_code == 429:
            current_job().postpone(int(response.headers["Retry-After"]))
        ```

        A job can postpone itself any number of times, until it is cancelled or its `ttl` has passed. This method works
        by raising an exception, which `except Exception` does not catch.

        Args:
            seconds: The time until the next run. More than a year counts as a year, and less than 0 as 0.

        Raises:
            OMSRuntimeException: `seconds` is not a number or a `timedelta` (`ErrorKind.BAD_ARGUMENT`).
            Reject: The caller is a listener. Only the jobs of tasks can be postponed.
        """
        if type(self._link) is WorkerLink:
            raise only_for_tasks("postpone")
        raise Suspended(_postponement(seconds))

    def was_interrupted(self) -> bool:
        """Return whether an earlier run of this job was cut short, by a worker's shutdown or by a crash.

        ```python
        if current_job().was_interrupted():
            remove_partial_export()
        ```

        `attempt` does not tell this, because a shutdown uses up no attempt. A run that has raised an exception, passed
        its time limit, or called `suspend` or `postpone` was not interrupted. This method reads the job's history from
        the store, and waits through an outage.

        Raises:
            asyncio.CancelledError: The job is `cancelled`.
            Reject: The caller is a listener, or the task has `keep_results=None`.
        """
        return bool(self._link.call("was_interrupted"))

    async def awas_interrupted(self) -> bool:
        """Return from asyncio whether an earlier run was cut short. See `was_interrupted`."""
        return bool(await self._link.acall("was_interrupted"))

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


def _postponement(given: Seconds) -> float:
    """Convert the argument of `postpone`. It often comes from another server, so any number is accepted."""
    return min(max(seconds(given, "seconds"), _SHORTEST_POSTPONEMENT), MAX_SECONDS)


def _read_checkpoint(data: bytes, kind: type) -> Any:
    value = values.read(data)
    return value if kind in values.PLAIN else converter(kind)(value)


def link_of(job: JobContext) -> WorkerLink:
    """Return the connection of a job to what runs it."""
    return job._link


def linked(job: JobContext, link: WorkerLink) -> JobContext:
    """Connect a job to what runs it, and return the job."""
    job._link = link
    return job


def forward_progress(job: JobContext, encoding: str, data: bytes) -> None:
    """Report progress that a child process has already encoded."""
    job._report(encoding, data)


def set_attempts(job: JobContext, attempt: int, max_attempts: int) -> None:
    """Give a job its worker's count of attempts, which may differ from the broker's count of deliveries."""
    job.attempt = attempt
    job._max_attempts = max_attempts


def max_attempts_of(job: JobContext) -> int | None:
    """Return how many attempts a job gets, or None if no worker runs it."""
    return job._max_attempts


def job_context(context: ListenerContext) -> JobContext:
    """The dependency behind a parameter of type `JobContext`."""
    found: JobContext = context.attributes[ATTRIBUTE]
    return found


current: ContextVar[JobContext] = ContextVar("job")


def current_job() -> JobContext:
    """Return the context of the job that the calling task is running.

    ```python
    @app.task
    def export(pages: int) -> None:
        for page in range(pages):
            current_job().progress({"page": page + 1})
    ```

    This also works in a task that is called directly, without a worker. The job's `id` is then empty, it is never
    cancelled, and its progress is dropped.
    """
    job = current.get(None)
    if job is None:
        from openmessaging.tasks.direct import job_without_worker

        return job_without_worker()
    return job
