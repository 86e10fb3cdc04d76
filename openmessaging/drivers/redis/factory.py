"""The driver factory for Redis."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import Servers, default_partitions, requires
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.spi import Driver, FactoryDefaults


class RedisFactory(FactoryDefaults):
    """Opens drivers on Redis servers."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: those of `openmessaging/transport/credentials.py`; `auto_create` (default True: create a
        queue on first use); `partitions` (1, for auto-created queues).

        Raises OMSRuntimeException 10000 if redis-py is missing, no host is reachable, or the server is too old, a
        cluster or a sentinel; 1401 if the login fails.
        """
        with requires(access_point, "redis-py", "redis"):
            from openmessaging.drivers.redis.driver import open_driver
            from openmessaging.drivers.redis.link import Hosts
        hosts = Hosts(Servers.of(access_point, attributes))
        partitions = default_partitions(attributes)
        return await open_driver(hosts, access_point.url, partitions)


driver = RedisFactory()
"""The driver's entry point."""
