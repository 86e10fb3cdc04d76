"""The driver factory for RabbitMQ."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import Servers, default_partitions, flag, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.transport.failures import explaining_tls

GUEST = "guest"
"""RabbitMQ's default user and password, accepted from localhost only."""


class RabbitmqFactory(FactoryDefaults):
    """Opens drivers on RabbitMQ."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect to RabbitMQ.

        The attributes are those of `openmessaging/transport/credentials.py`, and these:

        - `vhost`: the virtual host. Default: `/`.
        - `auto_create`: whether a queue is created on first use. Default: True.
        - `partitions`: the number of partitions of such a queue. Default: 1.
        - `management`: the URL of the management API, which is needed to list queues and groups.
        - `streams`: whether all new queues keep their messages for browsing. Default: False.
        - `priorities`: whether a message's priority becomes RabbitMQ's priority. Default: False.
        - `dead_letter_exchange`: whether dead letters are left to RabbitMQ. Default: only where a queue is known to
          have a dead-letter exchange.

        Raises:
            OMSSecurityException: RabbitMQ refuses the account (`ErrorKind.UNAUTHORIZED`).
            OMSRuntimeException: No host can be reached, or the client library is not installed
                (`ErrorKind.CANNOT_CONNECT`). Or an attribute is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        with requires(access_point, "aiormq", "rabbitmq"):
            from openmessaging.drivers.rabbitmq.admin import Options
            from openmessaging.drivers.rabbitmq.amazon_mq import is_amazon_mq
            from openmessaging.drivers.rabbitmq.connection import Link
            from openmessaging.drivers.rabbitmq.driver import RabbitmqDriver
            from openmessaging.drivers.rabbitmq.management import Management
        servers = Servers.of(access_point, attributes)
        timeout = operation_timeout(attributes)
        options = Options(
            default_partitions(attributes),
            timeout,
            flag(attributes, "streams", False),
            flag(attributes, "priorities", False),
            None if attributes.get("dead_letter_exchange") is None else flag(attributes, "dead_letter_exchange", False),
        )
        if servers.user in ("", GUEST):
            key = servers.key
            servers.user, servers.key = GUEST, lambda: key() or GUEST
        vhost = str(attributes.get("vhost") or "/")
        management = Management(attributes.get("management"), servers, vhost, attributes)
        link = Link(servers, vhost, timeout, is_amazon_mq=await is_amazon_mq(servers, management))
        with explaining_tls():
            await link.open()
        return RabbitmqDriver(link, Link(servers, vhost, timeout), management, options)
