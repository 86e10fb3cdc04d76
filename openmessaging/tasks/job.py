"""`Job`: what a program is told of a job, decoded from the store's record. Nothing here does I/O."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Generic, TypeVar

import msgspec
from msgspec.structs import asdict, astuple, replace

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.formats.codec import Codec, JsonCodec, decoder, encode
from openmessaging.model.jobs.call import read_call
from openmessaging.model.jobs.types import ENDED, EXPIRED, TAGGED, AttemptRecord, EncodedValue, JobRecord
from openmessaging.model.jobs.types import JobState as JobState
from openmessaging.runtime.rpc import OMSRemoteException
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.annotations import converter
from openmessaging.tasks.arguments.masking import read_masked
from openmessaging.tasks.store.interface import JobQueue

T = TypeVar("T")
PROGRESS = JsonCodec()
INSTEAD_OF_WAITING = (
    "Chain the tasks as steps, as in first.step().then(second), or give the awaited task its own queue and worker"
)
RESULT_TIMEOUT = 30.0


class Attempt(msgspec.Struct, frozen=True):
    """One attempt at a job. Times are in UTC."""

    number: int
    """From 1, and again from 1 after a redrive."""
    worker: str
    """`host:pid`."""
    started_at: datetime | None
    ended_at: datetime | None = None
    """None while it runs, and if its worker has died."""
    error: str | None = None
    exception: str | None = None
    """The full name of the class of what it raised, such as `builtins.KeyError`."""
    traceback: str | None = None


class Job(msgspec.Struct, Generic[T], frozen=True):
    """What is known of a job at one moment. `App.job` returns it."""

    id: str
    """Of a listener's job, the id of its message."""
    state: JobState
    attempt: int = 0
    """The number of the latest attempt; 0 before the first."""
    progress: Any = None
    """What the running attempt last gave to `JobContext.progress`."""
    result: T | None = None
    """What the function returned, once it is done."""
    error: str | None = None
    """Why the latest attempt failed."""
    task: str | None = None
    """The name of its task. Of a listener's job, the function's name once it has begun."""
    queue: str | None = None
    """The full name of its queue."""
    args: tuple[Any, ...] = ()
    """The arguments of its task, with a dict for each object."""
    kwargs: dict[str, Any] = {}
    enqueued_at: datetime | None = None
    due_at: datetime | None = None
    """The time to which a task's job was delayed."""
    ended_at: datetime | None = None
    attempts: tuple[Attempt, ...] = ()
    """The first attempt and the latest 20, as far as their records are still kept."""

    def __eq__(self, other: object) -> bool:
        # Only the fields of 0.3.0 count, whose programs compare a job with one that they have made.
        return isinstance(other, Job) and astuple(self)[:6] == astuple(other)[:6]

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(astuple(self)[:6])

    @property
    def ended(self) -> bool:
        """Whether it is done, failed or cancelled."""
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
    return job


def _decode_attempt(record: AttemptRecord) -> Attempt:
    started_at = time_of(record.started_ms)
    ended_at = time_of(record.ended_ms)
    return Attempt(record.number, record.worker, started_at, ended_at, record.error, record.exception, record.traceback)


def _with_arguments(job: Job[Any], body: bytes) -> Job[Any]:
    try:
        call = read_call(body)
        args = tuple(map(values.read, call.args))
        kwargs = {name: values.read(data) for name, data in call.kwargs.items()}
    except (ValueError, RecursionError):  # The job's error says so.
        return job

    job = replace(job, args=args, kwargs=kwargs, due_at=time_of(call.due_ms))
    if not call.secret_args and not call.secret_kwargs:
        return job

    args = tuple(read_masked(data, call.secret_args.get(index, [])) for index, data in enumerate(call.args))
    kwargs = {name: read_masked(data, call.secret_kwargs.get(name, [])) for name, data in call.kwargs.items()}
    return with_masks(job, args=args, kwargs=kwargs)


def time_of(ms: int | None) -> datetime | None:
    """Return a time in UTC, or None for 0 and for a number that no date has."""
    if not ms:
        return None

    try:
        return datetime.fromtimestamp(ms / 1000, UTC)
    except (ValueError, OverflowError, OSError):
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


def result_of(job: Job[T], waited: float) -> T | None:
    """The result of a job that was waited for. Raises as `App.job_result`."""
    match job.state:
        case JobState.DONE:
            return job.result
        case JobState.FAILED:
            step = "Mend the cause, and send it back with `oms dead-letter redrive`"
            if EXPIRED in (job.error or ""):
                step = "Mend the cause, and send it again"
            raise OMSRemoteException(Code.SERVER_ERROR, f"the job {job.id} has failed: {job.error}", next_step=step)
        case JobState.CANCELLED:
            raise OMSRemoteException(
                Code.SERVER_ERROR, f"the job {job.id} was cancelled", next_step="Send it again if it is wanted"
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
