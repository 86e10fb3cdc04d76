"""Measures, signals and ends processes together with their descendants."""

import signal
import subprocess
import time
from collections.abc import Iterable
from contextlib import suppress

import psutil

type Root = subprocess.Popen[bytes]


def cpu_seconds_of(roots: Iterable[Root]) -> float:
    """The CPU time of processes and their descendants so far, including those that have ended."""
    total = 0.0
    for process in _trees(roots):
        # This is the id that clock_getcpuclockid gives on Linux. The times in /proc have steps of 10 ms.
        clock = (~process.pid << 3) | 2
        with suppress(OSError, psutil.NoSuchProcess):  # It has just ended, and its parent counts it from now on.
            times = process.cpu_times()
            total += time.clock_gettime(clock) + times.children_user + times.children_system
    return total


def send_signal(roots: Iterable[Root], number: int) -> None:
    """Send a signal to processes and their descendants."""
    _signal_each(_trees(roots), number)


def end(root: Root) -> None:
    """End a process and its descendants. It gets a second to close its store, which frees shared memory."""
    processes = _trees([root])
    root.terminate()
    with suppress(subprocess.TimeoutExpired):
        root.wait(1)
    _signal_each(processes, signal.SIGKILL)


def _trees(roots: Iterable[Root]) -> list[psutil.Process]:
    found = []
    for root in roots:
        if root.poll() is None:
            process = psutil.Process(root.pid)
            found += [process, *process.children(recursive=True)]
    return found


def _signal_each(processes: list[psutil.Process], number: int) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
