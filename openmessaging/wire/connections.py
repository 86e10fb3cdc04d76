"""What a server tells an admin about its connections."""

from __future__ import annotations

import msgspec


class ConnectionHolder(msgspec.Struct, frozen=True, rename="camel"):
    """The connections of one protocol that have the same user, host and client."""

    protocol: str
    """`native`, `http` or `kafka`."""
    user: str
    """Empty for connections that have not signed in."""
    host: str
    """The address that they come from; empty on a Unix socket."""
    client: str
    """The name that the client reports, if its protocol has one."""
    connections: int
    """How many there are."""
