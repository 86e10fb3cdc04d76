"""FindCoordinator: the leader coordinates every group and every transaction."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client

_GROUP, _TRANSACTION = 0, 1


async def handle(client: Client, request: m.FindCoordinatorRequest) -> m.FindCoordinatorResponse:
    """Name this server. Up to version 3 there is one key."""
    brokers = client.brokers()
    code, leader = Error.NONE, (brokers.leader, *brokers.online[brokers.leader])
    if request.key_type not in (_GROUP, _TRANSACTION):
        code, leader = Error.INVALID_REQUEST, (-1, "", -1)
    found = [m.Coordinator(key, *leader, code) for key in request.coordinator_keys]
    return m.FindCoordinatorResponse(0, code, None, *leader, found)
