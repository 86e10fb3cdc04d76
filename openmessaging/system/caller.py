"""Tells the code that serves a call since when its caller has been waiting."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Self

_current: ContextVar[Caller | None] = ContextVar("caller", default=None)


class Caller:
    """Someone who waits for the `with` block, with a timeout that runs from `since` on `clock`.

    Tasks that the block starts serve the caller too, but only until the block ends.
    """

    __slots__ = ("_is_waiting", "_token", "clock", "is_out_of_time", "since")

    def __init__(self, clock: Callable[[], float], since: float) -> None:
        self.clock = clock
        self.since = since
        self.is_out_of_time = False
        """Whether retries were given up because this caller's time was over."""
        self._is_waiting = False

    def __enter__(self) -> Self:
        self._is_waiting = True
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._is_waiting = False
        # The garbage collector may close a coroutine in another context, which has nothing to reset.
        if _current.get() is self:
            _current.reset(self._token)


def current_caller() -> Caller | None:
    """Return who is waiting for the running code, or None for work in the background."""
    caller = _current.get()
    return caller if caller is not None and caller._is_waiting else None
