"""`oms serve` as a process on loopback."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar

from openmessaging.testing.servers.server import Server, free_port

OMS = (sys.executable, "-P", "-m", "openmessaging.cli")


class OmsServer(Server):
    """One `oms serve`, with its store in `<folder>/store` and its output in `<folder>/log`.

    Args:
        folder: where it writes, created if needed; None: a temporary directory, deleted at the end.
        http: whether it also serves HTTP.
        kafka: whether it also serves Kafka's clients.
        arguments: more arguments of `oms serve`. They override its own, such as `--store`.
        environment: more variables, such as `OMS_SERVE_LIMITS_BUSY_POLL`. It inherits none that begins with `OMS_`.
    """

    name: ClassVar[str] = "oms"
    ready_within: ClassVar[float] = 120.0

    def __init__(
        self,
        folder: Path | None = None,
        *,
        http: bool = False,
        kafka: bool = False,
        arguments: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
    ) -> None:
        if folder is not None:
            folder = folder.absolute()
            folder.mkdir(parents=True, exist_ok=True)
        super().__init__(folder)
        self.store = self.folder / "store"
        self.http_port = free_port() if http else None
        self.kafka_port = free_port() if kafka else None
        self.arguments = list(arguments)
        """More arguments of `oms serve`, from its next start."""
        self.environment = dict(environment or {})
        self.command = list(OMS)
        """The command that runs `oms`. Change it for another installation, or to put a program in front."""
        self._log_start = 0

    @property
    def http_url(self) -> str | None:
        """Its HTTP URL; None if it does not serve HTTP."""
        return f"http://127.0.0.1:{self.http_port}" if self.http_port else None

    @property
    def bootstrap_servers(self) -> str | None:
        """Its address for Kafka's clients; None if it does not serve them."""
        return f"127.0.0.1:{self.kafka_port}" if self.kafka_port else None

    @property
    def process(self) -> subprocess.Popen[bytes]:
        """Its process, while it is started."""
        return self.processes[0]

    def launch(self) -> None:
        """Start it."""
        log = self.folder / "log"
        self._log_start = log.stat().st_size if log.exists() else 0
        command = [*self.command, "serve", "--store", str(self.store), *self._addresses(), "--json", *self.arguments]
        self.spawn(command, child_environment() | self.environment, inherit=False)

    def _addresses(self) -> list[str]:
        ports = {"--listen": self.port, "--http": self.http_port, "--kafka": self.kafka_port}
        return [word for option, port in ports.items() if port for word in (option, str(port))]

    def answers(self) -> bool:
        """Whether it has printed its URL, which it does once it serves and handles signals."""
        with (self.folder / "log").open("rb") as log:
            log.seek(self._log_start)
            return b'{"url": ' in log.read()


def child_environment() -> dict[str, str]:
    """The environment for a child process, which imports the same code as this one and ignores `OMS_` settings meant
    for other servers."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("OMS_") or name == "OMS_DEBUG"}
    return kept | {"PYTHONPATH": os.pathsep.join(os.path.abspath(path) for path in sys.path)}
