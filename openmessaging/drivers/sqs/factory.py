"""The driver factory for Amazon SQS."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import requires
from openmessaging.drivers.sqs.settings import settings_of
from openmessaging.drivers.sqs.url import parse_url
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.spi import Driver, FactoryDefaults


class SqsFactory(FactoryDefaults):
    """Opens drivers on Amazon SQS."""

    def parse_url(self, url: str) -> AccessPoint:
        """Parse a URL with a region, an endpoint or neither. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
        return parse_url(url)

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Find the credentials, and try them.

        Raises `Code.UNAUTHORIZED`, `Code.BAD_PARAMETER` or `Code.CANNOT_BUILD_AN_ACCESS_POINT`.
        """
        with requires(access_point, "boto3", "sqs"):
            from openmessaging.drivers.sqs.client import Client, in_thread
            from openmessaging.drivers.sqs.driver import SqsDriver

        settings = settings_of(access_point, attributes)
        client = await in_thread(Client.connect, settings)
        return SqsDriver(client, settings)


driver = SqsFactory()
"""The driver's entry point."""
