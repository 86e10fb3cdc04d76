"""Resource limits of the native protocol."""

from __future__ import annotations

import msgspec


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Limits per connection, in bytes and seconds."""

    max_connections: int = 10_000
    """The maximum number of connections, over all clients."""
    max_frame_bytes: int = 32 << 20
    """The maximum size of a frame. It limits the total size of the messages that are sent in one call."""
    window_bytes: int = 16 << 20
    """The maximum size of the unconfirmed sends. Above it, the server stops reading from the connection."""
    unread_bytes: int = 1 << 20
    """The maximum size of the unread responses. Above it, the client gets no more messages, and its requests wait."""
    heartbeat: float = 10.0
    """Idle seconds before a PING is sent. The connection is closed after three such intervals without an answer."""
    handshake: float = 5.0
    """Seconds within which a new connection must introduce itself (HELLO)."""
    stuck: float = 60.0
    """Seconds after which a client that does not read its responses is disconnected."""
    busy_poll: float = 0.00025
    """Seconds for which the server polls for the next request instead of sleeping, as long as that lowers latency. 0
    disables polling and saves CPU time."""
