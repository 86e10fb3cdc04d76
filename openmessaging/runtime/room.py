"""`wait_for_room`: repeats a send that a full queue has refused, until the queue takes it or the time is over.

Senders that wait for the same queue stand in a line. Only the first one asks the broker, so a thousand of them cost it
as much as one, and they are stored in the order in which they came.
"""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterator
from concurrent import futures
from contextlib import contextmanager
from dataclasses import dataclass, field

from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.model.timing import Seconds, wait_seconds
from openmessaging.system.attempts import Attempts

_FIRST_PAUSE = 0.01
_LONGEST_PAUSE = 0.5

type _Turn = futures.Future[None]
"""A sender's place in a line. It is done once the sender is the first."""


def checked_wait(given: Seconds, name: str = "wait_for_room") -> float:
    """Convert the option to seconds. Raises `ErrorKind.BAD_ARGUMENT`."""
    if isinstance(given, bool) or (length := wait_seconds(given, name)) < 0:
        step = f"Write {name}=30 to wait for up to 30 seconds"
        raise bad_argument(f"{name}: {given!r} is not a number of seconds", next_step=step, field=name)
    return length


@dataclass
class _Line:
    refusal: OMSRuntimeException
    """The error that began the line. A sender whose time ends before its turn gets it too."""
    turns: OrderedDict[_Turn, None] = field(default_factory=OrderedDict)


class WaitingLines:
    """The senders of one connection that wait for room, by queue. Any thread and any event loop may use it."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._lines: dict[Hashable, _Line] = {}

    def send_waiting[T](self, queue: Hashable, seconds: float, send: Callable[[], T]) -> T:
        """Call `send` until it is not refused with `ErrorKind.QUEUE_FULL`, and raise that error after `seconds`."""
        attempts = Attempts(seconds, first=_FIRST_PAUSE, longest=_LONGEST_PAUSE)
        refusal = self._refusal_of(queue)
        if refusal is None:
            try:
                return send()
            except OMSRuntimeException as failure:
                refusal = _if_full(failure)

        with self._standing_in_line(queue, refusal) as turn:
            futures.wait([turn], attempts.left)
            while turn.done():
                try:
                    return send()
                except OMSRuntimeException as failure:
                    refusal = _if_full(failure)
                if not attempts.pause_thread():
                    break

        raise refusal.located(f"after waiting for {seconds:g} s")

    async def asend_waiting[T](self, queue: Hashable, seconds: float, send: Callable[[], Awaitable[T]]) -> T:
        """Do as `send_waiting`, for asyncio."""
        attempts = Attempts(seconds, first=_FIRST_PAUSE, longest=_LONGEST_PAUSE)
        refusal = self._refusal_of(queue)
        if refusal is None:
            try:
                return await send()
            except OMSRuntimeException as failure:
                refusal = _if_full(failure)

        with self._standing_in_line(queue, refusal) as turn:
            await asyncio.wait([asyncio.wrap_future(turn)], timeout=attempts.left)
            while turn.done():
                try:
                    return await send()
                except OMSRuntimeException as failure:
                    refusal = _if_full(failure)
                if not await attempts.pause():
                    break

        raise refusal.located(f"after waiting for {seconds:g} s")

    def _refusal_of(self, queue: Hashable) -> OMSRuntimeException | None:
        """Return the error for which others wait for a queue, or None if nobody waits."""
        line = self._lines.get(queue)
        return None if line is None else line.refusal

    @contextmanager
    def _standing_in_line(self, queue: Hashable, refusal: OMSRuntimeException) -> Iterator[_Turn]:
        turn: _Turn = futures.Future()
        with self._mutex:
            line = self._lines.setdefault(queue, _Line(refusal))
            line.turns[turn] = None
            self._call_first(queue, line)

        try:
            yield turn
        finally:
            with self._mutex:
                del line.turns[turn]
                self._call_first(queue, line)

    def _call_first(self, queue: Hashable, line: _Line) -> None:
        """Give the first sender of a line its turn, or end the line if it is empty."""
        first = next(iter(line.turns), None)
        if first is None:
            del self._lines[queue]
        elif not first.done():
            first.set_result(None)


def _if_full(failure: OMSRuntimeException) -> OMSRuntimeException:
    """Return the error of a full queue, and raise any other."""
    if failure.kind != ErrorKind.QUEUE_FULL:
        raise failure
    return failure
