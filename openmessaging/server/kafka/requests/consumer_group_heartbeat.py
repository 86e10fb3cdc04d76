"""ConsumerGroupHeartbeat: refuses the newer group protocol (KIP-848), as a Kafka that has it switched off does.

If the request were not offered, librdkafka's consumer would wait without a word.
"""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client


async def handle(client: Client, _: m.ConsumerGroupHeartbeatRequest) -> m.ConsumerGroupHeartbeatResponse:
    """Refuse the member."""
    client.warn(reason := "this server has only the classic group protocol. Set group.protocol=classic")
    return m.ConsumerGroupHeartbeatResponse(0, Error.UNSUPPORTED_VERSION, reason)
