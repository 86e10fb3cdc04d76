"""`oms serve`, alone and as a cluster, with its defaults."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import openmessaging
from benchmarks.cluster.system import QUEUE, TIMEOUT, Send, System
from openmessaging.testing.servers import LocalCluster, OmsServer, Server


@asynccontextmanager
async def client(url: str) -> AsyncIterator[Send]:
    """A producer; its first send creates the queue."""
    access_point = openmessaging.connect(url, {"OPERATION_TIMEOUT": int(1000 * TIMEOUT)})
    async with access_point, access_point.create_producer() as producer:
        create = producer.create_message
        yield lambda body, count: producer.send(
            create(QUEUE, body) if count == 1 else [create(QUEUE, body) for _ in range(count)]
        )


class Single(System):
    def __init__(self, folder: Path) -> None:
        self.nodes = [OmsServer(folder)]

    async def start(self) -> None:
        self.nodes[0].start()

    async def leader(self) -> Server:
        return self.nodes[0]

    def connect(self, node: Server) -> AbstractAsyncContextManager[Send]:
        return client(node.url)


class Cluster(System):
    def __init__(self, folder: Path) -> None:
        self._cluster = LocalCluster(3, folder)
        self.nodes = list(self._cluster.nodes.values())

    async def start(self) -> None:
        self._cluster.start()

    async def leader(self) -> Server:
        return await asyncio.to_thread(self._cluster.wait_until_whole)

    def connect(self, node: Server) -> AbstractAsyncContextManager[Send]:  # noqa: ARG002
        """A client of the leader, whichever node is named: followers do not forward."""
        return client(self._cluster.url)
