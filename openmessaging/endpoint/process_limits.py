"""Resource limits of the process. Some file descriptors are reserved for the store."""

from __future__ import annotations

import logging
import sys

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.system.machine import limit

logger = logging.getLogger("openmessaging.server")
RESERVE = 256
"""File descriptors that clients cannot use."""

ADDRESS_SPACE_BYTES = 768 << 20
"""Bytes of address space that a server needs. Each thread reserves 8 MiB and uses little of it."""


class SocketBudget:
    """Limits client sockets to what the file descriptor limit allows.

    Args:
        files: the process's descriptor limit; None: unlimited.
    """

    def __init__(self, files: int | None) -> None:
        self._files = files
        self.limit = sys.maxsize if files is None else max(files - RESERVE, files // 2)
        """Maximum number of clients."""
        self.taken = 0
        """Current number of clients."""
        self._warned = False

    def enter(self) -> bool:
        """Take a slot; return False if none is free."""
        if self.taken >= self.limit:
            if not self._warned:
                self._warned = True
                step = "Raise that limit: `ulimit -n`, or LimitNOFILE of systemd"
                text = "no room for more than %s clients: this process may open %s files. %s"
                logger.warning(text, f"{self.limit:,}", f"{self._files:,}", step)
            return False
        self.taken += 1
        return True

    def leave(self) -> None:
        """Free a slot."""
        self.taken -= 1
        if self.taken < self.limit // 2:
            self._warned = False


def check_memory() -> None:
    """Log a warning if the address space limit is too low."""
    soft = limit("AS")
    if soft is not None and soft < ADDRESS_SPACE_BYTES:
        step = "Raise it, and limit resident memory instead: MemoryMax of systemd, or of the container"
        text = "this process may use %s MiB of address space (ulimit -v), and needs %s for large messages. %s"
        logger.warning(text, soft >> 20, ADDRESS_SPACE_BYTES >> 20, step)


def full(count: int) -> OMSRuntimeException:
    """Build the error for a client over the connection limit."""
    step = "Try again later, or another host; the server's log explains how to raise the limit"
    reason = f"{count:,} clients are connected, and there is no room for more"
    return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step, kind=ErrorKind.LIMIT_REACHED)
