"""Checks that a broker is Artemis. AMQP 1.0 does not define how queues are created, so the driver fits no other."""

from __future__ import annotations

import asyncio

from openmessaging.drivers.amqp.connection import Link
from openmessaging.drivers.amqp.management import Management, Refused
from openmessaging.drivers.amqp.url import FOR_RABBITMQ
from openmessaging.model.errors import Code, OMSRuntimeException, error

_PROBE_TIMEOUT = 3.0
"""Seconds in which a broker that does not name itself must answer a management request."""
_FOR_OTHERS = (
    "Use ActiveMQ Artemis, or a system with its own driver. Queues are created through Artemis' management, "
    "which ActiveMQ Classic, Amazon MQ for ActiveMQ and Azure Service Bus lack"
)


async def require_artemis(link: Link, url: str) -> None:
    """Raise `Code.CANNOT_BUILD_AN_ACCESS_POINT` unless the broker names itself Artemis, or has no name and answers like
    one.
    """
    product = (await link.wire()).product
    if "artemis" in product.lower():
        return

    if product:
        step = FOR_RABBITMQ if "rabbitmq" in product.lower() else _FOR_OTHERS
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url} is {product}, not ActiveMQ Artemis", next_step=step)

    try:
        async with asyncio.timeout(_PROBE_TIMEOUT):
            await Management(link).call("broker", "getVersion")
    except (OMSRuntimeException, Refused, TimeoutError) as cause:
        reason = f"{url} speaks AMQP 1.0, but does not answer the management requests of ActiveMQ Artemis"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=_FOR_OTHERS) from cause
