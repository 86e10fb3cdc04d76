"""The driver factory for RabbitMQ."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import Servers, default_partitions, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.spi import Driver, FactoryDefaults

GUEST = "guest"
"""RabbitMQ's default user and password, accepted from localhost only."""


class RabbitmqFactory(FactoryDefaults):
    """Opens drivers on RabbitMQ."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: those of `openmessaging/transport/credentials.py`; `vhost` (default `/`); `auto_create`
        (True: create a queue on first use); `partitions` (1, for auto-created queues); `streams` (False; if True, new
        queues retain their messages for browsing).

        Raises OMSRuntimeException 10000 when no host can be reached or the client is not installed, 1401 for an
        account that RabbitMQ refuses, 1418 for wrong attributes.
        """
        with requires(access_point, "aiormq", "rabbitmq"):
            from openmessaging.drivers.rabbitmq.driver import RabbitmqDriver
            from openmessaging.drivers.rabbitmq.link import Link
            from openmessaging.drivers.rabbitmq.streams import RabbitmqStreamsDriver
        servers = Servers.of(access_point, attributes)
        partitions = default_partitions(attributes)
        if servers.user in ("", GUEST):
            key = servers.key
            servers.user, servers.key = GUEST, lambda: key() or GUEST
        vhost = str(attributes.get("vhost") or "/")
        link = Link(servers, vhost)
        await link.open()
        driver = RabbitmqStreamsDriver if attributes.get("streams") else RabbitmqDriver
        return driver(link, Link(servers, vhost), partitions, operation_timeout(attributes))
