"""The base class of the servers that the benchmark starts."""

from __future__ import annotations

from abc import abstractmethod
from pathlib import Path
from typing import Any, ClassVar

from openmessaging.benchmark.driver import Durability
from openmessaging.testing.servers import Server


class BenchServer(Server):
    """A local server with settings for production. A subclass also derives from the system's class for tests.

    Args:
        folder: an empty directory for all that it writes.
        synced: whether to sync before each acknowledgement. If not, it syncs later, where the system can.
    """

    client: ClassVar[str] = "api"
    """The driver that uses the system's own client."""
    warm_up_seconds: ClassVar[float] = 0
    """The time under full load that its compiler needs before the first run."""

    def __init__(self, folder: Path, synced: bool) -> None:
        super().__init__(folder)
        self.synced = synced

    @property
    @abstractmethod
    def durability(self) -> Durability:
        """The durability that follows from its settings."""

    @abstractmethod
    def settings_used(self) -> dict[str, str]:
        """The settings that differ from the system's defaults, without ports and paths."""

    def versions(self) -> dict[str, str]:
        """The versions of the running server and of what it runs on, by name."""
        return {}

    def driver_settings(self, client: str) -> dict[str, Any]:  # noqa: ARG002 - for subclasses
        """The keys of a driver file for it, for the driver `api` or that of its `client`."""
        return {"url": self.url, "attributes": self.attributes}
