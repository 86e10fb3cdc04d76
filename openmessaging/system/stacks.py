"""The stacks of other threads, for watchdogs."""

from __future__ import annotations

import gc
import operator
import sys
from types import FrameType
from typing import Any


def current_frames() -> dict[int, FrameType]:
    """The current frame of each thread, by its id. Use it instead of `sys._current_frames`.

    Python 3.11 may collect garbage inside that call, while it holds the lock on its list of threads. The process then
    freezes for good if a `threading.local` is freed, or if a finalizer lets a thread start or end.
    """
    if sys.version_info >= (3, 12) or not gc.isenabled():
        return sys._current_frames()
    # No bytecode runs between the three, so no other thread and no signal handler finds the collector off.
    calls: tuple[Any, ...] = (gc.disable, sys._current_frames, gc.enable)
    frames: dict[int, FrameType]
    _, frames, _ = map(operator.call, calls)
    return frames


def is_in_debugger(frame: FrameType | None) -> bool:
    """Return whether the thread with this current frame waits at a breakpoint."""
    while frame is not None:
        if frame.f_globals.get("__name__") in ("pdb", "bdb") or frame.f_code.co_name == "do_wait_suspend":  # IDEs
            return True
        frame = frame.f_back
    return False
