"""The check of which hosts belong to a client's cluster, from their handshakes. See "Clusters" in
`spec/protocol.md`."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.wire.bodies import ClusterView

Address = tuple[str, int]
SINGLE_SERVER = "a single server, not a node of this cluster"


class Binding:
    """The cluster that a client belongs to: the one that it has connected to, and until then the one of its URL.

    Args:
        listed: the hosts of the URL.
    """

    def __init__(self, listed: Sequence[Address]) -> None:
        self._listed = frozenset(listed)
        self._answers: dict[Address, ClusterView | None] = {}
        self._silent: set[Address] = set()
        self._id = ""
        self.clustered = False
        """Whether any host has ever answered as a node."""
        self.bound = False
        """Whether the client has connected to a cluster, after which it refuses any other."""
        self.view: ClusterView | None = None
        """The latest view that a node of the cluster has reported."""

    def hear(self, address: Address, view: ClusterView | None) -> None:
        """Record a host's cluster view; None for a single server."""
        self._answers[address] = view
        self.clustered |= view is not None
        if view is not None and self.objection(address) is None:
            self.view = view

    def silent(self, address: Address) -> None:
        """Record that a host is unreachable or too slow to wait for."""
        self._silent.add(address)

    def bind(self, address: Address) -> None:
        """Bind the client to the cluster of a host that it has connected to, and that `objection` allowed."""
        view = self._answers[address]
        if view is not None:
            self.bound, self.view, self._id = True, view, view.id or self._id

    @property
    def members(self) -> list[Address]:
        """The addresses that the cluster's nodes have named."""
        if self.bound:
            views = [self.view]
        else:
            views = [view for address, view in self._answers.items() if self.objection(address) is None]
        return [address for view in views if view is not None for address in view.nodes.values()]

    def objection(self, address: Address) -> str | None:
        """Return why the client must not use a host, going by its last answer; None if it may."""
        view = self._answers[address]
        if view is None:
            return SINGLE_SERVER if self.clustered else None
        node = f"a node of {_named(view.name, view.id)}"
        if self.bound:
            assert self.view is not None
            if _same(self.view, self._id, view):
                return None
            return f"{node}, not of {_named(self.view.name, self._id)}"
        support = self._support(view)
        if 2 * support[0] > len(self._listed):
            return None
        if not self._listed <= self._answers.keys() | self._silent:
            return f"{node}, which the other hosts have not confirmed yet"
        for other in map(self._answers.get, sorted(self._listed)):
            # A node in term 0 is empty, and may be waiting to be added.
            if other is not None and other.term and not _alike(other, view) and self._support(other) >= support:
                return f"{node}, but the URL also leads to {_named(other.name, other.id)}"
        return None if support[0] else f"{node}, to which no host of the URL belongs"

    def _support(self, view: ClusterView) -> tuple[int, int]:
        """Count the URL's hosts that support a cluster, and, to break a tie, those that it names as members.

        A host supports it by answering as one of its nodes, or by being named as a member and not having answered.
        """
        named = self._listed.intersection(view.nodes.values())
        answered = [self._answers.get(each) for each in self._listed]
        own = sum(each is not None and _alike(view, each) for each in answered)
        return own + len(named - self._answers.keys()), len(named)


def _alike(one: ClusterView, other: ClusterView) -> bool:
    return _same(one, one.id, other) and _same(other, other.id, one)


def _same(known: ClusterView, known_id: str, view: ClusterView) -> bool:
    if view.name != known.name:
        return False
    if view.id and known_id:
        return view.id == known_id
    # A node of release 0.2.0 has no id, nor has one that is still empty, so compare the members instead.
    members = set(known.nodes.values())
    return not members or 2 * len(members.intersection(view.nodes.values())) > len(members)


def _named(name: str, cluster_id: str) -> str:
    return f"cluster {name!r} with the id {cluster_id}" if cluster_id else f"cluster {name!r}"
