"""Resource limits of the HTTP server."""

from __future__ import annotations

from typing import Literal

import msgspec


class HttpLimits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Limits in bytes and seconds."""

    max_connections: int = 10_000
    """Connections of all clients together."""
    max_body_bytes: int = 32 << 20
    """Largest body of a request, compressed and decompressed."""
    max_bodies_bytes: int = 256 << 20
    """Request bodies being received on all connections together. Beyond it, requests are refused with 1502."""
    max_head_bytes: int = 64 << 10
    """Largest request line and headers together."""
    max_streams: int = 100
    """Concurrent requests on one HTTP/2 connection."""
    head: float = 10.0
    """Time for the request line and headers to arrive, from the first byte on."""
    idle: float = 75.0
    """Time after which a connection without a request is closed."""
    stalled: float = 30.0
    """Time without progress after which a request body, or a client that does not read its response, is given up."""
    max_wait: float = 50.0
    """Longest wait of a long poll. Keep it below the timeout of proxies in between, which is mostly 60 s."""
    trusted_hosts: list[str] = []
    """Host names, with or without a port, whose web pages may use this server, such as the name of a proxy in front of
    it. A server without users answers requests to these names, `localhost` and this machine's addresses only."""
    subscription_idle: float = 60.0
    """Time without a request after which messages fetched ahead for a group's HTTP consumers are released."""
    follower: Literal["forward", "redirect"] = "forward"
    """What a follower in a cluster does with a request for the leader: pass it on, or answer 307 with its URL."""
    connect_url: str = ""
    """The system whose pipelines are managed here, as given to `oms connect worker --url`. Empty: this store."""
    connect_state: str = ""
    """The system that keeps their definitions and offsets, if the workers have `--state`."""
