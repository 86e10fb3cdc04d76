"""`oms serve`."""

from __future__ import annotations

from openmessaging.benchmark.driver import Durability
from openmessaging.benchmark.drivers.api import store_durability
from openmessaging.benchmark.servers.server import BenchServer
from openmessaging.testing.servers import OmsServer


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
