"""A connection for a thread that would otherwise wait for the event loop. It neither retries nor follows a failover.

It is a bare socket, which belongs to no event loop. So any other loop can await it too, and may end without closing it.
"""

from __future__ import annotations

import socket
import ssl
import time
from contextlib import suppress
from typing import Any

from hiredis import HiredisError, Reader, pack_command

from openmessaging.drivers.redis.node import Address, Command, Dialer
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.loops import wait_until_readable

_TIMEOUT = 1.0
"""Seconds after which a call is left to the event loop, which knows how to wait for a server."""
_IDLE = 0.05
"""Seconds without a call after which the connection is checked before it is used. A busy one saves that."""
_MAX_AWAITED_BYTES = 8 << 10
"""The longest command of `aask`. It fits a socket's empty buffer, so that sending it never has to wait."""
_FAILURES = OSError, HiredisError, OMSRuntimeException  # The last is of the account's key.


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
        try:
            if not self.is_connected(address):
                self._connect(address)
            self.has_sent = True
            reply = self._exchange(command)
        except _FAILURES:
            return None
        finally:
            if reply is None:  # also after Ctrl-C, which leaves a reply unread
                self.close()
        return reply

    async def aask(self, command: Command) -> Any:
        """Do as `ask` without blocking, once `is_connected` has returned True. A long command is not sent."""
        packed = pack_command(tuple(command))
        self.has_sent = len(packed) <= _MAX_AWAITED_BYTES
        if not self.has_sent:
            return None

        reply = None
        try:
            reply = await self._aexchange(packed)
        except _FAILURES:
            return None
        finally:
            if reply is None:  # also after a cancellation
                self.close()
        return reply

    def is_connected(self, address: Address) -> bool:
        """Return whether the next command for a server can be sent without connecting. This does not block."""
        now = time.monotonic()
        was_idle = now - self._used_at > _IDLE
        self._used_at = now

        if address != self._address or (was_idle and self._is_closed_by_server()):
            self.close()
        return self._socket is not None

    def connect(self, address: Address) -> None:
        """Try to connect to a server, unless that has happened."""
        try:
            if not self.is_connected(address):
                self._connect(address)
        except _FAILURES:
            self.close()

    def _is_closed_by_server(self) -> bool:
        """Return whether the idle connection has ended. Nothing else arrives on it unasked."""
        assert self._socket is not None
        self._set_timeout(0.0)
        try:
            self._socket.recv(1)
        except BlockingIOError, ssl.SSLWantReadError:
            return False
        except OSError:
            return True
        return True

    def _set_timeout(self, seconds: float) -> None:
        assert self._socket is not None
        if self._socket.gettimeout() != seconds:  # Setting it is a system call.
            self._socket.settimeout(seconds)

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
        self._set_timeout(_TIMEOUT)
        self._socket.sendall(pack_command(tuple(command)))

        while (reply := self._receive()) is False:
            pass
        return reply

    async def _aexchange(self, packed: bytes) -> Any:
        assert self._socket is not None
        self._set_timeout(0.0)
        self._socket.sendall(packed)

        deadline = time.monotonic() + _TIMEOUT
        while (time_left := deadline - time.monotonic()) > 0:
            await wait_until_readable(self._socket, time_left)
            with suppress(BlockingIOError, ssl.SSLWantReadError):
                if (reply := self._receive()) is not False:
                    return reply
        raise TimeoutError

    def _receive(self) -> Any:
        """Read from the socket once. Returns the reply, or False if it is incomplete."""
        assert self._socket is not None
        data = self._socket.recv(4096)
        if not data:
            raise ConnectionError("the server closed the connection")

        self._replies.feed(data)
        reply = self._replies.gets()
        if isinstance(reply, HiredisError):
            raise reply
        return reply

    def close(self) -> None:
        """Disconnect."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._address = None
