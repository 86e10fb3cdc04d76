"""MQTT: Debian's `mosquitto`. It has no synced writes: its file is rewritten on each change, asynchronously.

Its queues are unlimited here. By default it silently drops what exceeds 1,000 messages for a consumer that is away.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from typing import ClassVar

from openmessaging.testing.servers.server import Server

CONFIGURATION = """
listener {port} 127.0.0.1
allow_anonymous true
persistence_location {folder}/
user root
"""
CONNECT = b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x0a\x00\x00"


class Mosquitto(Server):
    """One node, for MQTT 3.1.1 and 5."""

    name: ClassVar[str] = "mosquitto"
    driver: ClassVar[str] = "mqtt"
    programs: ClassVar[Mapping[str, str]] = {"mosquitto": "apt-get install mosquitto"}
    settings: Mapping[str, str] = {
        "persistence": "true",
        "autosave_interval": "1",
        "autosave_on_changes": "true",
        "max_queued_messages": "0",
    }
    """Lines of its configuration, from its next start."""

    def launch(self) -> None:
        """Start it."""
        configuration = self.folder / "mosquitto.conf"
        lines = "".join(f"{name} {value}\n" for name, value in self.settings.items())
        configuration.write_text(CONFIGURATION.format(**vars(self)) + lines)
        self.spawn([self.program("mosquitto"), "-c", str(configuration)])

    def answers(self) -> bool:
        """Whether it accepts a client."""
        with socket.create_connection(("127.0.0.1", self.port), 1) as connection:
            connection.sendall(CONNECT)
            return connection.recv(4) == b"\x20\x02\x00\x00"
