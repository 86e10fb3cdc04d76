"""A server's internal timeouts and intervals, which cannot be configured."""

from __future__ import annotations

import msgspec


class Timing(msgspec.Struct, kw_only=True):
    """A server's internal waits, in seconds. Each is read when it is needed; only tests change them."""

    reconnect_grace: float = 2.0
    """Time in which a client that has disconnected can come back and keep its leases, or its services' requests."""
    sample: float = 1.0
    """Time between samples of the rates."""
    disk_stall: float = 1.0
    """Time in one call after which the disk counts as stalled."""

    sweep: float = 1.0
    """Time between checks of the deadlines of HTTP connections."""
    keep_alive: float = 15.0
    """Idle time after which an event stream sends a comment."""
    ping: float = 20.0
    """Time between pings on a WebSocket. Proxies typically close idle connections after 60 s."""
    round_trip: float = 0.5
    """Assumed upper bound of a round trip, when an HTTP/2 connection ends."""
    search: float = 0.5
    """Time limit of one request of a search; the client continues with `next`."""

    election_wait: float = 2.0
    """Time for which a client's request is held while a cluster has no leader."""
    member_wait: float = 2.0
    """Time for the members to answer before a change of the cluster is refused."""
    link_check: float = 5.0
    """Time between the checks of a link to another node, and of a node's disk."""
    peer_timeout: float = 3.0
    """Time for each step of a handshake between nodes, and of a link check."""
    behind: float = 5.0
    """Time for which a follower may lack a committed entry and still be ready."""
    commit_stall: float = 3.0
    """Time for which an entry may wait for a majority before its leader is not ready."""
    heartbeats: int = 6
    """A leader's heartbeats in one election timeout."""
