"""DeleteRecords: deletes a partition's messages before an offset, for native consumers too. -1 is its end.

The messages from an open transaction on stay.
"""

from __future__ import annotations

from openmessaging.broker.kafka.trimming import trim
from openmessaging.broker.queue import Partition
from openmessaging.endpoint.security.grants import Action
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import settings
from openmessaging.server.kafka.client import Client
from openmessaging.system.threads import in_thread


async def handle(client: Client, request: m.DeleteRecordsRequest) -> m.DeleteRecordsResponse:
    """Move the start of each partition."""
    response = m.DeleteRecordsResponse()
    for topic in request.topics:
        results = [m.DeleteRecordsPartitionResult(each.partition_index, -1) for each in topic.partitions]
        response.topics.append(m.DeleteRecordsTopicResult(topic.name, results))
        for wanted, result in zip(topic.partitions, results, strict=True):
            with client.reporting(result):
                partition = client.partition(topic.name, wanted.partition_index, Action.MANAGE)
                client.adopt(partition.queue, topic.name)
                await in_thread(_trim, client, partition, partition.visible if wanted.offset == -1 else wanted.offset)
                result.low_watermark = partition.start
    return response


def _trim(client: Client, partition: Partition, start: int) -> None:
    if partition.queue.compact and "delete" not in settings.own_settings(partition.queue)["cleanup.policy"]:
        raise KafkaError(Error.POLICY_VIOLATION, f"{partition.queue.name} is compacted. Delete keys with tombstones")
    if not 0 <= start <= partition.high_watermark:
        raise KafkaError(Error.OFFSET_OUT_OF_RANGE)
    trim(client.topics.runner, {partition: min(start, partition.visible)}, DropReason.PURGED)
