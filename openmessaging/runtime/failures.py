"""Formatting of exceptions, and rate limiting of failure logs."""

from __future__ import annotations

import threading
import traceback
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any

from openmessaging.model.arguments.conversion import as_given
from openmessaging.model.dead_letter import REASON_CHARACTERS, TRACEBACK_MARK, end_of
from openmessaging.runtime.intervals import INTERVALS

SHOWN = 10
"""Failures of one kind that are logged one by one in each interval."""
_MAX_KINDS = 100
"""Maximum kinds counted separately."""
_IN_CHILD = "_traceback_in_child"


def text_of(failure: BaseException) -> str:
    """The type and text of an exception; safe even if its `__str__` raises."""
    name = type(failure).__name__
    try:
        text = str(failure)
    except BaseException as worse:
        return f"{name}, whose text raises {type(worse).__name__}"
    return f"{name}: {text}" if text else name


def storable(reason: object) -> str:
    """The text of a reason, truncated, with invalid Unicode (such as undecodable file names) escaped.

    Nothing is refused, since that would hide the failure that is being reported.
    """
    if type(reason) is not str:
        if isinstance(reason, BaseException):
            reason = text_of(reason)
        elif isinstance(reason, bytes):
            reason = reason.decode(errors="backslashreplace")
        else:
            reason = "" if reason is None else str(as_given(reason))
    return reason[:REASON_CHARACTERS].encode("utf-8", "backslashreplace").decode()


def traceback_of(failure: BaseException) -> str:
    """The end of an exception's traceback, to be appended to the reason of a nack."""
    return TRACEBACK_MARK + class_and_traceback(failure)[1]


def class_and_traceback(failure: BaseException) -> tuple[str, str]:
    """The full name of an exception's class, and the end of its traceback from the first frame that is not ours."""
    kind, frames = type(failure), failure.__traceback__
    if (text := vars(failure).get(_IN_CHILD)) is not None:
        return f"{kind.__module__}.{kind.__qualname__}", end_of(text)
    while frames is not None and str(frames.tb_frame.f_globals.get("__name__")).startswith(
        ("openmessaging.", "threading")
    ):
        frames = frames.tb_next
    lines = traceback.format_exception(kind, failure, frames or failure.__traceback__)
    return f"{kind.__module__}.{kind.__qualname__}", end_of("".join(lines))


def raised_in_child(failure: Exception, text: str) -> Exception:
    """Give an exception the traceback that it had in a child process, for logs and `class_and_traceback`."""
    vars(failure)[_IN_CHILD] = text
    if text.count("\n") > 1:
        failure.add_note(f"In the child process:\n{text.rstrip()}")
    return failure


def for_log(failure: BaseException) -> BaseException:
    """An exception without the worker's frames, if it stands for one of a child process."""
    return failure.with_traceback(None) if _IN_CHILD in vars(failure) else failure


def is_debugger_quit(failure: BaseException) -> bool:
    """Return whether a call has failed because its debugger has quit."""
    return "BdbQuit" in (type(failure).__name__, type(failure.__cause__).__name__)


def is_interrupt(raised: BaseException) -> bool:
    """Whether an exception is a real Ctrl-C, which only the main thread receives."""
    return isinstance(raised, KeyboardInterrupt) and threading.current_thread() is threading.main_thread()


class LogLimiter:
    """A log rate limiter: passes the first `SHOWN` lines of each kind per `interval` and counts the rest."""

    def __init__(self, interval: float = INTERVALS.log_summary) -> None:
        self.interval = interval
        self._kinds: dict[Hashable, _Kind] = {}

    def passes(self, kind: Hashable, now: float) -> bool:
        """Whether to log a line at monotonic time `now`. Call `suppressed` first, which closes finished intervals."""
        found = self._kinds.get(kind)
        if found is None:
            if len(self._kinds) >= _MAX_KINDS:
                kind = None
            found = self._kinds.setdefault(kind, _Kind(now))
        found.count += 1
        return found.count <= SHOWN

    def suppressed(self, now: float) -> list[tuple[Any, int]]:
        """Return and reset the suppressed counts of finished intervals. The kind None collects any overflow."""
        over = [(kind, found) for kind, found in list(self._kinds.items()) if now - found.since >= self.interval]
        for kind, _ in over:
            self._kinds.pop(kind, None)
        return [(kind, found.count - SHOWN) for kind, found in over if found.count > SHOWN]


@dataclass(slots=True)
class _Kind:
    """The failures of one kind in the current interval."""

    since: float
    count: int = 0
