"""FindCoordinator: this server coordinates every group."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import NODE_ID, Client
from openmessaging.server.kafka.requests.init_producer_id import no_transactions

_GROUP, _TRANSACTION = 0, 1


async def handle(client: Client, request: m.FindCoordinatorRequest) -> m.FindCoordinatorResponse:
    """Name this server. Up to version 3 there is one key."""
    if client.version >= 4:
        found = [_find(client, key, request.key_type) for key in request.coordinator_keys]
        return m.FindCoordinatorResponse(coordinators=found)
    one = _find(client, request.key, request.key_type)
    return m.FindCoordinatorResponse(0, one.error_code, one.error_message, one.node_id, one.host, one.port)


def _find(client: Client, key: str, kind: int) -> m.Coordinator:
    result = m.Coordinator(key, -1, "", -1)
    with client.reporting(result):
        if kind != _GROUP:
            raise no_transactions() if kind == _TRANSACTION else KafkaError(Error.INVALID_REQUEST)
        result.node_id, (result.host, result.port) = NODE_ID, client.broker
    return result
