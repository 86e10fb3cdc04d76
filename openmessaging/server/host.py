"""The interface through which a listener uses the node that it runs in.

Listeners depend on these protocols instead of on `Node`. `endpoint/listener.py` defines how the node calls a listener.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from openmessaging.endpoint.listener import Listener
    from openmessaging.endpoint.metrics import Metrics
    from openmessaging.endpoint.native.connection import Connection
    from openmessaging.endpoint.native.server import Server
    from openmessaging.endpoint.native.state import ClientInfo, ConnectionState
    from openmessaging.endpoint.process_limits import SocketBudget
    from openmessaging.endpoint.security import Security
    from openmessaging.endpoint.spi import Driver
    from openmessaging.endpoint.throttle import ReadThrottle
    from openmessaging.endpoint.timing import Timing
    from openmessaging.ledger.node import Node as LedgerNode
    from openmessaging.server.cluster.file import ClusterFile
    from openmessaging.server.cluster.leadership import Leadership
    from openmessaging.server.config import Config
    from openmessaging.server.disk_watch import DiskWatch
    from openmessaging.server.health import Health
    from openmessaging.server.jobs import Jobs
    from openmessaging.wire.cluster import ClusterStatus


class Host(Protocol):
    """A node as its listeners see it: the store and shared resources, without a way to start or stop it."""

    config: Config
    timing: Timing
    driver: Driver
    directory: str
    security: Security
    metrics: Metrics
    sockets: SocketBudget
    throttle: ReadThrottle
    disk_watch: DiskWatch
    started_ms: int

    @property
    def cluster(self) -> ClusterHost | None:
        """This node as a member of a cluster, or None for a single server."""

    @property
    def server(self) -> Server:
        """The server of the native protocol, to which HTTP tunnels hand their clients."""

    @property
    def jobs(self) -> Jobs:
        """The jobs of the store."""

    @property
    def live(self) -> bool:
        """Whether the node can still work. It is False when only a restart can make the store accept writes."""

    def health(self) -> Health:
        """Return the node's readiness."""

    def now_ms(self) -> int:
        """Return the wall-clock time in milliseconds since the epoch."""

    def listener(self, protocol: str) -> Listener | None:
        """Return the listener of a protocol, or None if the protocol is disabled."""

    def clients(self) -> list[ClientInfo]:
        """List the native and Kafka clients, oldest first."""

    def native_connection(self, state: ConnectionState) -> Connection:
        """Create the server side of a connection of the native protocol."""


class ClusterHost(Host, Protocol):
    """A node of a cluster as its listeners see it. It also lets them find the leader."""

    file: ClusterFile
    leadership: Leadership
    ledger: LedgerNode

    def status(self) -> ClusterStatus:
        """Return this node's view of the cluster."""

    def outdated_nodes(self) -> list[str]:
        """Return the followers that cannot read the newer formats of log entries."""
