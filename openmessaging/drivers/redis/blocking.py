"""A connection for a thread that would otherwise wait for the event loop. It neither retries nor follows a failover."""

from __future__ import annotations

import socket
import ssl
import time
from typing import Any

from hiredis import HiredisError, Reader, pack_command

from openmessaging.drivers.redis.node import Address, Command, Dialer
from openmessaging.model.errors import OMSRuntimeException

_TIMEOUT = 1.0
"""Seconds after which a call is left to the event loop, which knows how to wait for a server."""
_IDLE = 0.05
"""Seconds without a call after which the connection is checked before it is used. A busy one saves that."""


class BlockingNode:
    """A connection that is opened on first use, for one thread at a time."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._address: Address | None = None
        self._socket: socket.socket | None = None
        self._replies = Reader()
        self._used_at = 0.0
        self.has_sent = False
        """Whether the last command was sent, and so may have run even without a reply."""

    def ask(self, address: Address, command: Command) -> Any:
        """Return the reply to a command, or None after any failure."""
        reply = None
        self.has_sent = False
        now = time.monotonic()
        was_idle = now - self._used_at > _IDLE
        self._used_at = now
        try:
            if address != self._address or (was_idle and self._is_closed_by_server()):
                self._connect(address)
            self.has_sent = True
            reply = self._exchange(command)
        except OSError, HiredisError, OMSRuntimeException:  # The last is of the account's key.
            return None
        finally:
            if reply is None:  # also after Ctrl-C, which leaves a reply unread
                self.close()
        return reply

    def _is_closed_by_server(self) -> bool:
        """Return whether the idle connection has ended. Nothing else arrives on it unasked."""
        assert self._socket is not None
        self._socket.setblocking(False)
        try:
            self._socket.recv(1)
        except BlockingIOError, ssl.SSLWantReadError:
            return False
        except OSError:
            return True
        finally:
            self._socket.settimeout(_TIMEOUT)
        return True

    def _connect(self, address: Address) -> None:
        self.close()
        servers = self._dialer.servers
        self._socket = socket.create_connection(address, _TIMEOUT)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if servers.tls is not None:
            self._socket = servers.tls.wrap_socket(self._socket, server_hostname=address[0])

        self._replies = Reader()
        password = servers.key()
        if servers.user or password:
            self._exchange(("AUTH", servers.user or "default", password))
        if self._dialer.database:
            self._exchange(("SELECT", self._dialer.database))
        self._address = address

    def _exchange(self, command: Command) -> Any:
        assert self._socket is not None
        self._socket.sendall(pack_command(tuple(command)))
        while (reply := self._replies.gets()) is False:
            data = self._socket.recv(4096)
            if not data:
                raise ConnectionError("the server closed the connection")
            self._replies.feed(data)

        if isinstance(reply, HiredisError):
            raise reply
        return reply

    def close(self) -> None:
        """Disconnect."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._address = None
