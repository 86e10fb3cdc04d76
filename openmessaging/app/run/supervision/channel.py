"""The messages of a supervisor and its worker: lines of JSON over a socket pair, of which the worker inherits an end.

Both run the same version, so the format is no promise.
"""

from __future__ import annotations

from typing import Any

import msgspec

BEAT = 0.5
"""Seconds between a worker's heartbeats."""


class _Tagged(msgspec.Struct, frozen=True, tag=True):
    pass


class Welcome(_Tagged, frozen=True):
    """The supervisor's first message: its client name, and where the worker's `RunningCalls` are."""

    name: str
    running_calls: str


class Stop(_Tagged, frozen=True):
    """Stop as on this signal, unless one has come already."""

    signal: int


class Get(_Tagged, frozen=True):
    """A request to one of the app's HTTP endpoints, answered by `Got`."""

    number: int
    path: str


class Kept(_Tagged, frozen=True):
    """The answer to `Keep`. `failure` has the fields of a `Refusal`."""

    failure: list[Any] | None = None


class Log(_Tagged, frozen=True):
    """A log record of a store that the supervisor owns, for the app's own logging."""

    logger: str
    level: int
    text: str


class Refused(_Tagged, frozen=True):
    """The app cannot be loaded as the command line asks. `text` is for standard error."""

    text: str


class Loaded(_Tagged, frozen=True):
    """The app is imported."""

    grace: float
    limit: float | None
    """Seconds for which code outside of any call may stall the worker; None: without end."""
    is_replaceable: bool
    """False if its store is in memory, and would be lost with it."""


class Working(_Tagged, frozen=True):
    """The listeners are about to start, or have stopped. A crash in between may be a message's fault."""

    now: bool


class Failed(_Tagged, frozen=True):
    """The app itself has raised."""


class Restart(_Tagged, frozen=True):
    """The worker can no longer work and is stopping. Another should take its place."""


class StoreReplaced(_Tagged, frozen=True):
    """The store's directory has been deleted or replaced. The supervisor must exit without closing the old store."""


class BackgroundFailures(_Tagged, frozen=True):
    """How often each of the worker's background tasks has failed since the last such message."""

    counts: dict[str, int]


class JobStats(_Tagged, frozen=True):
    """The figures of the worker's jobs since its start, as the JSON of a list of `TaskStats`."""

    stats: msgspec.Raw


class Beat(_Tagged, frozen=True, omit_defaults=True):
    """A heartbeat. A thread sends it, so there is none while a call holds the GIL."""

    is_blocked: bool = False
    """Whether the event loop has not turned since the last one."""
    blocker: int | None = None
    """The slot in `RunningCalls` of the call that blocks it."""
    abandoned: str = ""
    """The reason, if calls that cannot be ended make the worker not live."""


class Got(_Tagged, frozen=True):
    """The status, content type and body for a `Get`."""

    number: int
    answer: tuple[int, str, bytes]


class Keep(_Tagged, frozen=True):
    """Own a directory's store in the worker's place. Without options: the worker no longer uses it."""

    directory: bytes
    options: dict[str, Any] | None = None


ToWorker = Welcome | Stop | Get | Kept | Log
ToSupervisor = (
    Refused | Loaded | Working | Failed | Restart | StoreReplaced | BackgroundFailures | JobStats | Beat | Got | Keep
)


def encoded(message: ToWorker | ToSupervisor) -> bytes:
    """A message as its line."""
    return msgspec.json.encode(message) + b"\n"


def printable(text: str) -> str:
    """Text that JSON can carry, even if it names a file that is not UTF-8."""
    return text.encode(errors="backslashreplace").decode()
