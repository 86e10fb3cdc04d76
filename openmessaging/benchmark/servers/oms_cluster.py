"""A cluster of `oms serve`."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Self

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.drivers.api import store_durability
from openmessaging.benchmark.servers.server import BenchServer
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import LocalCluster

NODES = 3


class OmsCluster(BenchServer):
    """Three nodes with their defaults. They share this machine's cores and its disk, and always sync."""

    name = "oms-cluster"

    def __init__(self, folder: Path, synced: bool) -> None:
        super().__init__(folder, synced)
        self._cluster = LocalCluster(NODES, folder)

    @property
    def url(self) -> str:
        """The URL with all nodes."""
        return self._cluster.url

    @property
    def all_processes(self) -> list[subprocess.Popen[bytes]]:
        """The processes of the nodes."""
        return [process for node in self._cluster.nodes.values() for process in node.processes]

    def launch(self) -> None:
        """Start the nodes."""
        self._cluster.begin()

    def answers(self) -> bool:
        """Whether all nodes report their status."""
        return all(node.answers() for node in self._cluster.nodes.values())

    def wait(self) -> Self:
        """Wait until all nodes vote and have caught up. Otherwise kill them, and raise TimeoutError."""
        try:
            self._cluster.wait_until_whole()
        except OMSRuntimeException as cause:
            self.kill()
            raise TimeoutError(cause.reason) from cause
        return self

    def kill(self) -> None:
        """Kill the nodes."""
        self._cluster.close()

    def log_tail(self) -> str:
        """The last lines of each node's log, with those of ended nodes last."""
        nodes = sorted(self._cluster.nodes.values(), key=lambda node: any(each.poll() for each in node.processes))
        return "\n".join(f"node {node.id}: {node.log_tail()}" for node in nodes)

    @property
    def durability(self) -> Durability:
        """Synced on a majority, whatever was asked for."""
        return store_durability("always", NODES)

    def settings_used(self) -> dict[str, str]:
        """Its size."""
        return {"nodes": str(NODES)}
