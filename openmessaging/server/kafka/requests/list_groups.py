"""ListGroups: the groups with members or offsets, native ones too, on queues that the user may see."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.coordinator import CONSUMER
from openmessaging.serving.security.grants import Action

_TYPE = "classic"


async def handle(client: Client, request: m.ListGroupsRequest) -> m.ListGroupsResponse:
    """List the groups of the given states, or all."""
    if not client.listener.leads:  # clients ask every broker
        return m.ListGroupsResponse()
    response, coordinator = m.ListGroupsResponse(), client.coordinator
    if request.types_filter and _TYPE not in map(str.lower, request.types_filter):
        return response
    stored, states = coordinator.stored(), {state.lower() for state in request.states_filter}
    for group_id in sorted({*stored, *coordinator.groups}):
        group = coordinator.group(group_id)
        queues = [*coordinator.subscribed(group_id), *(each.queue.name for each in stored.get(group_id, ()))]
        visible = not queues or any(client.may(Action.LOOK, queue) for queue in queues)
        if visible and (not states or group.phase.lower() in states):
            response.groups.append(m.ListedGroup(group_id, group.protocol_type or CONSUMER, group.phase, _TYPE))
    return response
