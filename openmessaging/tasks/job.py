"""`Job`: what a program is told of a job, decoded from the store's record. Nothing here does I/O."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import msgspec
from msgspec.structs import asdict, astuple, replace

from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.formats.codec import Codec, JsonCodec, decoder, encode
from openmessaging.model.jobs.call import read_call, read_call_or_empty
from openmessaging.model.jobs.drops import tells_of_drop
from openmessaging.model.jobs.types import ENDED, EXPIRED, TAGGED, AttemptRecord, EncodedValue, JobRecord
from openmessaging.model.jobs.types import JobState as JobState
from openmessaging.runtime.rpc import OMSRemoteException
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.annotations import converter
from openmessaging.tasks.arguments.masking import read_masked
from openmessaging.tasks.store.interface import JobQueue

PROGRESS = JsonCodec()
INSTEAD_OF_WAITING = (
    "Chain the tasks as steps, as in first.step().then(second), or give the awaited task its own queue and worker"
)
RESULT_TIMEOUT = 30.0


class Attempt(msgspec.Struct, frozen=True):
    """One attempt to run a job, as listed in `Job.attempts`. Times are in UTC."""

    number: int
    """The attempt's number. It counts from 1, and starts again when a failed job is retried by hand."""
    worker: str
    """The worker that ran the attempt, as `host:pid`."""
    started_at: datetime | None
    """When the attempt started, or None if that is not recorded."""
    ended_at: datetime | None = None
    """When the attempt ended. It is None while the attempt runs, and if its worker has died."""
    error: str | None = None
    """Why the attempt failed, or None if it did not."""
    exception: str | None = None
    """The full class name of the exception that the task raised, such as `builtins.KeyError`."""
    traceback: str | None = None
    """The formatted traceback of that exception."""


class Job[T](msgspec.Struct, frozen=True):
    """A snapshot of a job: its state, progress, result and attempts. `JobHandle.job` returns one.

    The snapshot does not change, so ask the handle again for newer values. Times are in UTC.
    """

    id: str
    """The job's id. For a listener's job, this is the id of its message."""
    state: JobState
    """The job's state, such as `waiting`, `running` or `done`."""
    attempt: int = 0
    """The number of the latest attempt, or 0 before the first."""
    progress: Any = None
    """The value that the running attempt last gave to `JobContext.progress`. It is None in other states."""
    result: T | None = None
    """What the function returned. It is None until the job is done."""
    error: str | None = None
    """Why the latest attempt failed, or None if it did not."""
    task: str | None = None
    """The name of the job's task. For a listener's job, this is the function's name once the job has started."""
    queue: str | None = None
    """The full name of the job's queue, including the namespace."""
    args: tuple[Any, ...] = ()
    """The positional arguments of the task. An object, such as a dataclass, appears as a dict."""
    kwargs: dict[str, Any] = {}
    """The keyword arguments of the task, in the same form as `args`."""
    enqueued_at: datetime | None = None
    """When the job was enqueued."""
    due_at: datetime | None = None
    """The time until which a task's job was delayed, or None if it was not."""
    ended_at: datetime | None = None
    """When the job ended, or None if it has not."""
    attempts: tuple[Attempt, ...] = ()
    """The first attempt and the latest 20, as long as their records are kept."""

    def __eq__(self, other: object) -> bool:
        # Only the fields of 0.3.0 count, whose programs compare a job with one that they have made.
        return isinstance(other, Job) and astuple(self)[:6] == astuple(other)[:6]

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(astuple(self)[:6])

    @property
    def ended(self) -> bool:
        """Whether the job is done, failed or cancelled."""
        return self.state in ENDED


class _JobWithSecrets(Job[Any], frozen=True):
    """A job whose arguments or result hold secrets. Programs get the values, and its `repr` has masks."""

    masks: dict[str, Any] = {}
    """What is shown in place of a field, by its name."""

    def __repr__(self) -> str:
        return repr(masked(self))


def with_masks(job: Job[Any], **masks: Any) -> Job[Any]:
    """Return a job for which `masked` shows these values in place of its fields."""
    fields = asdict(job)
    fields["masks"] = {**fields.get("masks", {}), **masks}
    return _JobWithSecrets(**fields)


def masked(job: Job[Any]) -> Job[Any]:
    """Return a job for display, without its secrets."""
    fields = asdict(job)
    fields.update(fields.pop("masks", {}))
    return Job(**fields)


def decode_job(record: JobRecord, queue: JobQueue | None, codec: Codec, kind: Any = Any) -> Job[Any]:
    """Decode a job. `kind` is the type of its result. Raises the codec's error for a result of another type."""
    if queue is None or record.state is JobState.UNKNOWN:
        return Job(record.id, JobState.UNKNOWN)

    job: Job[Any] = Job(
        record.id,
        record.state,
        record.attempt,
        error=record.error,
        task=record.task,
        queue=queue.name,
        enqueued_at=time_of(record.enqueued_ms),
        ended_at=time_of(record.ended_ms),
        attempts=tuple(map(_decode_attempt, record.attempts)),
    )

    if record.state is JobState.RUNNING:
        job = replace(job, progress=decode_value(PROGRESS, record.value))
    elif record.state is JobState.DONE:
        job = replace(job, result=decode_value(codec, record.value, kind))

    if record.secrets:
        job = with_masks(job, result=read_masked(record.value.data, record.secrets))
    if record.call:
        job = _with_arguments(job, record.call)
    if record.due_ms is not None:
        job = replace(job, due_at=time_of(shown_due_ms(record)))

    started_at = job.attempts[0].started_at if job.attempts else None
    if job.due_at and started_at and started_at < job.due_at:  # It was run ahead of the time that its call names.
        job = replace(job, due_at=started_at)
    return job


def _decode_attempt(record: AttemptRecord) -> Attempt:
    started_at = time_of(record.started_ms)
    ended_at = time_of(record.ended_ms)
    return Attempt(record.number, record.worker, started_at, ended_at, record.error, record.exception, record.traceback)


def shown_due_ms(record: JobRecord) -> int:
    """Return when a job is due, or 0 if it has no delay. The store's time counts once the job was moved in time."""
    declared_ms = read_call_or_empty(record.call).due_ms
    if record.due_ms is None:
        return declared_ms

    # A store may count the first delay from a little later than its sender did.
    is_first_delay = not record.attempts and 0 < declared_ms <= record.due_ms
    return declared_ms if is_first_delay else record.due_ms


def _with_arguments(job: Job[Any], body: bytes) -> Job[Any]:
    try:
        call = read_call(body)
        args = tuple(map(values.read, call.args))
        kwargs = {name: values.read(data) for name, data in call.kwargs.items()}
    except ValueError, RecursionError:  # The job's error says so.
        return job

    job = replace(job, args=args, kwargs=kwargs, due_at=time_of(call.due_ms))
    if not call.secret_args and not call.secret_kwargs:
        return job

    args = tuple(read_masked(data, call.secret_args.get(index, [])) for index, data in enumerate(call.args))
    kwargs = {name: read_masked(data, call.secret_kwargs.get(name, [])) for name, data in call.kwargs.items()}
    return with_masks(job, args=args, kwargs=kwargs)


def checked_state(given: JobState | str | None) -> JobState | None:
    """Return the state by which a user filters jobs, or None for all. Raises `ErrorKind.BAD_ARGUMENT`."""
    if given is None:
        return None

    states = [state for state in JobState if state is not JobState.UNKNOWN]
    if given not in states:
        step = f"Choose from {', '.join(states)}"
        raise bad_argument(f"{given!r:.80} is not the state of a job", next_step=step, field="state")

    return JobState(given)


def time_of(ms: int | None) -> datetime | None:
    """Return a time in UTC, or None for 0 and for a number that no date has."""
    if not ms:
        return None

    try:
        return datetime.fromtimestamp(ms / 1000, UTC)
    except ValueError, OverflowError, OSError:
        return None


def encode_value(codec: Codec, value: Any) -> EncodedValue:
    """Encode a job's progress, or the result of a listener. Raises the codec's error."""
    if value is None:
        return EncodedValue()
    if isinstance(value, bytes):
        return EncodedValue("bytes", encode(codec, value))
    if isinstance(value, str):
        return EncodedValue("text", encode(codec, value))
    return EncodedValue("codec", encode(codec, value))


def decode_value(codec: Codec, value: EncodedValue, kind: Any = Any) -> Any:
    """Decode a progress or a result as a type. Raises the codec's error for a value of another type."""
    if not value.encoding:
        return None
    if kind is bytes:
        return value.data
    if value.encoding == "codec":
        return decoder(codec, kind)(value.data)

    if value.encoding == TAGGED:
        decoded = values.read(value.data)
        return decoded if kind is Any else converter(kind)(decoded)

    plain = value.data if value.encoding == "bytes" else value.data.decode()
    return plain if kind is Any else msgspec.convert(plain, kind)


def result_of[T](job: Job[T], waited: float) -> T | None:
    """The result of a job that was waited for. Raises as `App.job_result`."""
    match job.state:
        case JobState.DONE:
            return job.result
        case JobState.FAILED:
            step = "Fix the cause, and retry the job with `oms dead-letter redrive`"
            if EXPIRED in (job.error or ""):
                step = "Fix the cause, and enqueue the job again"
            elif tells_of_drop(job.error):
                step = "Enqueue it again if you still need it"
            raise OMSRemoteException(Code.SERVER_ERROR, f"the job {job.id} has failed: {job.error}", next_step=step)
        case JobState.CANCELLED:
            raise OMSRemoteException(
                Code.SERVER_ERROR, f"the job {job.id} was cancelled", next_step="Enqueue it again if you still need it"
            )
        case JobState.UNKNOWN:
            step = "Check the id; a job is forgotten keep_results seconds after its end"
            raise error(Code.DESTINATION_NOT_FOUND, f"the job {job.id} is unknown", next_step=step)
    raise _timeout_error(job, waited)


def _timeout_error(job: Job[Any], waited: float) -> OMSRuntimeException:
    from openmessaging.tasks.context import current_job  # That module imports this one.

    if job.state is not JobState.RUNNING and current_job().id:
        text = f"the job {job.id} is still {job.state}, and the job that waits for it holds a slot that it may need"
        step = INSTEAD_OF_WAITING
    else:
        step = "Wait again, and check that a worker runs"
        text = f"the job {job.id} is still {job.state} after {waited:g} s"

    if job.error:
        text += f", and its last attempt has failed: {job.error}"
    return error(Code.REQUEST_TIMEOUT, text, next_step=step)
