"""ShareAcknowledge: accepts, releases, rejects or renews records. A rejected one becomes a dead letter."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import sharing
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.share_sessions import OPEN


async def handle(client: Client, request: m.ShareAcknowledgeRequest) -> m.ShareAcknowledgeResponse:
    """Apply the acknowledgements, and close the session if asked."""
    with client.reporting(response := m.ShareAcknowledgeResponse()):
        if request.share_session_epoch == OPEN:
            raise KafkaError(Error.INVALID_SHARE_SESSION_EPOCH)
        session, no_hint = sharing.enter(client, request), m.ShareAcknowledgeLeaderIdAndEpoch(-1, -1)
        response.acquisition_lock_timeout_ms = session.lock_ms
        for topic in request.topics:
            results = [m.ShareAcknowledgePartitionData(x.partition_index, 0, None, no_hint) for x in topic.partitions]
            response.responses.append(m.ShareAcknowledgeTopicResponse(topic.topic_id, results))
            for given, result in zip(topic.partitions, results, strict=True):
                with client.reporting(result):
                    partition = sharing.partition_of(client, topic.topic_id, given.partition_index)
                    sharing.acknowledge(client, session, partition, given.acknowledgement_batches)
        sharing.leave(client, request)
    return response
