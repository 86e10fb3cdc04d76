"""RabbitMQ."""

from __future__ import annotations

from contextlib import suppress

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.servers.server import BenchServer
from openmessaging.testing.servers.rabbitmq import PORTS, Rabbitmq, RabbitmqStock


class RabbitmqServer(BenchServer, Rabbitmq):
    """One node as shipped, with the management plugin. Both drivers use quorum queues, which always sync."""

    client = "rabbitmq"
    configuration = PORTS
    plugins = RabbitmqStock.plugins
    tuning = ""

    @property
    def durability(self) -> Durability:
        """One synced copy, also where a later sync was asked for."""
        return Durability(sync="always", copies=1, quorum=1, settings={"x-queue-type": "quorum"})

    def settings_used(self) -> dict[str, str]:
        """The type of its queues."""
        return {"x-queue-type": "quorum"}

    def versions(self) -> dict[str, str]:
        """The versions of RabbitMQ and Erlang."""
        with suppress(OSError):
            told = self.manage("GET", "overview")
            return {"rabbitmq": told["rabbitmq_version"], "erlang": told["erlang_version"]}
        return {}
