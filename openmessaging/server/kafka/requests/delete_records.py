"""DeleteRecords: deletes a partition's messages before an offset, for native consumers too. -1 is its end."""

from __future__ import annotations

from openmessaging.broker.queue import Partition
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action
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
                await in_thread(_trim, client, partition, partition.visible if wanted.offset == -1 else wanted.offset)
                result.low_watermark = partition.start
    return response


def _trim(client: Client, partition: Partition, start: int) -> None:
    if partition.queue.compact:
        raise KafkaError(Error.POLICY_VIOLATION, f"{partition.queue.name} is compacted. Delete keys with tombstones")
    if not 0 <= start <= partition.visible:
        raise KafkaError(Error.OFFSET_OUT_OF_RANGE)
    runner = client.topics.runner
    runner.change(lambda engine, now_ms: engine.decide_trim(now_ms, {partition.id: start}))
    runner.flush()  # another client's trim may be pending, and the index must not get ahead of the log
    runner.indexes.trim(partition.id, start)
