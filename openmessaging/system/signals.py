"""SIGTERM and SIGINT: the first starts a graceful shutdown, a second ends the process."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterator
from functools import partial
from time import monotonic
from types import FrameType
from typing import Any, NoReturn, Self

from openmessaging.system.fork import at_fork
from openmessaging.system.supervisor import detach_thread

logger = logging.getLogger("openmessaging.app")
SIGNALS = tuple(getattr(signal, name) for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name))
"""The signals that ask a process to stop. On Windows, Ctrl-Break is the only one that can be sent to a single child."""
SAME = 0.1
"""Signals within this many seconds count as one: a terminal sends Ctrl-C to all foreground processes, and some (such as
npm) also forward it to their children."""
BLOCKED = 1.5
"""After the grace period, an event loop that does not respond for this many seconds counts as blocked."""


def end_by(number: int, _: FrameType | None = None) -> NoReturn:
    """End this process by the signal, or by its exit code as PID 1 of a container, where default actions are
    ignored."""
    with contextlib.suppress(OSError, ValueError):  # SIGKILL has no handler, and only the main thread may set one
        signal.signal(number, signal.SIG_DFL)
    if os.name == "posix":  # Windows would make the bare number the exit code
        os.kill(os.getpid(), number)
    os._exit(128 + number)


def stop_once(number: int) -> None:
    """Begin a graceful shutdown, unless a signal from the terminal or systemd has already begun one."""
    if not Signals.has_come:
        if os.name == "posix":
            os.kill(os.getpid(), number)
        else:  # where `os.kill` ends a process without calling its handler
            signal.raise_signal(number)


@contextlib.contextmanager
def passed_on(to: Callable[[int], object]) -> Iterator[None]:
    """Inside the block, give the other signals that people send, and that an app may handle, to a function."""
    is_possible = os.name == "posix" and threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2) if is_possible else ()
    heeded = [each for each in numbers if signal.getsignal(each) != signal.SIG_IGN]  # not so under nohup
    before = {each: signal.signal(each, lambda number, _: to(number)) for each in heeded}
    try:
        yield
    finally:
        for each, handler in before.items():
            signal.signal(each, signal.SIG_DFL if handler is None else handler)


class Signals:
    """Context manager: the first SIGTERM or SIGINT calls `first`; a second calls `last` and ends the process.

    Does nothing outside the main thread.
    """

    has_come = False
    """Whether this process has had a signal since it last entered such a block."""

    def __init__(
        self,
        first: Callable[[int], object],
        last: Callable[[], object] = lambda: None,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        self._clock = clock
        self._first = first
        self._last = last
        self._since: float | None = None
        self._before: dict[signal.Signals, Any] = {}

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            Signals.has_come = False
            _installed.append(self)
            for each in SIGNALS:
                self._before[each] = signal.getsignal(each)
                self._install(each)
        return self

    def __exit__(self, *_: object) -> None:
        if self in _installed:
            _installed.remove(self)
        while self._before:
            each, handler = self._before.popitem()
            self._remove(each)
            signal.signal(each, signal.SIG_DFL if handler is None else handler)

    def _install(self, number: signal.Signals) -> None:
        signal.signal(number, self._on_signal)

    def _remove(self, number: signal.Signals) -> None:
        """Hook for a subclass to undo `_install`."""

    def _on_signal(self, number: int, _: FrameType | None) -> None:
        if self._since is None:
            self._since, Signals.has_come = self._clock(), True
            self._first(number)
        elif self._clock() - self._since > SAME:
            self._last()
            end_by(number)


class StopSignals(Signals):
    """The first SIGTERM or SIGINT sets `came`; a second ends the process even if the event loop is blocked.

    Args:
        grace: seconds after the first signal from which a blocked loop ends the process, until `relax`. None: never.
    """

    def __init__(self, grace: float | None = None) -> None:
        super().__init__(self._begin)
        self.came = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._grace = grace
        self._relaxed = threading.Event()

    def relax(self) -> None:
        """Stop watching for a blocked loop, once all listeners have stopped."""
        self._relaxed.set()

    def __exit__(self, *_: object) -> None:
        self.relax()
        super().__exit__()

    def _install(self, number: signal.Signals) -> None:
        with contextlib.suppress(NotImplementedError):  # Windows, whose loops are woken by signals anyhow
            self._loop.add_signal_handler(number, _woken)
        super()._install(number)

    def _remove(self, number: signal.Signals) -> None:
        with contextlib.suppress(NotImplementedError):
            self._loop.remove_signal_handler(number)

    def _begin(self, number: int) -> None:
        self._loop.call_soon_threadsafe(self.came.set)
        if self._grace is not None:
            detach_thread("shutdown-guard", partial(self._guard, number, self._grace))

    def _guard(self, number: int, grace: float) -> None:
        """End the process if its event loop is blocked and so cannot shut down."""
        while not self._relaxed.wait(grace):
            grace = BLOCKED
            answered = threading.Event()
            self._loop.call_soon_threadsafe(answered.set)
            if not answered.wait(BLOCKED) and not self._relaxed.is_set():
                logger.error(
                    "a coroutine blocks the event loop past the grace period: exiting. Messages in flight are "
                    "delivered again. Write functions that block as `def`, which run in threads"
                )
                os._exit(128 + number)


def _woken() -> None:
    """Only wakes the event loop; the real signal handler has already run."""


_installed: list[Signals] = []
_forking = threading.local()


def _before_fork() -> None:
    """Hold the signals back, or one that is sent to the child at once would still meet the parent's handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS) if _installed else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    """Give a child the signal handling of a plain program, so that `terminate()` ends it."""
    while _installed:
        before = _installed.pop()._before
        while before:
            number, handler = before.popitem()
            if number == signal.SIGINT and callable(handler):  # that of `asyncio.run` acts on the parent's loop
                handler = signal.default_int_handler
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        signal.set_wakeup_fd(-1)  # the parent's event loop reads it
    _after_fork()


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
