"""What a listener may use of the node that it runs in. `endpoint/listener.py` has the other direction."""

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
        """This node as a member of a cluster; None for a single server."""

    @property
    def server(self) -> Server:
        """The server of the native protocol, for tunnels."""

    @property
    def jobs(self) -> Jobs:
        """The jobs of the store."""

    @property
    def live(self) -> bool:
        """False once only a restart helps."""

    def health(self) -> Health:
        """Return the node's readiness."""

    def now_ms(self) -> int:
        """The wall clock, ms."""

    def listener(self, protocol: str) -> Listener | None:
        """Return the listener of a protocol; None if it is off."""

    def clients(self) -> list[ClientInfo]:
        """List the native and Kafka clients, oldest first."""

    def native_connection(self, state: ConnectionState) -> Connection:
        """Create the server side of a connection of the native protocol."""


class ClusterHost(Host, Protocol):
    """What a node of a cluster adds, so that listeners can find the leader."""

    file: ClusterFile
    leadership: Leadership
    ledger: LedgerNode

    def status(self) -> ClusterStatus:
        """Return this node's view of the cluster."""

    def outdated_nodes(self) -> list[str]:
        """The followers that cannot read the newer formats of entries."""
