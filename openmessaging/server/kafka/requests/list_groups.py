"""ListGroups: the groups with members or offsets, native ones too. Clients ask every broker; a follower has none."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.coordinator import CONSUMER


async def handle(client: Client, request: m.ListGroupsRequest) -> m.ListGroupsResponse:
    """List the groups of the given states and types, or all."""
    states, kinds = set(map(str.lower, request.states_filter)), set(map(str.lower, request.types_filter))
    with client.reporting(response := m.ListGroupsResponse()):
        for group_id in client.coordinator.ids() if client.coordinates() else ():
            group, _ = client.visible_group(group_id)
            if group and (not states or group.phase.lower() in states) and (not kinds or group.kind in kinds):
                response.groups.append(
                    m.ListedGroup(group_id, group.protocol_type or CONSUMER, group.phase, group.kind)
                )
            await client.take_turns()
    return response
