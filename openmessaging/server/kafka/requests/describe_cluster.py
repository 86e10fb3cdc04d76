"""DescribeCluster: the brokers, with the leader as the controller."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import authorized
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client

_BROKERS = 1


async def handle(client: Client, request: m.DescribeClusterRequest) -> m.DescribeClusterResponse:
    """Describe the server."""
    if request.endpoint_type != _BROKERS:
        return m.DescribeClusterResponse(0, Error.MISMATCHED_ENDPOINT_TYPE, "this is a broker. Use bootstrap.servers")
    brokers = client.brokers()
    online = [m.DescribeClusterBroker(broker_id, *at) for broker_id, at in brokers.online.items()]
    response = m.DescribeClusterResponse(
        cluster_id=client.topics.cluster_id(), controller_id=brokers.leader, brokers=online
    )
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = authorized.on_cluster(client)
    return response
