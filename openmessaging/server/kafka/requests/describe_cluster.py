"""DescribeCluster: this server as the only broker and as the controller."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import authorized
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import CLUSTER_ID, NODE_ID, Client

_BROKERS = 1


async def handle(client: Client, request: m.DescribeClusterRequest) -> m.DescribeClusterResponse:
    """Describe the server."""
    if request.endpoint_type != _BROKERS:
        return m.DescribeClusterResponse(0, Error.MISMATCHED_ENDPOINT_TYPE, "this is a broker. Use bootstrap.servers")
    brokers = [m.DescribeClusterBroker(NODE_ID, *client.broker)]
    response = m.DescribeClusterResponse(cluster_id=CLUSTER_ID, controller_id=NODE_ID, brokers=brokers)
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = authorized.on_cluster(client)
    return response
