"""The driver factory for PostgreSQL."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import default_partitions, requires
from openmessaging.drivers.postgresql.migrations import DEFAULT_SCHEMA
from openmessaging.drivers.postgresql.url import parse_url
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.spi import Driver, FactoryDefaults


class PostgresFactory(FactoryDefaults):
    """Opens drivers on PostgreSQL."""

    def parse_url(self, url: str) -> AccessPoint:
        """Parse a URL as PostgreSQL's own clients do. Raises OMSRuntimeException 10001."""
        return parse_url(url)

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect, and create or upgrade the schema. Raises OMSRuntimeException 1401, 1403, 1418, 10000."""
        with requires(access_point, "asyncpg", "postgresql"):
            from openmessaging.drivers.postgresql.database import open_database
            from openmessaging.drivers.postgresql.dialer import Dialer
            from openmessaging.drivers.postgresql.driver import PostgresDriver
        dialer, schema = Dialer(access_point, attributes), str(attributes.get("schema", DEFAULT_SCHEMA))
        if schema == "public":  # Prisma's URLs name it, for the application's own tables
            schema = DEFAULT_SCHEMA
        timeout, partitions = operation_timeout(attributes), default_partitions(attributes)
        database = await open_database(dialer, schema, timeout)
        return PostgresDriver(database, timeout, partitions)


driver = PostgresFactory()
"""The driver's entry point."""
