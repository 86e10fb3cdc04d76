"""A job's state, and how it follows from the records that workers write. Nothing here does I/O."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from openmessaging.model.codec import Codec, JsonCodec, decoder, encode
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.message import Message

T = TypeVar("T")
PROPERTY = "job"
"""The property of a record that holds its `Report`, as JSON. The record's key is the job's id."""
PROGRESS = JsonCodec()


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


class Job(msgspec.Struct, Generic[T], frozen=True):
    """What is known of a job at one moment. `App.job` returns it."""

    id: str
    """The id of its message."""
    state: JobState
    attempt: int = 0
    """The number of the latest attempt; 0 before the first."""
    progress: Any = None
    """What the running attempt last gave to `JobContext.progress`."""
    result: T | None = None
    """What the listener returned, once it is done."""
    error: str | None = None
    """Why the latest attempt failed."""

    @property
    def ended(self) -> bool:
        """Whether it is done, failed or cancelled."""
        return self.state in ENDED


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of a job's state. The body of its message is the progress or the result."""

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
    """How the body is written: `bytes`, `text` or `codec`; empty for None."""
    error: str | None = None
    expires_ms: int = 0
    """When the `ttl` of the job's message ends; 0: never."""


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
    """How often a message was sent back from a dead-letter queue."""
    count = (message.record.properties or {}).get(REDRIVES)
    return count if isinstance(count, int) else 0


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
    if how == "codec":
        return decoder(codec, kind)(body)
    value = body if how == "bytes" else body.decode()
    return body if kind is bytes else value if kind is Any else msgspec.convert(value, kind)
