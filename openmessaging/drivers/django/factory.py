"""The driver factory for a database of Django."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from msgspec.structs import asdict, replace

from openmessaging.drivers.connecting import requires
from openmessaging.drivers.django.url import parse_url
from openmessaging.drivers.postgresql.factory import PostgresFactory, schema_of
from openmessaging.model.access_point import AccessPoint

if TYPE_CHECKING:
    from openmessaging.drivers.postgresql.coroutines import Address
    from openmessaging.drivers.postgresql.database import Database
    from openmessaging.drivers.postgresql.dialer import Dialer
    from openmessaging.drivers.postgresql.joined import JoinedDatabase


class DjangoFactory(PostgresFactory):
    """This factory connects to a PostgreSQL database that is configured in Django's `DATABASES` setting."""

    def parse_url(self, url: str) -> AccessPoint:
        """Parse a URL without reading the settings. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
        if "django.db" in sys.modules:
            from openmessaging.drivers.django import isolation

            isolation.watch_connections()  # Later calls come from the event loop's thread, which does not see them.
        return parse_url(url)

    def join(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> JoinedDatabase:
        """Return the queues for sends on applications' connections. Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT`."""
        _take_into_use(access_point, attributes)
        return super().join(access_point, attributes)

    async def open_database(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> Database:
        """Check the database. During a `TestCase`, the driver then works in that test's transaction."""
        _take_into_use(access_point, attributes)
        from openmessaging.drivers.django.borrowed import BorrowedDatabase
        from openmessaging.drivers.django.isolation import connection_of_test_case

        database = await super().open_database(access_point, attributes)
        connection = connection_of_test_case(str(access_point.region))
        if connection is None:
            return database

        # As behind a pooler, no notification would arrive.
        return BorrowedDatabase(**asdict(replace(database, is_pooled=True)), connection=connection)

    def dialer_for(self, access_point: AccessPoint, attributes: Mapping[str, Any]) -> Dialer:
        """Return an object that connects with the current settings, and reads the password anew each time."""
        from openmessaging.drivers.django.isolation import refuse_real_database
        from openmessaging.drivers.django.settings import parameters_of

        alias = str(access_point.region)
        refuse_real_database(alias)

        parameters = parameters_of(alias)
        parameters.pop("password", None)
        defaults = {
            "ACCOUNT_KEY": lambda: parameters_of(alias).get("password", ""),
            "ALLOW_CLEARTEXT": True,  # Only sslmode says whether TLS is needed, as for Django's own connections.
            "sslpassword": parameters.pop("sslpassword", None),
        }

        server = super().parse_url(f"postgresql://?{urlencode(parameters, quote_via=quote)}")
        return super().dialer_for(server, server.attributes({**defaults, **attributes}))

    def names(self, access_point: AccessPoint, address: Address) -> bool:
        """Return whether an application's connection is that of the URL's alias."""
        return address.alias == access_point.region


def _take_into_use(access_point: AccessPoint, attributes: Mapping[str, Any]) -> None:
    """Check the alias, and have tests clean its queues up."""
    with requires(access_point, "Django", "django"):
        from openmessaging.drivers.django.isolation import flush_with_tests
        from openmessaging.drivers.django.settings import connection_of

    alias = str(access_point.region)
    connection_of(alias)
    flush_with_tests(alias, schema_of(attributes))


driver = DjangoFactory()
"""The driver's entry point."""
