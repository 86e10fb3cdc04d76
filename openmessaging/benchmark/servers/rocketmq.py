"""RocketMQ."""

from __future__ import annotations

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.servers.server import BenchServer
from openmessaging.testing.servers.java import PRODUCTION
from openmessaging.testing.servers.rocketmq import VERSION, Rocketmq

_SHIPPED_SIZES = {"mappedFileSizeCommitLog": 1 << 30, "maxHashSlotNum": 5_000_000, "maxIndexNum": 20_000_000}
"""RocketMQ's default sizes of commit log and index files. The server for tests has smaller ones."""


class RocketmqServer(BenchServer, Rocketmq):
    """A name server, and a broker with its proxy in one process."""

    client = "rocketmq"
    warm_up_seconds = 20
    tuning = PRODUCTION
    memory = ("-Xms1g", "-Xmx1g", "-XX:MaxDirectMemorySize=15g")

    def launch(self) -> None:
        """Start it."""
        self.broker_settings, self.proxy_settings = {**_SHIPPED_SIZES, **self._settings}, {}
        super().launch()

    @property
    def durability(self) -> Durability:
        """The durability of its flush mode."""
        return Durability(sync="always" if self.synced else "later", copies=1, quorum=1, settings=self._settings)

    @property
    def _settings(self) -> dict[str, str]:
        return {"flushDiskType": "SYNC_FLUSH" if self.synced else "ASYNC_FLUSH"}

    def settings_used(self) -> dict[str, str]:
        """Its settings, and Java's options."""
        return {**self._settings, "java": " ".join((*self.tuning, *self.memory))}

    def versions(self) -> dict[str, str]:
        """The versions of RocketMQ and Java."""
        return {"rocketmq": VERSION, "java": self.java_version()}
