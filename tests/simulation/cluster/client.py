"""A client that looks for the leader by address, and decides by the driver's own `Binding` whom to trust."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.oms.binding import Address, Binding
from openmessaging.wire.bodies import ClusterView
from tests.simulation.cluster.cluster import Cluster
from tests.simulation.cluster.node import Node

NAME = "simulation"


class Client:
    """It must never connect to a stranger, and always to the leader of its cluster."""

    def __init__(self, cluster: Cluster[Any]) -> None:
        self._cluster: Cluster[Node] = cluster
        self._random = cluster.random_for("client")
        self.binding = Binding([_address(name) for name in cluster.founders])
        self.connected: Node | None = None

    def connect(self) -> Node | None:
        """Keep the connection while its node leads. Otherwise probe all hosts, and take the first that serves."""
        if self.connected is None or not _serves(self.connected):
            self.connected = None
            nodes = list(self._cluster.nodes.values())
            serving = [node for node in self._random.sample(nodes, len(nodes)) if self._probe(node)]
            for node in serving:
                if self.binding.objection(_address(node.name)) is None:
                    assert not node.stranger, f"identity: the client sends to the stranger at {node.name}"
                    self.binding.bind(_address(node.name))
                    self.connected = node
                    break
                self._cluster.reached["strangers refused"] += bool(node.stranger)
        return self.connected

    def _probe(self, node: Node) -> bool:
        """Ask a host, and return whether it says that it serves."""
        address, core = _address(node.name), node.core
        if node.stranger and self.binding.bound:  # before that, nothing tells it from the cluster
            members = {name: _address(name) for name in self._cluster.founders}
            other = ClusterView(NAME, 1_000, True, node.name, members, id=node.stranger)
            self.binding.hear(address, None if node.stranger == "single" else other)
            return True
        if core is None or node.paused:
            self.binding.silent(address)
            return False
        members = {name: _address(name) for name in core.membership.nodes}
        self.binding.hear(
            address, ClusterView(NAME, core.term, _serves(node), core.leader, members, id=node.cluster_id())
        )
        return _serves(node)


def _serves(node: Node) -> bool:
    return node.core is not None and node.core.established and node.core.writable


def _address(name: str) -> Address:
    return f"{name}.invalid", 2
