"""The store's lock file. It names the owning process, and the OS releases it when that process dies."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.system import ownership
from openmessaging.system.clock import Clock, SystemClock
from openmessaging.system.files import lock
from openmessaging.system.fork import keep_private

LOCK = ownership.LOCK


class StoreLock:
    """The lock of a store's directory, held until `release` or the end of the process."""

    def __init__(self, descriptor: int, path: str) -> None:
        self._descriptor = descriptor
        self.path = path
        keep_private(self)

    def fileno(self) -> int:
        """Return the file descriptor of the lock file, or -1 after `release`."""
        return self._descriptor

    @classmethod
    def acquire(cls, directory: str, clock: Clock | None = None) -> StoreLock:
        """Take the lock of a directory, without waiting.

        A lock file that a dead process left behind does not matter, because only the operating system's lock counts.

        Args:
            directory: The store's directory. It is created if it is missing.
            clock: The source of the start time that is written to the lock file. Default: the system's clock.

        Raises:
            OMSRuntimeException: Another process, or this one, holds the lock (`ErrorKind.LOCKED`). The message names
                the process id and the host.
            OMSRuntimeException: The directory cannot be written (`ErrorKind.STORAGE_FAILED`).
        """
        path = os.path.join(directory, LOCK)
        try:
            ownership.make_directories(directory)
            descriptor = ownership.open_file(path, os.O_RDWR | os.O_CREAT, 0o644)
        except OSError as failure:
            raise error(
                Code.STORAGE_SERVICE_ERROR,
                f"cannot open a store in {directory}: {failure.strerror or failure}",
                next_step="Choose a directory that this user can write, or change its permissions",
            ) from failure
        try:
            lock(descriptor, wait=False)
        except OSError as failure:
            os.close(descriptor)
            raise _held(directory, path) from failure
        try:
            _write_holder(descriptor, (clock or SystemClock()).now_ms())
        except OSError as failure:
            os.close(descriptor)
            raise error(Code.STORAGE_SERVICE_ERROR, f"cannot write {path}: {failure.strerror or failure}") from failure
        return cls(descriptor, path)

    def release(self) -> None:
        """Release the lock. Safe to call twice. The file stays: removing it would let two processes in."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def is_locked(directory: str) -> bool:
    """Whether a process holds the lock of a directory. If none does, this holds it for a moment."""
    try:
        descriptor = ownership.open_file(os.path.join(directory, LOCK), os.O_RDWR)
    except OSError:
        return False

    try:
        lock(descriptor, wait=False)
    except OSError:
        return True
    finally:
        os.close(descriptor)
    return False


def holder(directory: str) -> dict[str, Any] | None:
    """The last owner's pid, host and started_ms, or None. The lock may no longer be held."""
    try:
        with open(os.path.join(directory, LOCK), "rb") as file:
            said = json.loads(file.read(4096))
    except OSError, ValueError:
        return None
    return said if isinstance(said, dict) else None


def _write_holder(descriptor: int, now_ms: int) -> None:
    text = json.dumps({"pid": os.getpid(), "host": socket.gethostname(), "started_ms": now_ms}).encode()
    os.ftruncate(descriptor, 0)
    os.lseek(descriptor, 0, os.SEEK_SET)
    os.write(descriptor, text)


def _held(directory: str, path: str) -> OMSRuntimeException:
    said = holder(directory)
    if said is None:
        who = f"another process (see {path})"
    else:
        own = said.get("pid") == os.getpid() and said.get("host") == socket.gethostname()
        who = f"process {said.get('pid')} on host {said.get('host')}" + (" (this process)" if own else "")
    next_step = "Stop that process, or choose another directory; a lock of a dead process frees itself"
    return error(
        Code.SERVICE_NOT_AVAILABLE,
        f"the store {directory} is in use by {who}",
        next_step=next_step,
        kind=ErrorKind.LOCKED,
    )
