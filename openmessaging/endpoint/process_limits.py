"""Resource limits of the process. Some file descriptors are reserved for the store."""

from __future__ import annotations

import logging
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.system.machine import limit

logger = logging.getLogger("openmessaging.server")
RESERVE = 512
"""File descriptors that regular clients cannot use: for the store, a cluster's peers, and probes and admins."""
_SPARE = 32

ADDRESS_SPACE_BYTES = 768 << 20
"""Bytes of address space that a server needs. Each thread reserves 8 MiB and uses little of it."""


class SocketBudget:
    """Limits client sockets to what the file descriptor limit allows.

    Args:
        files: the process's descriptor limit; None: unlimited.
    """

    def __init__(self, files: int | None) -> None:
        self.taken = 0
        """Current number of clients."""
        self._handshakes: dict[socket.socket, None] = {}
        """The sockets that are in their TLS handshake, the oldest first."""
        self._warned = False
        self._process_files = limit("NOFILE")
        self._divide(files)

    def _divide(self, files: int | None) -> None:
        self._files = files
        self.limit = sys.maxsize if files is None else max(files - RESERVE, files // 2)
        """Maximum number of clients."""
        self.spare = _SPARE if files is None else max(2, min(_SPARE, files // 32))
        """How many sockets a listener may have beyond the limit, for probes and admins. See `admission.py`."""

    def _follow_process(self) -> None:
        """Take up a limit of open files that an operator has changed while the server runs."""
        files = limit("NOFILE")
        if files != self._process_files:
            self._process_files = files
            self._divide(files)

    def enter(self, *, may_be_spare: bool = False) -> bool:
        """Take a slot; return False if none is free."""
        if self.taken >= self.limit:
            self._follow_process()
        if self.taken >= self.limit + (self.spare if may_be_spare else 0):
            if not self._warned:
                self._warned = True
                step = (
                    "Raise that limit: `ulimit -n`, or LimitNOFILE of systemd. `oms connections` shows who holds them"
                )
                text = "no room for more than %s clients: this process may open %s files. %s"
                logger.warning(text, f"{self.limit:,}", f"{self._files:,}", step)
            return False
        self.taken += 1
        if self._handshakes:
            self._end_excess_handshakes()
        return True

    @contextmanager
    def handshake(self, client: socket.socket) -> Iterator[None]:
        """Count a socket during its TLS handshake. It is shut down if newer sockets need its room.

        Handshakes may use the free slots, and a few sockets beyond them. They take no slot away from a client.
        """
        self._handshakes[client] = None
        self._end_excess_handshakes()
        try:
            yield
        finally:
            self._handshakes.pop(client, None)

    def _end_excess_handshakes(self) -> None:
        room = max(self.limit - self.taken, 0) + 2 * self.spare
        while len(self._handshakes) > room:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            with suppress(OSError):  # The event loop owns the socket, and closes it when the handshake fails.
                oldest.shutdown(socket.SHUT_RDWR)

    def leave(self) -> None:
        """Free a slot."""
        self.taken -= 1
        if self.taken < self.limit // 2:
            self._warned = False

    def refusal(self) -> OMSRuntimeException:
        """Build the error for a client that has found no slot."""
        return no_room(f"the server has {self.taken:,} connections, as many as its limit of open files allows")


def files_needed(max_connections: int, max_http_connections: int) -> int:
    """Return the limit of open files with which every listener can reach its own limit of connections.

    The native protocol and Kafka's each have `max_connections`. A follower takes a second socket for an HTTP request.
    """
    return 2 * (max_connections + max_http_connections) + RESERVE


def check_memory() -> None:
    """Log a warning if the address space limit is too low."""
    soft = limit("AS")
    if soft is not None and soft < ADDRESS_SPACE_BYTES:
        step = "Raise it, and limit resident memory instead: MemoryMax of systemd, or of the container"
        text = "this process may use %s MiB of address space (ulimit -v), and needs %s for large messages. %s"
        logger.warning(text, soft >> 20, ADDRESS_SPACE_BYTES >> 20, step)


def no_room(cause: str) -> OMSRuntimeException:
    """Build the error for a client over a limit of connections."""
    step = "Try again later, or another host. An admin can see who holds the connections with `oms connections`"
    reason = f"{cause}, and there is no room for more"
    return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step, kind=ErrorKind.LIMIT_REACHED)
