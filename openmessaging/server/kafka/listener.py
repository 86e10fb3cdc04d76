"""Kafka's protocol as a listener of a node."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterable
from typing import TYPE_CHECKING

from openmessaging.server.config import join_address
from openmessaging.server.kafka.connection import Connection
from openmessaging.server.kafka.coordinator import Coordinator
from openmessaging.server.kafka.fetch_session import MAX_PARTITIONS, Room
from openmessaging.server.kafka.forwarding import Forwarder
from openmessaging.server.kafka.refusals import RefusalLog
from openmessaging.server.kafka.topics import Topics
from openmessaging.serving.exposition import Family, single
from openmessaging.serving.listener import Listener
from openmessaging.serving.spi import Driver
from openmessaging.system.heap import keep_buffers_on_heap

if TYPE_CHECKING:
    from openmessaging.server.node import Node


class KafkaListener(Listener):
    """Accepts Kafka's clients, and holds what they share.

    Args:
        node: the node.
        address: where it listens.
        advertised: where clients are sent. An empty host or port 0 stands for that of their connection.
        tls: None for plain text.
    """

    protocol = "kafka"

    def __init__(
        self, node: Node, address: tuple[str, int], advertised: tuple[str, int], tls: ssl.SSLContext | None
    ) -> None:
        self.node = node
        self.coordinator = self._coordinator_of(node.driver)
        """The group coordinator; None on a follower."""
        self.forwarder = None if node.cluster is None else Forwarder(self, node.cluster)
        self.refusals = RefusalLog()
        self.fetch_room = Room()
        self.advertised = advertised
        self.open: set[Connection] = set()
        self.draining = False
        self._address, self._tls = address, tls
        self._server: asyncio.Server | None = None
        node.metrics.gauges.append(self._gauges)

    def _gauges(self) -> Iterable[Family]:
        found = {} if self.coordinator is None else self.coordinator.topics.engine.transactions.open.copy()
        age = max([0, *(self.node.now_ms() - each.started_ms for each in found.values())]) / 1000
        yield single("oms_kafka_open_transactions", "gauge", "Open transactions of Kafka's producers", len(found))
        yield single("oms_kafka_transaction_age_seconds", "gauge", "Age of the oldest open one", age)
        kept = MAX_PARTITIONS - self.fetch_room.left
        yield single("oms_kafka_fetch_session_partitions", "gauge", "Partitions that fetch sessions keep", kept)

    def _coordinator_of(self, store: Driver) -> Coordinator | None:
        outdated = tuple if self.node.cluster is None else self.node.cluster.outdated_nodes
        return None if store.runner is None else Coordinator(Topics(store.runner, outdated))

    @property
    def leads(self) -> bool:
        """Whether this node serves the store."""
        return self.node.cluster is None or self.node.cluster.leadership.serving

    @property
    def bootstrap_servers(self) -> str:
        """The addresses to give to clients."""
        if self.node.cluster is not None:
            return ",".join(each.kafka for each in self.node.cluster.file.nodes.values())
        return join_address((self.advertised[0] or "localhost", self.advertised[1] or self._address[1]))

    @property
    def connections(self) -> int:
        """Number of connected clients."""
        return len(self.open)

    @property
    def busy(self) -> bool:
        """Whether answers wait for the disk."""
        return any(each.client.has_written for each in self.open)

    async def start(self) -> None:
        """Listen. Raises OSError."""
        keep_buffers_on_heap()
        host, port = self._address
        handshake = None if self._tls is None else self.node.config.limits.handshake
        self._server = await asyncio.get_running_loop().create_server(
            lambda: Connection(self), host, port, ssl=self._tls, backlog=1024, ssl_handshake_timeout=handshake
        )
        self._address = host, self._server.sockets[0].getsockname()[1]

    def drain(self) -> None:
        """Stop accepting clients and delivering. Offsets can still be committed."""
        self.draining = True
        if self._server is not None:
            self._server.close()

    async def dismiss(self, grace: float) -> None:
        """Disconnect the clients of the store, which then ask for the new leader."""
        await _finish([each.finish() for each in list(self.open) if each.client.uses_store], grace)

    async def switch_to(self, store: Driver) -> None:
        """Switch to a new term's store, and load its groups."""
        await self.dismiss(0)
        if self.coordinator is not None:
            self.coordinator.close()
        self.coordinator = self._coordinator_of(store)

    async def close(self, grace: float) -> None:
        """Answer the requests that have arrived, for up to `grace` seconds, and disconnect."""
        self.drain()
        forwarded = self.forwarder.tasks if self.forwarder else ()
        await _finish([*forwarded, *(each.finish() for each in list(self.open))], grace)
        if self.coordinator is not None:
            self.coordinator.close()


async def _finish(tasks: list[asyncio.Task[None]], grace: float) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=grace)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
