"""Pulsar standalone: broker, bookie and metadata in one process, every entry synced before it is answered."""

from __future__ import annotations

import base64
import hmac
import json
import secrets
import urllib.request
from pathlib import Path
from typing import Any, ClassVar

from openmessaging.testing.servers.java import JavaServer
from openmessaging.testing.servers.server import free_port

VERSION = "4.0.8"
CONFIGURATION = """
brokerServicePort={port}
webServicePort={web_port}
bindAddress=127.0.0.1
bindAddresses=far:pulsar://127.0.0.1:{far_port}
advertisedListeners=all:pulsar://127.0.0.1:{port},far:pulsar://127.0.0.1:{through}
journalSyncData=true
journalMaxGroupWaitMSec=1
webSocketServiceEnabled=false
managedLedgerCacheSizeMB=32
dbStorage_writeCacheMaxSizeMb=32
dbStorage_readAheadCacheMaxSizeMb=16
dbStorage_rocksDB_blockCacheSize=8388608
numIOThreads=2
maxMessageSize=5177344
numHttpServerThreads=4
delayedDeliveryTickTimeMillis=100
acknowledgmentAtBatchIndexLevelEnabled=true
managedLedgerDefaultMarkDeleteRateLimit=0
authenticationEnabled=true
authorizationEnabled=true
authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken
tokenSecretKey=data:;base64,{secret}
anonymousUserRole=admin
superUserRoles=admin
"""
"""Overrides of the default settings; the last value wins."""
WEB_ABOVE = 8080 - 6650
"""The distance between its default ports, so that a client can derive one from the other."""
LOGGING = """<Configuration status="ERROR">
  <Appenders><Console name="out"><PatternLayout pattern="%d{HH:mm:ss.SSS} %p %c{1} %m%n"/></Console></Appenders>
  <Loggers><Root level="WARN"><AppenderRef ref="out"/></Root></Loggers>
</Configuration>
"""
OPENED = (
    "java.base/java.io",
    "java.base/java.util.zip",
    "java.base/java.nio",
    "java.base/jdk.internal.misc",
    "java.base/jdk.internal.platform",
    "java.base/sun.net",
    "java.management/sun.management",
    "jdk.management/com.sun.management.internal",
)


class Pulsar(JavaServer):
    """One node with its admin API on `web_port`. Clients without a token may do everything; others have their role's
    grants."""

    name: ClassVar[str] = "pulsar"
    artifacts: ClassVar[tuple[str, ...]] = (f"org.apache.pulsar:pulsar-server-distribution:{VERSION}:tar.gz:bin",)
    memory: ClassVar[tuple[str, ...]] = ("-Xms200m", "-Xmx400m", "-XX:MaxDirectMemorySize=256m")

    def __init__(self, folder: Path | None = None) -> None:
        super().__init__(folder)
        self.port = free_port(WEB_ABOVE)
        self.web_port = self.port + WEB_ABOVE
        self.secret = base64.b64encode(secrets.token_bytes(32)).decode()
        self._bookie_port, self.far_port, self.through = free_port(), free_port(), free_port()

    @property
    def between(self) -> tuple[int, int]:
        """The ports of a listener that advertises the proxy's port, as clients follow advertised addresses."""
        return self.far_port, self.through

    @property
    def attributes(self) -> dict[str, Any]:
        """The address of the admin API."""
        return {"admin": f"http://127.0.0.1:{self.web_port}"}

    def token(self, role: str) -> str:
        """A JSON Web Token for a role."""
        parts = (b'{"alg":"HS256"}', json.dumps({"sub": role}).encode())
        text = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts)
        signature = hmac.digest(base64.b64decode(self.secret), text, "sha256")
        return (text + b"." + base64.urlsafe_b64encode(signature).rstrip(b"=")).decode()

    @classmethod
    def class_path(cls) -> list[str]:
        """Its jars."""
        return [f"{cls.fetched()}/apache-pulsar-{VERSION}/lib/*"]

    def launch(self) -> None:
        """Start it."""
        given = (self.fetched() / f"apache-pulsar-{VERSION}" / "conf" / "standalone.conf").read_text()
        (self.folder / "standalone.conf").write_text(given + CONFIGURATION.format(**vars(self)))
        (self.folder / "log4j2.xml").write_text(LOGGING)
        options = [
            "-Dio.netty.tryReflectionSetAccessible=true",
            f"-Dlog4j2.configurationFile={self.folder}/log4j2.xml",
            "-Dlog4j.shutdownHookEnabled=false",
            *(f"--add-opens={opened}=ALL-UNNAMED" for opened in OPENED),
        ]
        arguments = {
            "-c": f"{self.folder}/standalone.conf",
            "--metadata-dir": f"{self.folder}/metadata",
            "--bookkeeper-dir": f"{self.folder}/bookie",
            "--bookkeeper-port": str(self._bookie_port),
        }
        without = ["--no-functions-worker", "--no-stream-storage"]
        pairs = [part for pair in arguments.items() for part in pair]
        self.spawn(self.java("org.apache.pulsar.PulsarStandaloneStarter", *pairs, *without, options=options))

    def answers(self) -> bool:
        """Whether the broker is ready and the default namespace exists."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.web_port}/admin/v2/brokers/ready", timeout=2) as ready:
            if ready.read() != b"ok":
                return False
        with urllib.request.urlopen(
            f"http://127.0.0.1:{self.web_port}/admin/v2/namespaces/public", timeout=2
        ) as all_of:
            return b"public/default" in all_of.read()


SETUPS = (Pulsar,)
