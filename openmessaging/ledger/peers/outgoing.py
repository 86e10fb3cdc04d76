"""A connection on which this node sends to a peer."""

from __future__ import annotations

import selectors
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from openmessaging.ledger.peers import handshake
from openmessaging.ledger.peers.dialler import STALL_TIMEOUT, Dialler, reason_of
from openmessaging.system.clock import Flag
from openmessaging.system.supervisor import SupervisedThread

WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
MAX_BACKLOG_BYTES = 32 << 20
"""With this much unsent, further frames are dropped. Raft's flow control normally keeps far below it."""
_WRITE_BYTES = 1 << 20
_REDIAL_AFTER = 0.05
_CHECK_INTERVAL = 0.2


class Outgoing:
    """One connection from dialling to its end. The caller of `send` writes to the socket itself; the connection's
    thread dials, and writes only what the socket could not take at once.

    `report` is called with None when the peer has accepted, or with the reason why dialling failed.
    """

    def __init__(
        self, own: handshake.Identity, peer: str, address: str, channel: int, report: Callable[[str | None], None]
    ) -> None:
        self.address = address
        self.ended = False
        """Whether the connection is gone, and the next may be dialled."""
        self._lock = threading.Lock()
        self._dialler = Dialler(own, address)
        self._socket: socket.socket | None = None
        self._open = False
        self._stopped = False
        self._backlog: deque[memoryview] = deque()
        self._backlog_bytes = 0
        self._wake = Flag()
        self._report = report
        self._thread = SupervisedThread("peer-out", partial(self._run, own, peer, channel), on_failure=self._on_failure)
        self._thread.start()

    def send(self, frame: list[bytes]) -> None:
        """Send the pieces of a frame, or drop them. Never blocks."""
        with self._lock:
            sent = 0
            if self._open and not self._backlog and len(frame) == 1:
                assert self._socket is not None
                try:
                    sent = self._socket.send(frame[0])
                except OSError:  # full or broken: the thread finds out which
                    sent = 0
                if sent == len(frame[0]):
                    return
            if self._backlog_bytes < MAX_BACKLOG_BYTES:
                self._backlog.extend(memoryview(piece)[sent:] for piece in frame)
                self._backlog_bytes += sum(map(len, frame)) - sent
                self._wake.set()

    def is_open(self) -> bool:
        """Whether the peer has accepted the connection and not closed it since."""
        with self._lock:
            if not self._open or self._socket is None or self._backlog:
                return self._open
            try:
                self._socket.recv(1)  # the peer sends nothing, so this returns only at the end
            except OSError as failure:
                return isinstance(failure, WOULD_BLOCK)
            return False

    def stop(self) -> None:
        """Begin to close the connection. Never blocks."""
        self._stopped = True
        self._dialler.interrupt()
        self._wake.set()

    def join(self) -> None:
        """Wait until the connection has ended."""
        self._thread.join()

    def _run(self, own: handshake.Identity, peer: str, channel: int) -> None:
        try:
            connection = self._dial(own, peer, channel)
        except (OSError, ValueError) as failure:  # ValueError: a host name that cannot be encoded
            if not self._stopped:
                self._report(f"{self.address}: {reason_of(failure)}")
                time.sleep(_REDIAL_AFTER)
        else:
            self._report(None)
            with suppress(OSError):  # Raft repeats what was lost, on the next connection
                self._serve(connection)
        finally:
            with self._lock:
                self._open = False
                self._backlog.clear()
                self._dialler.close()
        self.ended = True

    def _on_failure(self, failure: BaseException) -> None:
        """Make way for a new connection, since this one may have written half a frame."""
        self._report(f"{self.address}: the connection failed with {type(failure).__name__}")
        time.sleep(_REDIAL_AFTER)
        self.ended = True

    def _dial(self, own: handshake.Identity, peer: str, channel: int) -> socket.socket:
        connection = self._socket = self._dialler.connect()
        handshake.introduce(connection, own, peer, channel)
        connection.setblocking(False)
        self._open = True
        return connection

    def _serve(self, connection: socket.socket) -> None:
        with selectors.DefaultSelector() as writable:
            writable.register(connection, selectors.EVENT_WRITE)
            while not self._stopped:
                if self._backlog:
                    if not writable.select(STALL_TIMEOUT):
                        return
                    with suppress(*WOULD_BLOCK):
                        self._write_backlog(connection)
                elif not self._wake.wait(_CHECK_INTERVAL) and not self.is_open():
                    # Followers say nothing to each other between elections. Without this check, the first vote
                    # request would be lost on the connection to a process that has since been restarted.
                    return

    def _write_backlog(self, connection: socket.socket) -> None:
        first = self._backlog[0]
        sent = connection.send(first[:_WRITE_BYTES])  # nobody else writes while there is a backlog
        with self._lock:
            self._backlog_bytes -= sent
            if sent == len(first):
                self._backlog.popleft()
            else:
                self._backlog[0] = first[sent:]
