"""A job's state, and how it follows from the records that workers write. Nothing here does I/O."""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum
from typing import Any, Generic, TypeVar

import msgspec
from msgspec.structs import asdict, astuple, replace

from openmessaging.app.jobs import values
from openmessaging.app.jobs.annotations import converter
from openmessaging.app.jobs.format import REQUEUES, SecretPaths
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.formats.codec import Codec, JsonCodec, decoder, encode
from openmessaging.model.message import Message

T = TypeVar("T")
PROPERTY = "job"
"""The property of a record that holds its `Report`, as JSON. The record's key is the job's id."""
PROGRESS = JsonCodec()
TAGGED = "tagged"
"""`Report.body` of the result of a task."""
NO_TIME = 1e-9
"""`Report.lasts` of a record that lapses at once. 0 would keep a dead letter's job for the longest time."""
LOST = "its worker has stopped without ending it"
EXPIRED = "its ttl has ended before the next attempt"


class JobState(StrEnum):
    """Where a job is. The members equal their names in lower case."""

    WAITING = "waiting"
    """In the queue, or delayed."""
    RUNNING = "running"
    RETRYING = "retrying"
    """An attempt has failed or its worker has died, and another will follow."""
    DONE = "done"
    FAILED = "failed"
    """It is a dead letter, which a redrive makes wait again. Or its `ttl` has ended between two attempts."""
    CANCELLED = "cancelled"
    UNKNOWN = "unknown"
    """Never sent, removed before it ran (by its `ttl` or a purge), or ended more than `keep_results` ago."""


ENDED = frozenset((JobState.DONE, JobState.FAILED, JobState.CANCELLED))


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
    """How the body is written: `bytes`, `text`, `codec` or `tagged`; empty for None."""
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


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A job's latest state in an index, with the offset of its full record."""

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

    def has_lapsed(self, now_ms: int) -> bool:
        """Whether the state no longer holds."""
        return 0 < self.until_ms <= now_ms


_read_report = msgspec.json.Decoder(Report).decode


def report_of(record: Message) -> Report | None:
    """The report of a record; None for a message that something else has sent to the queue."""
    try:
        return _read_report((record.record.properties or {})[PROPERTY])
    except (KeyError, TypeError, msgspec.DecodeError):
        return None


def redrives_of(message: Message) -> int:
    """How often a job's attempts have begun anew: it was sent back from the dead letters, or on to another worker."""
    properties = message.record.properties or {}
    return sum(count for name in (REDRIVES, REQUEUES) if isinstance(count := properties.get(name), int))


def after(old: Entry | None, new: Entry) -> Entry:
    """The entry of a job after one more record.

    The newest record does not always win: a worker that has lost its lease may write after its successor.
    """
    if old is None or new.state is JobState.DONE:
        return new
    if old.state is JobState.DONE:
        return old
    if new.state is JobState.CANCELLED:
        # A running job may still finish before its worker hears of the request.
        return replace(old, cancelling=True) if not new.attempt and old.state is JobState.RUNNING else new
    if old.state is JobState.CANCELLED or (new.redrives, new.attempt) < (old.redrives, old.attempt):
        return old
    if not old.cancelling:
        return new
    if new.state is JobState.RUNNING and (new.redrives, new.attempt) == (old.redrives, old.attempt):
        return replace(new, cancelling=True)
    return replace(new, state=JobState.CANCELLED, until_ms=0)


def written(codec: Codec, value: Any) -> tuple[str, bytes]:
    """How a result is written, and its bytes. Raises the codec's error."""
    if value is None:
        return "", b""
    return "bytes" if isinstance(value, bytes) else "text" if isinstance(value, str) else "codec", encode(codec, value)


def value_of(codec: Codec, how: str, body: bytes, kind: Any = Any) -> Any:
    """The inverse of `written`, as a value of a type. Raises the codec's error for another type."""
    if not how:
        return None
    if how == TAGGED:
        return body if kind is bytes else converter(kind)(values.read(body))
    if how == "codec":
        return decoder(codec, kind)(body)
    value = body if how == "bytes" else body.decode()
    return body if kind is bytes else value if kind is Any else msgspec.convert(value, kind)
