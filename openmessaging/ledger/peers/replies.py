"""The connections on which followers answer, read by the thread that waits for the answer.

A thread that has sent entries has nothing to do until they are acknowledged. If another thread read the
acknowledgement and woke it, each commit would cost two more thread switches, about as much as a fast sync.
"""

from __future__ import annotations

import selectors
import socket
import threading
import time
from collections.abc import Callable

from openmessaging.ledger.peers.frames import FrameReader
from openmessaging.ledger.peers.outgoing import WOULD_BLOCK

_PAUSE = 0.005
"""Seconds that a reply may lie unread after a caller has left, and that a caller may overlook other news."""
_SHORTEST_PAUSE = 0.0005
"""The minimum wait in seconds, which prevents a busy loop once a deadline has passed."""


class Replies:
    """A set of connections that one thread at a time reads: a caller of `wait`, or else the caller of `read_idle`."""

    def __init__(self, deliver: Callable[[str, bytes], None]) -> None:
        self._deliver = deliver
        self._selector = selectors.DefaultSelector()
        self._reading = threading.RLock()  # it knows its owner, wherever Ctrl-C strikes
        self._reads = 0
        self._read_done = threading.Condition()
        self._sleepers = 0
        self._wanted = False

    def serve(self, connection: socket.socket, sender: str, ended: threading.Event) -> None:
        """Have a connection read, and block until `ended` is set, which its end does too."""
        connection.setblocking(False)
        self._selector.register(connection, selectors.EVENT_READ, (connection, sender, FrameReader(), ended))
        try:
            ended.wait()
        finally:
            self._selector.unregister(connection)
            self._wanted = True
            with self._reading:  # the caller closes the socket, which nobody must be reading then
                pass

    def wait(self, done: Callable[[], bool], deadline: float) -> bool:
        """Process followers' replies until `done()` is true or the deadline (monotonic) passes; returns `done()`."""
        self._wanted = True  # also if `read_idle` has delivered the reply, or it would go on doing so
        left = deadline - time.monotonic()
        while not done():
            self._wanted = True
            reads, pause = self._reads, min(max(left, _SHORTEST_PAUSE), _PAUSE)
            if not self._read(pause, done):
                with self._read_done:
                    self._sleepers += 1
                    if reads == self._reads and not done():
                        self._read_done.wait(pause)
                    self._sleepers -= 1
            if (left := deadline - time.monotonic()) <= 0:
                return done()
        return True

    def read_idle(self, seconds: float) -> None:
        """Read replies for at most this long, but leave them to callers of `wait` while there are any."""
        if self._wanted or not self._read(seconds, lambda: False):
            self._wanted = False
            time.sleep(_PAUSE)

    def close(self) -> None:
        """Release the selector, after all connections have ended."""
        with self._reading:
            self._selector.close()

    def _read(self, seconds: float, done: Callable[[], bool]) -> bool:
        """Deliver the replies that arrive next; False if another thread is doing so."""
        try:
            if not self._reading.acquire(blocking=False):
                return False
            if not done():  # the previous reader may have just delivered the reply
                for key, _ in self._selector.select(seconds):
                    self._receive(*key.data)
        except OSError, ValueError:  # the selector is closed, or empty on Windows
            time.sleep(seconds)
        finally:
            try:  # noqa: SIM105 - a call of `suppress` could itself be interrupted, and leave the lock held
                self._reading.release()
            except RuntimeError:
                pass
        self._reads += 1
        if self._sleepers:
            with self._read_done:
                self._read_done.notify_all()
        return True

    def _receive(self, connection: socket.socket, sender: str, reader: FrameReader, ended: threading.Event) -> None:
        try:
            payloads = reader.feed(connection.recv(16 << 10))  # a whole TLS record, so that none stays half read
        except WOULD_BLOCK:
            return
        except OSError:
            ended.set()
            return
        for payload in payloads:
            self._deliver(sender, payload)
