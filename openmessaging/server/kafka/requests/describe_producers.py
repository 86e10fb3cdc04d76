"""DescribeProducers: the idempotent producers that a partition remembers."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action


async def handle(client: Client, request: m.DescribeProducersRequest) -> m.DescribeProducersResponse:
    """List the producers of each partition, once if it is named twice."""
    response = m.DescribeProducersResponse()
    found: dict[int, list[m.ProducerState]] = {}
    for each in client.topics.runner.read(lambda engine: list(engine.sequences.producers.values())):
        state = m.ProducerState(each.id, each.epoch, each.batches[-1][1], each.last_ms, -1)
        found.setdefault(each.partition_id, []).append(state)
    for topic in request.topics:
        results = [m.PartitionResponse(number) for number in topic.partition_indexes]
        response.topics.append(m.TopicResponse(topic.name, results))
        for result in results:
            with client.reporting(result):
                partition = client.partition(topic.name, result.partition_index, Action.LOOK)
                result.active_producers = found.pop(partition.id, [])
    return response
