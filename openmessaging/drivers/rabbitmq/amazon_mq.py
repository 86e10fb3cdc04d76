"""Recognises Amazon MQ, which accepts the declaration of queue types that it does not support.

A probe cannot find those restrictions, since the declaration itself does the harm. Amazon's developer guide says that
creating a stream results in data loss, and that a quorum queue raises a critical alarm before RabbitMQ 3.13.
"""

from __future__ import annotations

import asyncio
import re

from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.rabbitmq.management import POLICY_WAIT, Management
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import OMSRuntimeException

_HOST = re.compile(r"\.mq\.[a-z0-9-]+\.(amazonaws\.com(\.cn)?|on\.aws)\.?\Z", re.IGNORECASE)
_OPERATOR_POLICY = "default_operator_policy_AWS_managed"

QUORUM_QUEUES_SINCE = (3, 13)
NO_QUORUM_QUEUES = Problem(
    "new queues are quorum queues, for which Amazon MQ raises a critical alarm before RabbitMQ 3.13",
    "Upgrade the broker",
    fatal=False,
)
NO_STREAMS = Problem(
    "Amazon MQ does not support streams, and says that creating one loses data",
    'Leave out the attribute `streams`, retention="keep", and emulations that keep state. '
    'Keep job states and schedules in another system, with App(…, state_url="redis://…")',
    fatal=False,
)


async def is_amazon_mq(servers: Servers, management: Management) -> bool:
    """Return whether a broker has a host name of Amazon MQ, or shows its operator policy in the management API."""
    if any(_HOST.search(host) for host, _ in servers.addresses):
        return True

    # Amazon MQ always has TLS, so other brokers are spared the request.
    if not servers.tls or not management:
        return False

    try:
        async with asyncio.timeout(POLICY_WAIT):
            return await management.get("operator-policies", _OPERATOR_POLICY) is not None
    except OMSRuntimeException, TimeoutError:
        return False
