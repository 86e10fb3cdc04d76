"""The calls of a push consumer's listener: their time limit, those that cannot be ended, and their pace."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from operator import call
from types import FrameType, TracebackType
from typing import Any

from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.lease import MessageReceipt
from openmessaging.runtime.listener import LeasedMessage, ListenerContext

MAX_ABANDONED = 32
"""Calls that may still run after their cancellation, per queue. Beyond that no more are started."""
MAX_COPIES = 2
"""Abandoned calls of one message. One hung call gets a retry; a message that always hangs costs no more threads."""
HORIZON = 0.1
"""Seconds of work that a consumer fetches ahead: enough to hide a round trip."""
CLEANUP = (1.0, 5.0)
"""A cancelled call gets its time limit once more to end, but at least and at most these seconds."""
STOPPING_FROM = 0.8
"""The fraction of its time limit after which `JobContext.stopping` tells a job to come to an end."""


class Call(ListenerContext):
    """A running call of a listener. The listener gets it as its context."""

    since: float
    """When it began, on the dispatcher's clock."""
    now: Callable[[], float]
    """That clock."""
    wake: Callable[[], object]
    """Makes the dispatcher look at its calls."""
    limit: float
    """Its time limit in seconds."""
    results: Any
    """The dispatcher's `ResultSender`."""
    is_debugged = False
    """Whether it has come to a breakpoint in a terminal."""
    is_timed = True
    """False while its result is sent, which has a timeout of its own, and while it waits for a child process."""
    awaited: Any = None
    """The listener's coroutine, if it has one."""
    give_up_at = inf
    """When it is abandoned if it has not ended; infinite until it is interrupted."""
    failure: BaseException | None = None
    """Set if it exceeded its time limit."""
    on_lease_lost: Callable[[], object] | None = None
    """Tells the child process that runs it, if there is one."""
    is_shutting_down = False
    """Whether the worker that runs it as a job has been told to stop."""
    on_stopping: Callable[[], object] | None = None
    """Called once `is_stopping` is true, to tell a child process."""
    beside_driver: Callable[[Callable[[], None]], None] = call
    """Calls a function where the driver may be used, which with asyncio is only in the event loop."""

    def success(self, *which: LeasedMessage | MessageReceipt) -> None:
        """See `ListenerContext.success`."""
        self.beside_driver(partial(super().success, *which))

    def reject(self, which: LeasedMessage | MessageReceipt, reason: str = "") -> None:
        """See `ListenerContext.reject`."""
        self.beside_driver(partial(super().reject, which, reason))

    def is_stopping(self) -> bool:
        """Return whether the worker is shutting down, or the time limit is near. Any thread may call this."""
        return self.is_shutting_down or (self.is_timed and self.now() >= self.since + self.limit * STOPPING_FROM)

    def announce_stop(self) -> float:
        """Call `on_stopping` if that is due. Returns the time of the next check."""
        if not self.is_stopping():
            return self.since + self.limit * STOPPING_FROM

        if self.on_stopping is not None:
            self.on_stopping()
        return self.since + self.limit

    def enter_debugger(self) -> None:
        """Note that it has come to a breakpoint in a terminal, and lift its time limit."""
        self.is_debugged = True
        self.is_timed = False

    def cancel(self) -> None:
        """See `ListenerContext.cancel`."""
        self._cancelled = True
        self.wake()

    def lose_lease(self) -> None:
        """Note that one of its messages has lost its lease."""
        self._lease_lost = True
        if (tell_child := self.on_lease_lost) is not None:
            tell_child()

    def has_pending(self) -> bool:
        """Whether one of its messages has yet to be settled."""
        return any(each.leased_offset in each.lease.pending for each in self._messages)

    def release(self) -> None:
        """Return its unsettled messages to the group, without counting the delivery."""
        for each in self._messages:
            each.lease.release((each.leased_offset,))

    def time_out(self, limit: float, thread: int, who: str = "the listener") -> None:
        """Mark it as over its time limit. The failure's traceback says where its coroutine, or else `thread`, is."""
        self.failure = TimeoutError(f"{who} took longer than {limit:g} s")
        self.failure.__traceback__ = _traceback(_awaiting(self.awaited) or _stack(thread))
        self._timed_out = self._cancelled = True

    def hangs_in(self, thread: int | None) -> None:
        """Point the failure's traceback to a thread that the coroutine was waiting for."""
        if self.failure is not None and (frames := _stack(thread)):
            self.failure.__traceback__ = _traceback(frames)


def _awaiting(coroutine: Any) -> list[FrameType]:
    """The frames of a suspended coroutine, innermost first."""
    frames = []
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        frames.append(frame)
        coroutine = coroutine.cr_await
    return frames[::-1]


def _stack(thread: int | None) -> list[FrameType]:
    """The frames of a thread, innermost first."""
    frames = []
    frame = None if thread is None else sys._current_frames().get(thread)
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames


def _traceback(frames: Sequence[FrameType]) -> TracebackType | None:
    made = None
    for frame in frames:
        made = TracebackType(made, frame, frame.f_lasti, frame.f_lineno or 0)
    return made


class Abandoned:
    """The calls that were cancelled and still run: threads, and coroutines that swallow the cancellation."""

    def __init__(self) -> None:
        self._calls: list[tuple[frozenset[str | None], tuple[float, float], Callable[[], bool]]] = []

    def add(
        self, message_ids: Sequence[str | None], since: float, limit: float, is_running: Callable[[], bool]
    ) -> None:
        """Record a call that began at `since`. Not thread-safe, unlike the other methods."""
        self._calls = [
            *(each for each in self._calls if each[2]()),
            (frozenset(message_ids), (since, limit), is_running),
        ]

    def __bool__(self) -> bool:
        """Whether a call was ever abandoned."""
        return bool(self._calls)

    def copies(self, message_id: str | None) -> int:
        """How many still run with a message."""
        return sum(message_id in ids and is_running() for ids, _, is_running in self._calls)

    def overdue(self, now: float) -> Counter[float]:
        """How many still run beyond their time limit, by that limit."""
        return Counter(limit for _, (since, limit), is_running in self._calls if since + limit < now and is_running())

    def log(self, subject: str, flag: str, *, timed_out: bool) -> None:
        """Warn of the call that was added last. `flag` is what its code should check."""
        logger.warning(
            "%s is cancelled but still runs, and a thread cannot be killed. Its result is ignored%s. "
            "Give its waits a timeout, check `%s`, and do not swallow CancelledError",
            subject,
            ", and a retry may run at the same time" if timed_out else "",
            flag,
        )
        if self.is_full():
            text = "%d cancelled calls still run: no more start until one ends. Restart the process"
            logger.error(text, MAX_ABANDONED)

    def problems(self, now: float) -> list[str]:
        """Describe them for a health check."""
        found = [
            f"{count} call(s) of the listener take longer than {limit:g} s and cannot be ended"
            for limit, count in self.overdue(now).items()
        ]
        if self.is_full():
            found.append("it starts no more calls until a cancelled one ends")
        return found

    def is_full(self) -> bool:
        """Whether no more calls may be started."""
        return len(self._calls) >= MAX_ABANDONED and sum(each[2]() for each in self._calls) >= MAX_ABANDONED


class FetchSize:
    """How many messages a pull consumer fetches from a queue: those that its application takes within `HORIZON`.

    It at most doubles with a fetch, because several receivers that begin together look like one quick one.
    """

    __slots__ = ("_asked", "_came", "_count", "_first_left", "_most", "_size")

    def __init__(self, most: int) -> None:
        self._most = self._first_left = most
        self._size = self._asked = 1
        self._count = 0
        self._came = 0.0

    def fetched(self, count: int, now: float) -> bool:
        """Note what a fetch has brought. Returns whether a first fetch of the full size would have brought it."""
        self._count, self._came = count, now
        is_first = self._first_left > 0
        if is_first and count:
            self._first_left = self._first_left - count if count >= self._asked else 0
        return is_first

    def next(self, now: float, at_least: int = 1) -> int:
        """The size of a fetch that begins now, when all earlier messages are taken."""
        if count := self._count:
            self._count = 0
            self._size = calls_ahead(min(self._most, max(self._size, 2 * count)), 1, (now - self._came) / count)
        self._asked = max(self._size, at_least)
        return self._asked


def calls_ahead(most: int, concurrency: int, pace: float | None) -> int:
    """How many calls to fetch ahead, if one takes `pace` seconds: those that begin within `HORIZON`, up to `most`.

    What a slow listener leaves in the queue goes to idle consumers. A new one (None) counts as slow.
    """
    if pace is None:
        return 0
    work = HORIZON * concurrency
    return most if pace * most <= work else int(work / pace)
