"""Lets a process without standard input read from the terminal of another. Windows has no such terminals."""

from __future__ import annotations

import os
import sys
from contextlib import suppress


def input_terminal() -> str | None:
    """Return the path of the terminal that is this process's standard input, or None if that is no terminal."""
    if sys.platform != "win32":
        with suppress(OSError):
            return os.ttyname(0)
    return None


def attach_input(terminal: str) -> None:
    """Make a terminal the standard input, after waiting for any other process that has done so. Raises OSError."""
    if sys.platform != "win32":
        import fcntl

        # Job control applies only to a controlling terminal, so a process of another session may read this one.
        with open(os.open(terminal, os.O_RDWR | os.O_NOCTTY), "rb", buffering=0) as file:
            with suppress(OSError):  # Not every system can lock a device.
                fcntl.flock(file, fcntl.LOCK_EX)
            os.dup2(file.fileno(), 0)


def detach_input() -> None:
    """Make the standard input empty."""
    with open(os.devnull, "rb", buffering=0) as file:
        os.dup2(file.fileno(), 0)
