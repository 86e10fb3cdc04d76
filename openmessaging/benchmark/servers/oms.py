"""`oms serve`."""

from __future__ import annotations

from pathlib import Path

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.drivers.api import store_durability
from openmessaging.benchmark.servers.server import BenchServer
from openmessaging.testing.servers import OmsServer, free_port


class OmsServe(BenchServer, OmsServer):
    """One node with its defaults."""

    def launch(self) -> None:
        """Start it."""
        self.arguments = ["--flush", self.settings_used()["flush"]]
        super().launch()

    @property
    def durability(self) -> Durability:
        """The durability of its flush mode."""
        return store_durability(self.settings_used()["flush"])

    def settings_used(self) -> dict[str, str]:
        """Its flush mode."""
        return {"flush": "always" if self.synced else "interval"}


class OmsKafka(OmsServe):
    """The same, reached through Kafka's protocol."""

    client = "kafka"

    def __init__(self, folder: Path, synced: bool) -> None:
        super().__init__(folder, synced)
        self.kafka_port = free_port()

    @property
    def url(self) -> str:
        """The URL of its Kafka listener."""
        return f"oms:kafka://{self.bootstrap_servers}/local"
