"""The driver factory for PostgreSQL."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.connecting import default_partitions, requires
from openmessaging.drivers.postgresql.migrations import DEFAULT_SCHEMA
from openmessaging.drivers.postgresql.url import parse_url
from openmessaging.model.access_point import UPGRADE_AT, AccessPoint, UpgradeTime, operation_timeout
from openmessaging.model.spi import Driver, FactoryDefaults

if TYPE_CHECKING:
    from openmessaging.drivers.postgresql.coroutines import Address
    from openmessaging.drivers.postgresql.database import Database
    from openmessaging.drivers.postgresql.dialer import Dialer
    from openmessaging.drivers.postgresql.joined import JoinedDatabase


class PostgresFactory(FactoryDefaults):
    """Opens drivers on PostgreSQL."""

    def parse_url(self, url: str) -> AccessPoint:
        """Parse a URL as PostgreSQL's own clients do. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
        return parse_url(url)

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect, and create or upgrade the schema.

        Raises `Code.UNAUTHORIZED`, `Code.FORBIDDEN`, `Code.BAD_PARAMETER` or `Code.CANNOT_BUILD_AN_ACCESS_POINT`.
        """
        with requires(access_point, "asyncpg", "postgresql"):
            from openmessaging.drivers.postgresql.driver import PostgresDriver

        partitions = default_partitions(attributes)
        database = await self.open_database(access_point, attributes)
        return PostgresDriver(database, operation_timeout(attributes), partitions)

    def join(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> JoinedDatabase:
        """Return the queues for sends on applications' connections. This does not connect."""
        with requires(access_point, "asyncpg", "postgresql"):
            from openmessaging.drivers.postgresql.driver import PostgresDriver
            from openmessaging.drivers.postgresql.guard import Guard
            from openmessaging.drivers.postgresql.joined import JoinedDatabase

        new_dialer = partial(self.dialer_for, access_point, attributes)
        is_own = partial(self.names, access_point)
        guard = Guard(new_dialer, is_own, schema_of(attributes), operation_timeout(attributes))
        partitions = default_partitions(attributes)
        return JoinedDatabase(guard, partitions, PostgresDriver.capabilities, PostgresDriver.max_body_bytes)

    async def open_database(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> Database:
        """Check the database, and create or upgrade the schema."""
        from openmessaging.drivers.postgresql.database import open_database

        dialer = self.dialer_for(access_point, attributes)
        upgrade_at = attributes.get(UPGRADE_AT, UpgradeTime.CONNECTING)
        return await open_database(dialer, schema_of(attributes), operation_timeout(attributes), upgrade_at)

    def dialer_for(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> Dialer:
        """Return what opens the driver's own connections."""
        from openmessaging.drivers.postgresql.dialer import Dialer

        return Dialer(access_point, attributes)

    def names(self, access_point: AccessPoint, address: Address) -> bool:
        """Return whether a URL names the same host, port and database as an application's connection."""
        if address.database != (access_point.region or access_point.account_id):
            return False

        own = [(_usual_name(host), port) for host, port in access_point.addresses]
        return (_usual_name(address.host), address.port) in own


def schema_of(attributes: Mapping[str, Any]) -> str:
    """Return the name of the queues' schema."""
    schema = str(attributes.get("schema", DEFAULT_SCHEMA))
    if schema == "public":  # Prisma's URLs name it, for the application's own tables.
        return DEFAULT_SCHEMA
    return schema


def _usual_name(host: str) -> str:
    return "127.0.0.1" if host == "localhost" else host


driver = PostgresFactory()
"""The driver's entry point."""
