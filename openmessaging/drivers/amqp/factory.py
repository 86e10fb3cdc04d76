"""The driver factory for AMQP 1.0."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.amqp.url import FOR_RABBITMQ
from openmessaging.drivers.connecting import Servers, default_partitions, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.transport.failures import explaining_tls


class AmqpFactory(FactoryDefaults):
    """Opens drivers on ActiveMQ Artemis."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: those of `openmessaging/transport/credentials.py`; `auto_create` (default True: create a
        queue on first use); `partitions` (1, for auto-created queues).

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` when the client is missing or no host can be reached,
        `Code.UNAUTHORIZED` for an account that the broker refuses, `Code.BAD_PARAMETER` for wrong attributes.
        """
        hint = f", which needs a C compiler on most machines. {FOR_RABBITMQ}"
        with requires(access_point, "python-qpid-proton", "amqp", hint):
            from openmessaging.drivers.amqp.artemis import require_artemis
            from openmessaging.drivers.amqp.connection import Link
            from openmessaging.drivers.amqp.driver import AmqpDriver
        link = Link(Servers.of(access_point, attributes), operation_timeout(attributes))
        partitions = default_partitions(attributes)
        with explaining_tls():
            await link.open()

        try:
            await require_artemis(link, access_point.url)
        except BaseException:
            await link.close()
            raise

        return AmqpDriver(link, partitions, operation_timeout(attributes))


driver = AmqpFactory()
"""The driver's entry point."""
