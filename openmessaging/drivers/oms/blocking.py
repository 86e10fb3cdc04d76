"""Connections of the native protocol on blocking sockets, which threads use without an event loop.

A pool belongs to one asyncio connection, goes to the same server as the same user, and ends with it. So it never has
to find a server, or to decide that one is dead.
"""

from __future__ import annotations

import logging
import os
import secrets
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from time import monotonic
from typing import Any

import msgspec

from openmessaging.model.limits import MAX_ANSWER_BYTES
from openmessaging.system.fork import keep_private
from openmessaging.wire import Frame, FrameReader, Hello, Kind, ProtocolError, Welcome, encode_frame
from openmessaging.wire.bodies import decode_body

logger = logging.getLogger("openmessaging.driver")

POOL_SIZE = 16
"""The most sockets of one pool."""
OPEN_TIMEOUT = 5.0
"""Seconds to connect and sign in."""
OPEN_PAUSE = 30.0
"""Seconds for which a pool opens no socket after one could not be opened."""

_REQUEST = 1
"""The id of every request. A socket carries one at a time, and is closed if that is not answered."""
_READ_BYTES = 64 << 10
_TIMEOUT_SLACK = 0.01
"""Seconds by which a socket's timeout may be off, since setting it takes a system call."""
_LONGEST_TIMEOUT = 2_000_000.0
"""Sockets take at most 2^31 ms."""


class Peer(msgspec.Struct, frozen=True):
    """Where a server listens, and what must happen before HELLO."""

    family: int
    address: Any
    """As for `socket.connect`."""
    tls: ssl.SSLContext | None = None
    hostname: str | None = None
    """The name that the server's certificate must have."""
    handshake: Callable[[socket.socket], None] | None = None


class BlockingConnection:
    """A connection for one thread and one request at a time. It can be opened again after it was closed."""

    def __init__(self) -> None:
        self.sock: socket.socket | None = None
        self.channel_id = ""
        self.is_calling = False
        """Whether its latest request is a CALL."""
        self.was_used = False
        """Whether it has carried a request since the last heartbeat."""
        self._reader = FrameReader(MAX_ANSWER_BYTES)
        self._closing = threading.RLock()
        """Keeps `interrupt` from hitting a descriptor that was closed and reused."""

    def open(self, peer: Peer, hello: Hello, deadline: float) -> Welcome:
        """Connect and sign in by a monotonic deadline. Raises OSError or ProtocolError; the caller must then close."""
        self.channel_id = hello.channel
        self._reader = FrameReader(MAX_ANSWER_BYTES)

        self.sock = socket.socket(peer.family)
        if peer.family in (socket.AF_INET, socket.AF_INET6):
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if peer.tls is not None:
            self.sock = peer.tls.wrap_socket(self.sock, server_hostname=peer.hostname)
        keep_private(self.sock)

        self._socket_until(deadline).connect(peer.address)
        if peer.handshake is not None:
            peer.handshake(self.sock)

        answer = self.request(Kind.HELLO, hello.encoded(), deadline)
        if answer.kind != Kind.WELCOME:
            raise ConnectionRefusedError("the server has refused the connection")

        welcome: Welcome = decode_body(answer.kind, answer.body)
        self._reader.max_bytes = max(welcome.max_frame_bytes, MAX_ANSWER_BYTES)
        return welcome

    def request(self, kind: int, body: bytes, deadline: float) -> Frame:
        """Send a request and return the frame that answers it, which may be an ERROR.

        Raises TimeoutError at the monotonic deadline, another OSError or ProtocolError if the connection breaks. Any
        exception, Ctrl-C included, closes the connection, so that no later request gets this one's answer.
        """
        self.was_used = True
        self.is_calling = kind == Kind.CALL
        try:
            self._socket_until(deadline).sendall(encode_frame(kind, _REQUEST, body))
            while True:
                for frame in self._read(self._socket_until(deadline)):
                    if frame.request == _REQUEST:
                        return frame
                    self._handle_unsolicited(frame, deadline)
        except BaseException:
            self.close()
            raise

    def keep_alive(self) -> None:
        """Show the server that an idle connection lives, and discard its PINGs. Never waits; closes a broken one."""
        if self.sock is None:
            return

        try:
            self.sock.setblocking(False)
            self.sock.sendall(encode_frame(Kind.PONG, 0))
            with suppress(BlockingIOError, ssl.SSLWantReadError):
                while True:
                    self._read(self.sock)
        except OSError, ProtocolError:
            self.close()

    def interrupt(self) -> None:
        """Break the connection under the thread that is using it."""
        with self._closing, suppress(OSError):
            if self.sock is not None:
                # `SSLSocket.shutdown` first turns off encryption, while the other thread may still be writing.
                socket.socket.shutdown(self.sock, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket, if there is one."""
        closing = self.sock
        self.sock = None
        if closing is not None:
            with self._closing:
                closing.close()

    def _socket_until(self, deadline: float) -> socket.socket:
        """Return the socket, with a timeout that ends at the deadline."""
        if self.sock is None:
            raise ConnectionResetError("the connection is closed")

        left = min(deadline - monotonic(), _LONGEST_TIMEOUT)
        if left <= 0:
            raise TimeoutError

        current = self.sock.gettimeout()
        if not current or abs(current - left) > _TIMEOUT_SLACK:
            self.sock.settimeout(left)
        return self.sock

    def _read(self, source: socket.socket) -> list[Frame]:
        data = source.recv(_READ_BYTES)
        if not data:
            raise ConnectionResetError("the server closed the connection")
        return self._reader.feed(data)

    def _handle_unsolicited(self, frame: Frame, deadline: float) -> None:
        if frame.kind == Kind.PING:
            self._socket_until(deadline).sendall(encode_frame(Kind.PONG, frame.request))
        elif frame.kind == Kind.ERROR:
            raise ConnectionResetError(str(decode_body(frame.kind, frame.body).error()))
        elif frame.kind == Kind.GOAWAY and self.is_calling:  # A send is still answered, but a waiting call is not.
            raise ConnectionResetError("the server is stopping")


class ConnectionPool:
    """A fixed number of blocking connections, each opened when it is first needed. Thread-safe.

    Whoever removes a connection from the list of free ones owns it. There is no lock that a signal could leave held.

    Args:
        peer: the server.
        hello: what the asyncio connection has signed in with.
        welcome: the answer to that.
    """

    def __init__(self, peer: Peer, hello: Hello, welcome: Welcome) -> None:
        self._peer = peer
        self._hello = hello
        self._leadership = _leadership(welcome)
        self._is_allowed = welcome.pooling
        self._all = [BlockingConnection() for _ in range(POOL_SIZE)]
        self._free = list(self._all)
        """The most recently used is last."""
        self._pid = os.getpid()
        self._is_closed = False
        self._paused_until = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether a thread is using a connection."""
        return len(self._free) < POOL_SIZE

    def acquire(self, timeout: float, leave_free: int = 0) -> BlockingConnection | None:
        """Take an open connection. Returns None if at most `leave_free` are free, or none opens within `timeout`."""
        if self._is_closed or len(self._free) <= leave_free or os.getpid() != self._pid:
            return None
        try:
            connection = self._free.pop()
        except IndexError:
            return None

        try:
            if connection.sock is not None or self._open(connection, timeout):
                return connection
        except BaseException:
            connection.close()
            self.release(connection)
            raise

        self.release(connection)
        return None

    def release(self, connection: BlockingConnection) -> None:
        """Give back a connection, whether it is open or not."""
        if connection.sock is None:
            self._free.insert(0, connection)
        else:
            self._free.append(connection)

        if self._is_closed:
            self.close()

    def fence(self, channel_id: str, deadline: float) -> None:
        """Have the server drop what it has not yet read from a broken connection. Raises OSError or ProtocolError."""
        connection = BlockingConnection()
        self._all.append(connection)  # so that it can be interrupted
        try:
            self._sign_in(connection, channel_id, deadline)
        finally:
            self._all.remove(connection)
            connection.close()

    def heartbeat(self) -> None:
        """Close the connections that were idle since the last heartbeat, except one, and keep the others alive."""
        idle = list(self._take_idle())
        for connection in idle:
            if connection.was_used or connection is idle[-1]:
                connection.keep_alive()
            else:
                connection.close()
            connection.was_used = False
            self.release(connection)

    def close(self) -> None:
        """Close the idle connections now, and the others when they are released."""
        self._is_closed = True
        for connection in self._take_idle():
            connection.close()
            self._free.insert(0, connection)

    def interrupt(self, *, calls_only: bool) -> None:
        """Break the connections on which threads are waiting."""
        for connection in list(self._all):
            if connection.is_calling or not calls_only:
                connection.interrupt()

    def _take_idle(self) -> Iterator[BlockingConnection]:
        for connection in list(self._free):
            if connection.sock is None:
                continue
            try:
                self._free.remove(connection)
            except ValueError:  # A thread has just taken it.
                continue
            yield connection

    def _open(self, connection: BlockingConnection, timeout: float) -> bool:
        if not self._is_allowed or monotonic() < self._paused_until:
            return False

        try:
            self._sign_in(connection, secrets.token_hex(16), monotonic() + timeout)
        except (OSError, ProtocolError) as cause:
            logger.debug(
                "threads share the event loop's connection, because no other connection could be opened: %s", cause
            )
            connection.close()
            self._paused_until = monotonic() + OPEN_PAUSE
            return False
        return True

    def _sign_in(self, connection: BlockingConnection, channel_id: str, deadline: float) -> None:
        hello = msgspec.structs.replace(self._hello, channel=channel_id)
        welcome = connection.open(self._peer, hello, min(deadline, monotonic() + OPEN_TIMEOUT))

        if self._is_closed or _leadership(welcome) != self._leadership:
            raise ConnectionRefusedError("the client is no longer connected to this server")


def _leadership(welcome: Welcome) -> tuple[str, str, int] | None:
    """The cluster and term that a server leads. Behind a load balancer, one address can lead to several servers."""
    cluster = welcome.cluster
    if cluster is None:
        return None
    return cluster.name, cluster.id, cluster.term
