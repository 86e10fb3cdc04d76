"""Kafka's protocol as a listener of a node."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterable
from functools import partial

from openmessaging.endpoint.admission import Seating
from openmessaging.endpoint.exposition import Family, single
from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.ports import Port, open_port
from openmessaging.endpoint.spi import Driver
from openmessaging.server.config import join_address, listed
from openmessaging.server.host import Host
from openmessaging.server.kafka.connection import Connection
from openmessaging.server.kafka.coordinator import Coordinator
from openmessaging.server.kafka.fetch_session import MAX_PARTITIONS, Room
from openmessaging.server.kafka.forwarding import Forwarder
from openmessaging.server.kafka.refusals import RefusalLog
from openmessaging.server.kafka.topics import Topics
from openmessaging.system.heap import keep_buffers_on_heap


class KafkaListener(Listener):
    """Accepts Kafka's clients, and holds what they share.

    Args:
        node: the node.
        addresses: where it listens.
        advertised: where the clients of each address are sent. An empty host or port 0 is their connection's.
        tls: None for plain text.
        topic_defaults: the settings of new topics.
    """

    protocol = "kafka"

    def __init__(
        self,
        node: Host,
        addresses: list[tuple[str, int]],
        advertised: list[tuple[str, int]],
        tls: ssl.SSLContext | None,
        topic_defaults: dict[str, str],
    ) -> None:
        self.node = node
        self.coordinator = self._coordinator_of(node.driver)
        """The group coordinator; None on a follower."""
        self.forwarder = None if node.cluster is None else Forwarder(self, node.cluster)
        self.refusals = RefusalLog()
        self.fetch_room = Room()
        self.advertised, self.topic_defaults = advertised, topic_defaults
        self.open: set[Connection] = set()
        self.seating = Seating(node.sockets, node.config.limits.max_connections, "Kafka", "limits.max_connections")
        self.draining = False
        self._addresses, self._tls = list(addresses), tls
        self._servers: list[Port] = []
        node.metrics.gauges.append(self._gauges)

    def _gauges(self) -> Iterable[Family]:
        found = {} if self.coordinator is None else self.coordinator.topics.engine.transactions.open.copy()
        oldest = next(iter(found.values()), None)
        age = 0.0 if oldest is None else max(self.node.now_ms() - oldest.started_ms, 0) / 1000
        yield single("oms_kafka_open_transactions", "gauge", "Open transactions of Kafka's producers", len(found))
        yield single("oms_kafka_transaction_age_seconds", "gauge", "Age of the oldest open one", age)
        kept = MAX_PARTITIONS - self.fetch_room.left
        yield single("oms_kafka_fetch_session_partitions", "gauge", "Partitions that fetch sessions keep", kept)

    def _coordinator_of(self, store: Driver) -> Coordinator | None:
        outdated = tuple if self.node.cluster is None else self.node.cluster.outdated_nodes
        retention = self.node.config.kafka.offsets_retention or None
        return None if store.runner is None else Coordinator(Topics(store.runner, outdated), retention)

    @property
    def leads(self) -> bool:
        """Whether this node serves the store."""
        return self.node.cluster is None or self.node.cluster.leadership.serving

    @property
    def bootstrap_servers(self) -> str:
        """The addresses to give to the clients of the first listen address."""
        return self.all_bootstrap_servers()[0]

    def all_bootstrap_servers(self) -> list[str]:
        """The addresses to give to the clients of each listen address."""
        if self.node.cluster is not None:
            nodes = [listed(each.kafka) for each in self.node.cluster.file.nodes.values()]
            return [",".join(each) for each in zip(*nodes, strict=True)]
        pairs = zip(self.advertised, self._addresses, strict=True)
        return [join_address((host or "localhost", port or bound)) for (host, port), (_, bound) in pairs]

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
        handshake = self.node.config.limits.handshake
        for number, (host, port) in enumerate(self._addresses):
            connection = partial(Connection, self, number)
            server = await open_port(connection, (host, port), self._tls, handshake, self.node.sockets)
            self._servers.append(server)
            self._addresses[number] = host, server.sockets[0].getsockname()[1]

    def drain(self) -> None:
        """Stop accepting clients and delivering. Offsets can still be committed."""
        self.draining = True
        for server in self._servers:
            server.close()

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
