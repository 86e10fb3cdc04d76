"""Accepts the connections of peers, and gives each a thread."""

from __future__ import annotations

import logging
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from openmessaging.ledger.config import split_address
from openmessaging.ledger.peers import handshake
from openmessaging.ledger.peers.dialler import interrupt
from openmessaging.model.errors import Code, error
from openmessaging.system.supervisor import SupervisedThread

MAX_HANDSHAKES = 64
"""Connections that have not authenticated yet. One more ends the oldest, so that idle ones lock no peer out."""

_log = logging.getLogger("openmessaging.ledger")


class Incoming:
    """A connection on which a peer sends to this node."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.origin: tuple[str, int] | None = None
        """Sender and channel, once it has authenticated."""
        self.ended = threading.Event()

    def end(self) -> None:
        """Make the connection's thread return."""
        self.ended.set()
        interrupt(self.socket)


class Listener:
    """A listening socket. `serve` reads an authenticated connection until it ends, and may raise OSError.

    Raises `Code.SERVICE_NOT_AVAILABLE` if the address cannot be used.
    """

    def __init__(
        self, own: handshake.Identity, address: str, serve: Callable[[Incoming, handshake.Hello], None]
    ) -> None:
        host, port = split_address(address)
        try:
            self._socket = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        except OSError as failure:
            reason = f"cannot listen for peers on {address}: {failure.strerror or failure}"
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                reason,
                next_step="Give this node a free port and an address of this machine",
            ) from failure
        self._socket.settimeout(0.5)  # only Linux ends an `accept` at shutdown
        self._own = own
        self._serve = serve
        self._lock = threading.Lock()
        self._connections: dict[Incoming, threading.Thread] = {}
        self._closed = threading.Event()
        self._thread = SupervisedThread("peer-accept", self._accept)

    def start(self) -> None:
        """Begin to accept."""
        self._thread.start()

    def close(self) -> None:
        """End all connections and wait for their threads."""
        self._closed.set()
        self._thread.stop_restarting()
        interrupt(self._socket)
        if self._thread.is_alive():
            self._thread.join()
        self._socket.close()
        with self._lock:
            for incoming in self._connections:
                incoming.end()
        for thread in self._connections.values():
            thread.join()

    def _accept(self) -> None:
        while not self._closed.is_set():
            try:
                connection, _ = self._socket.accept()
                connection.settimeout(self._own.timeout)
                if self._own.tls is not None:
                    connection = self._own.tls[0].wrap_socket(
                        connection, server_side=True, do_handshake_on_connect=False
                    )
            except OSError:
                self._closed.wait(0.01)  # out of descriptors, for example
                continue
            self._start_serving(Incoming(connection))

    def _start_serving(self, incoming: Incoming) -> None:
        # After a failure the peer dials again, and Raft repeats what was lost.
        thread = SupervisedThread("peer-in", partial(self._run, incoming), on_failure=lambda _: incoming.end())
        with self._lock:
            self._connections = {each: its for each, its in self._connections.items() if its.is_alive()}
            unknown = [each for each in self._connections if each.origin is None and not each.ended.is_set()]
            if len(unknown) >= MAX_HANDSHAKES:
                unknown[0].end()

            thread.start()  # First, since `close` cannot join a thread that has failed to start.
            self._connections[incoming] = thread

    def _run(self, incoming: Incoming) -> None:
        try:
            incoming.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if isinstance(incoming.socket, ssl.SSLSocket):
                incoming.socket.do_handshake()
            hello = handshake.admit(incoming.socket, self._own)
            incoming.socket.settimeout(None)
            with self._lock:
                for other in self._connections:
                    if other.origin == (hello.sender, hello.channel):
                        other.end()  # the peer has given it up, which a partition may have hidden
                incoming.origin = (hello.sender, hello.channel)
            self._serve(incoming, hello)
        except OSError as failure:
            _log.debug("a peer connection has ended: %s", failure)  # the dialling side reports it
        finally:
            with self._lock, suppress(OSError):
                incoming.socket.close()
