"""The driver factory for MQTT."""

from __future__ import annotations

from typing import Any

from openmessaging.drivers.connecting import Servers, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.transport.failures import next_step


class MqttFactory(FactoryDefaults):
    """Opens drivers on brokers."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: those of `openmessaging/transport/credentials.py`; `CLIENT_ID`, a unique and stable name
        for this program, under which the broker keeps its consumers' messages.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if paho-mqtt is missing or no host is reachable, `Code.UNAUTHORIZED`
        if the login fails.
        """
        with requires(access_point, "paho-mqtt", "mqtt"):
            from openmessaging.drivers.mqtt.driver import MqttDriver
        servers = Servers.of(access_point, attributes)
        opened = MqttDriver(servers, attributes.get("CLIENT_ID"), operation_timeout(attributes))
        try:
            await opened.open()
        except OMSRuntimeException:  # OMSTimeOutException is an OSError too
            raise
        except OSError as cause:
            text = f"{access_point.url}: {str(cause) or 'no answer'}"
            step = next_step(cause, "Start the broker, or check host and port")
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, text, next_step=step) from cause
        return opened


driver = MqttFactory()
"""The driver's entry point."""
