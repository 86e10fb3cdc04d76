"""The driver factory for Pulsar."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import Servers, default_partitions, requires
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.spi import Driver, Durability, FactoryDefaults

_ADMIN_PORT_OFFSET = 8080 - 6650
"""The default distance between the broker port and the admin port."""
_ACK_TIMEOUT = 30.0
"""How long acks are retried, in seconds, unless OPERATION_TIMEOUT is longer."""


class PulsarFactory(FactoryDefaults):
    """Opens drivers on Pulsar clusters."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: `admin`, the admin API's URL (default: the broker port plus 1,430, so 8080 for 6650);
        `tenant` (`public`); `auto_create` (True: create a queue on first use); `partitions` (1, for auto-created
        queues); `durability` (`memory`; `fsync` or `quorum` if your bookies guarantee it); and those of
        `openmessaging/transport/credentials.py`, with TLS by files only.

        Raises OMSRuntimeException 10000 if pulsar-client is missing or the cluster is unreachable, 1401 if the login
        fails.
        """
        with requires(access_point, "pulsar-client", "pulsar"):
            from openmessaging.drivers.pulsar.driver import open_driver
            from openmessaging.drivers.pulsar.link import Address
        servers = Servers.of(access_point, attributes)
        host, port = access_point.addresses[0]
        scheme = "https" if servers.tls else "http"
        address = Address(
            brokers=",".join(f"{host}:{port}" for host, port in access_point.addresses),
            admin=str(attributes.get("admin") or f"{scheme}://{host}:{port + _ADMIN_PORT_OFFSET}").rstrip("/"),
            tenant=str(attributes.get("tenant") or "public"),
            key=servers.key,
            tls=servers.tls,
            authority=attributes.get("TLS_AUTHORITY"),
        )
        partitions = default_partitions(attributes)
        durability = Durability(attributes.get("durability", "memory"))
        ack_timeout = max(float(attributes.get("OPERATION_TIMEOUT", 0)) / 1000, _ACK_TIMEOUT)
        return await open_driver(address, partitions, durability, ack_timeout)
