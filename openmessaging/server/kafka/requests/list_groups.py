"""ListGroups: the groups with members or offsets, native ones too. Clients ask every broker; a follower has none."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.coordinator import CONSUMER


async def handle(client: Client, request: m.ListGroupsRequest) -> m.ListGroupsResponse:
    """List the groups of the given states and types, or all."""
    states, kinds = set(map(str.lower, request.states_filter)), set(map(str.lower, request.types_filter))
    with client.reporting(response := m.ListGroupsResponse()):
        response.groups = [
            m.ListedGroup(group_id, group.protocol_type or CONSUMER, group.phase, group.kind)
            for group_id, (group, _) in (sorted(client.visible_groups().items()) if client.coordinates() else ())
            if (not states or group.phase.lower() in states) and (not kinds or group.kind in kinds)
        ]
    return response
