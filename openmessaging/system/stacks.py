"""The stacks of other threads, for watchdogs."""

from __future__ import annotations

from types import FrameType


def is_in_debugger(frame: FrameType | None) -> bool:
    """Return whether the thread with this current frame waits at a breakpoint."""
    while frame is not None:
        if frame.f_globals.get("__name__") in ("pdb", "bdb") or frame.f_code.co_name == "do_wait_suspend":  # IDEs
            return True
        frame = frame.f_back
    return False
