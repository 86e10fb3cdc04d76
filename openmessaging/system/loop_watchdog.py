"""A watchdog thread that detects blocked event loops and logs the blocking line.

Periodic tasks report a heartbeat. When one is half an interval late, the thread runs the task's thread-safe fallback.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import sysconfig
import threading
from collections.abc import Callable
from time import monotonic
from types import FrameType

from openmessaging.system.fork import at_fork
from openmessaging.system.stacks import is_in_debugger
from openmessaging.system.supervisor import SupervisedThread

logger = logging.getLogger("openmessaging")
OVERDUE = 1.5
"""Intervals without a heartbeat after which a loop counts as blocked."""
_LIBRARY = sysconfig.get_path("stdlib")
_OURS = os.path.dirname(os.path.dirname(__file__))


class Beat:
    """The heartbeat of a periodic task in the running loop.

    Args:
        interval: seconds.
        meanwhile: called by another thread, as often, while the loop stalls.
    """

    def __init__(self, interval: float, meanwhile: Callable[[], object]) -> None:
        self.interval = interval
        self.meanwhile = meanwhile
        self.loop = asyncio.get_running_loop()
        self.thread = threading.get_ident()
        self.last = self.done = monotonic()
        _watch.add(self)

    def beat(self) -> None:
        """Record a heartbeat."""
        self.last = self.done = monotonic()
        self.thread = threading.get_ident()

    def stop(self) -> None:
        """Stop watching this task."""
        _watch.remove(self)


class _Watch:
    """One thread for all loops of a process, while there is something to watch."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._changed = threading.Event()
        self._beats: dict[Beat, None] = {}
        self._thread: threading.Thread | None = None
        self._logged: dict[asyncio.AbstractEventLoop, float] = {}
        """When each blocked loop was last reported."""

    def add(self, beat: Beat) -> None:
        with self._mutex:
            self._beats[beat] = None
            if self._thread is None:
                self._thread = SupervisedThread("loop-watchdog", self._run)
                self._thread.start()
        self._changed.set()

    def remove(self, beat: Beat) -> None:
        with self._mutex:
            self._beats.pop(beat, None)
        self._changed.set()

    def _run(self) -> None:
        while True:
            with self._mutex:
                beats = list(self._beats)
                if not beats:
                    self._thread = None
                    self._logged.clear()
                    return
            pause = min(beat.interval for beat in beats) / 4
            begun = monotonic()
            if self._changed.wait(pause):
                self._changed.clear()
                continue
            if monotonic() - begun > 2 * pause + 0.1:  # the whole process was suspended, not blocked
                continue
            for beat in beats:
                self._check(beat)

    def _check(self, beat: Beat) -> None:
        now = monotonic()
        if now - beat.done < beat.interval * OVERDUE or not beat.loop.is_running():
            return

        frame = sys._current_frames().get(beat.thread)
        if self._logged.get(beat.loop, 0.0) < beat.last and not is_in_debugger(frame):
            self._logged[beat.loop] = now
            text = "the event loop has stalled for %.1f s, and nothing else is handled: something blocks it, %s"
            step = "Make it a plain function in an app, or call what blocks with `await asyncio.to_thread(...)`"
            logger.warning(f"{text}. {step}", now - beat.last, place_of(frame))
        beat.done = now - beat.interval * (OVERDUE - 1)  # again in an interval
        try:
            beat.meanwhile()
        except Exception:
            logger.warning("the fallback for a blocked event loop failed", exc_info=True)


def place_of(frame: FrameType | None) -> str:
    """Describe the innermost frame outside the standard library and this package."""
    at = frame
    while at is not None and at.f_code.co_filename.startswith((_LIBRARY, _OURS, "<frozen")):
        at = at.f_back
    at = at or frame
    if at is None:
        return "at an unknown place"
    return f"{at.f_code.co_filename}, line {at.f_lineno}, in {at.f_code.co_name}"


_watch = _Watch()


def _forget() -> None:
    """Reset the watchdog in a forked child."""
    global _watch
    _watch = _Watch()


at_fork(after_in_child=_forget)
