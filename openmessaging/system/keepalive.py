"""TCP keepalive, for which each system has its own options."""

from __future__ import annotations

import socket
from contextlib import suppress

_OPTIONS = {"TCP_KEEPIDLE": 2, "TCP_KEEPALIVE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3, "TCP_USER_TIMEOUT": 5000}


def enable_keepalive(stream: socket.socket) -> None:
    """Make a TCP connection fail after 5 s without a packet from its peer.

    Only Linux also applies that limit while sent data is not acknowledged.
    """
    with suppress(OSError):  # A Unix socket has no such options.
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _OPTIONS.items():
            if hasattr(socket, name):
                stream.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
