"""DescribeQuorum: the store's log as Kafka's metadata log, with the leader, its term, and how far each node is."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.brokers import broker_id
from openmessaging.server.kafka.client import Client


async def handle(client: Client, _: m.DescribeQuorumRequest) -> m.DescribeQuorumResponse:
    """Describe the one log, whichever was asked for."""
    with client.reporting(response := m.DescribeQuorumResponse()):
        end, now_ms = client.topics.engine.durable + 1, client.node.now_ms()
        log = m.DescribeQuorumResponsePartitionData(leader_id=client.brokers().leader, high_watermark=end)
        response.topics = [m.DescribeQuorumResponseTopicData("__cluster_metadata", [log])]
        if client.node.cluster is None:
            log.current_voters = [m.ReplicaState(log.leader_id, end, now_ms, now_ms)]
            return response
        status = client.node.cluster.leadership.replica.status()
        log.leader_epoch, log.high_watermark = status.term, status.commit_index + 1
        for each in status.members:
            heard_ms = now_ms if each.reachable else -1
            end = -1 if each.match_index is None else each.match_index + 1
            state = m.ReplicaState(broker_id(each.id), end, heard_ms, heard_ms if each.lag == 0 else -1)
            (log.current_voters if each.voter else log.observers).append(state)
    return response
