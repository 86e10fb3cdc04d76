"""Opens a connection to a peer, in a way that another thread can interrupt."""

from __future__ import annotations

import socket
import ssl
import threading
from contextlib import suppress

from openmessaging.ledger.config import split_address
from openmessaging.ledger.peers.handshake import Identity

STALL_TIMEOUT = 3.0
"""Seconds without progress until a connection is given up. TCP alone would retry at ever longer intervals, and so
notice late that a partition has healed."""
_CONNECT_TIMEOUT = 1.0


class Dialler:
    """One connection, with TLS if the node has it."""

    def __init__(self, own: Identity, address: str) -> None:
        self._own = own
        self._address = address
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._interrupted = False

    def connect(self) -> socket.socket:
        """Return the connection, ready for the handshake. Raises OSError, and ValueError for a malformed host name."""
        host, port = split_address(self._address)
        connection = self._hold(socket.create_connection((host, port), _CONNECT_TIMEOUT))
        connection.settimeout(self._own.timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(STALL_TIMEOUT * 1000))
        if self._own.tls is None:
            return connection
        context = self._own.tls[1]
        secure = (context() if callable(context) else context).wrap_socket(
            connection, server_hostname=host, do_handshake_on_connect=False
        )
        self._hold(secure)
        secure.do_handshake()
        return secure

    def interrupt(self) -> None:
        """Make the thread that uses the connection fail. Never blocks."""
        with self._lock:
            self._interrupted = True
            if self._socket is not None:
                interrupt(self._socket)

    def close(self) -> None:
        """Close the connection, from the thread that uses it."""
        with self._lock:
            if self._socket is not None:
                self._socket.close()

    def _hold(self, connection: socket.socket) -> socket.socket:
        with self._lock:
            self._socket = connection
            if self._interrupted:
                raise ConnectionAbortedError("it was interrupted")
        return connection


def interrupt(connection: socket.socket) -> None:
    """End a connection so that a thread that is blocked on it returns, and closes it."""
    with suppress(OSError):
        socket.socket.shutdown(connection, socket.SHUT_RDWR)  # not SSLSocket's, which would continue in plain text


def reason_of(failure: Exception) -> str:
    """Why a connection has failed, in words for an operator."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {failure.verify_message} ({failure.reason})"
    return str(getattr(failure, "strerror", None) or failure)
