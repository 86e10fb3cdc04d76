"""The calls that run in a worker's own process, in memory that its supervisor can read while the worker is frozen."""

from __future__ import annotations

import mmap
import os
import secrets
import sys
import tempfile
from struct import Struct
from typing import NamedTuple

_SLOT = Struct("<dQ80s")
_DEADLINE, _THREAD = Struct("<d"), Struct("<Q")
SLOTS = 8_192
"""Further calls at the same time all share the last slot."""
_BYTES = SLOTS * _SLOT.size


class RunningCall(NamedTuple):
    """A running call."""

    slot: int
    deadline: float
    """On the monotonic clock, which all processes of a machine share."""
    thread: int
    """The system's id of the thread that runs it."""
    name: str


class RunningCalls:
    """A new table, or in a child process the one with the `address` that it has inherited."""

    def __init__(self, address: str | None = None) -> None:
        if sys.platform == "win32":
            self.address = address or f"openmessaging-{secrets.token_hex(16)}"
            self._memory = mmap.mmap(-1, _BYTES, self.address)
        else:
            self.address = address or str(_new_file())
            self._memory = mmap.mmap(int(self.address), _BYTES)
        self._free = list(reversed(range(SLOTS - 1)))

    def keep_from_children(self) -> None:
        """End the inheritance: processes that start from now on do not get it."""
        if sys.platform != "win32":
            os.close(int(self.address))

    def add(self, deadline: float, thread: int, name: bytes) -> int:
        """Add a call, and return its slot."""
        slot = self._free.pop() if self._free else SLOTS - 1
        _SLOT.pack_into(self._memory, slot * _SLOT.size, deadline, thread, name)
        return slot

    def move(self, slot: int, thread: int) -> None:
        """Record that a call goes on in another thread."""
        _THREAD.pack_into(self._memory, slot * _SLOT.size + _DEADLINE.size, thread)

    def remove(self, slot: int) -> None:
        """Remove a call."""
        _DEADLINE.pack_into(self._memory, slot * _SLOT.size, 0.0)
        if slot < SLOTS - 1:
            self._free.append(slot)

    def entries(self) -> list[RunningCall]:
        """The running calls."""
        return [
            RunningCall(slot, deadline, thread, name.rstrip(b"\0").decode(errors="ignore"))
            for slot, (deadline, thread, name) in enumerate(_SLOT.iter_unpack(self._memory[:]))
            if deadline
        ]


def _new_file() -> int:
    if hasattr(os, "memfd_create"):  # a container may have no directory to write to
        descriptor = os.memfd_create("openmessaging-calls")
    else:
        descriptor, path = tempfile.mkstemp()
        os.unlink(path)
    os.ftruncate(descriptor, _BYTES)
    os.set_inheritable(descriptor, True)
    return descriptor
