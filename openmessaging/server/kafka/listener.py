"""Kafka's protocol as a listener of a node."""

from __future__ import annotations

import asyncio
import ssl
from typing import TYPE_CHECKING

from openmessaging.server.config import join_address
from openmessaging.server.kafka.connection import Connection
from openmessaging.server.kafka.coordinator import Coordinator
from openmessaging.server.kafka.refusals import RefusalLog
from openmessaging.server.kafka.topics import Topics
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
        runner = node.driver.runner
        assert runner is not None
        self.node = node
        self.topics = Topics(runner)
        self.coordinator = Coordinator(runner)
        self.refusals = RefusalLog()
        self.advertised = advertised
        self.open: set[Connection] = set()
        self.draining = False
        self._address, self._tls = address, tls
        self._server: asyncio.Server | None = None

    @property
    def bootstrap_servers(self) -> str:
        """The address to give to clients."""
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
        """Do nothing: `configure` refuses a cluster, so the leadership never moves."""

    async def switch_to(self, store: Driver) -> None:
        """Do nothing, as `dismiss`."""

    async def close(self, grace: float) -> None:
        """Answer the requests that have arrived, for up to `grace` seconds, and disconnect."""
        self.drain()
        if tasks := [each.finish() for each in list(self.open)]:
            await asyncio.wait(tasks, timeout=grace)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        self.coordinator.close()
