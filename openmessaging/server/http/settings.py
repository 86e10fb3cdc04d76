"""Resource limits of the HTTP server."""

from __future__ import annotations

from typing import Literal

import msgspec


class HttpLimits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Limits in bytes and seconds."""

    max_connections: int = 10_000
    """The maximum number of connections, over all clients."""
    max_body_bytes: int = 32 << 20
    """The maximum size of a request body, both before and after decompression."""
    max_bodies_bytes: int = 256 << 20
    """The maximum total size of the request bodies being received, over all connections. Further requests are refused
    with `STORAGE_SERVICE_BUSY`."""
    max_head_bytes: int = 64 << 10
    """The maximum size of the request line and headers together."""
    max_streams: int = 100
    """The maximum number of concurrent requests on one HTTP/2 connection."""
    head: float = 10.0
    """Seconds for the request line and headers to arrive, counted from the first byte."""
    idle: float = 75.0
    """Seconds after which a connection without a request is closed."""
    stalled: float = 30.0
    """Seconds without progress after which the server gives up on receiving a request body or sending a response."""
    max_wait: float = 50.0
    """The longest wait of a long poll, in seconds. Keep it below the timeout of any proxy, which is often 60 s."""
    trusted_hosts: list[str] = []
    """Host names, with or without a port, whose web pages may use this server, such as the name of a proxy in front of
    it. A server without users answers requests to these names, `localhost` and this machine's addresses only."""
    subscription_idle: float = 60.0
    """Seconds without a request after which messages prefetched for a group's HTTP consumers are released."""
    follower: Literal["forward", "redirect"] = "forward"
    """What a follower in a cluster does with a request for the leader: forward it, or redirect with status 307."""
    connect_url: str = ""
    """The system whose pipelines are managed here, as given to `oms connect worker --url`. If empty, this server's
    store is used."""
    connect_state: str = ""
    """The system that stores the pipelines' definitions and offsets, if the workers are started with `--state`."""
