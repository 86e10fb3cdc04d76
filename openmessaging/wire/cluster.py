"""The status of a cluster, as its nodes report it over the native protocol and HTTP."""

from __future__ import annotations

import msgspec


class MemberStatus(msgspec.Struct, frozen=True, rename="camel"):
    """A member of a cluster. Only the leader knows its progress."""

    node: str
    role: str
    """`leader`, `follower`, or `learner`: it gets the log but has no vote yet."""
    peer: str
    """HOST:PORT for the other nodes."""
    tcp: str
    """HOST:PORT of the native protocol."""
    http: str | None
    """Base URL of HTTP."""
    match_index: int | None = None
    """The last entry that it has synced."""
    lag: int | None = None
    """Entries that it lacks."""
    reachable: bool | None = None
    """Whether it answers the leader."""
    installing: bool = False
    """Whether it is receiving a snapshot."""


class ClusterStatus(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """One node's view of its cluster."""

    cluster: str
    node: str
    """The node that answered."""
    role: str
    """`leader`, `follower`, `candidate`, `learner`, `joining` (not a member) or `failed`."""
    term: int
    leader: str | None
    """None: this node knows no leader."""
    serving: bool
    """Whether this node serves clients now."""
    commit_index: int
    last_index: int
    applied_index: int
    version: str
    users_digest: str
    """Equal on nodes that have the same users and roles; empty without users."""
    problems: list[str]
    """Why this node is not ready and, on the leader, which members do not answer."""
    members: list[MemberStatus]
    cluster_id: str = ""
    """Drawn when the cluster is founded, restored or recovered. Empty while the node has no log."""
