"""A simulated disk on which a process can die in the middle of a call."""

from __future__ import annotations

import copy
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random

from openmessaging.simulation.disk import SimulatedDisk, SimulatedFile


class ProcessDisk(SimulatedDisk):
    """The disk as one process sees it. A dead process's stack still has to unwind, so from then on every call fails."""

    def __init__(self, random: Random, kill: Callable[[], None]) -> None:
        super().__init__(random)
        self.kill_in = 0
        """The n-th change from now calls `kill` instead of completing; 0: never."""
        self.broken: str | None = None
        """With "write" or "sync", every such call fails."""
        self._kill = kill
        self._ended = False

    def end_process(self, *, power_loss: bool) -> ProcessDisk:
        """Return the disk as the next process finds it."""
        kill_in, self.kill_in = self.kill_in, 0
        self.kill()
        if power_loss:
            self.crash()
        successor = copy.copy(self)
        successor.kill_in = kill_in
        self._ended = True
        return successor

    @contextmanager
    def without_faults(self) -> Iterator[None]:
        """Let the test change the files of a dead process, whatever awaits the next one."""
        planned = self.kill_in, self.broken, self.fail_write_in, self.fail_sync_in
        self.kill_in, self.broken, self.fail_write_in, self.fail_sync_in = 0, None, 0, 0
        yield
        self.kill_in, self.broken, self.fail_write_in, self.fail_sync_in = planned

    def open(self, path: str, *, create: bool = False, read_only: bool = False) -> SimulatedFile:
        """Open a file."""
        self._check_alive()
        return super().open(path, create=create, read_only=read_only)

    def before_write(self, path: str, position: int, data: bytes, grow: int) -> int:
        """Let a fatal write store some of its sectors; the process dies when the rest fails."""
        if self.kill_in == 1:
            self.kill_in, self.fail_write_in = 2, 1
        return super().before_write(path, position, data, grow)

    def note(self, line: str, data: bytes = b"") -> None:
        """Count a change that is about to happen."""
        if self.kill_in:
            self.kill_in -= 1
            if not self.kill_in:
                self._kill()
        self._check_alive()
        self.lines.append(line)
        if self.broken and line.startswith(self.broken):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _check_alive(self) -> None:
        if self._ended:
            raise OSError(errno.EIO, "the process has ended")
