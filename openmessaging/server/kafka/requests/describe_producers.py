"""DescribeProducers: the idempotent producers that a partition remembers, and where their open transactions begin."""

from __future__ import annotations

from openmessaging.endpoint.security.grants import Action
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client


async def handle(client: Client, request: m.DescribeProducersRequest) -> m.DescribeProducersResponse:
    """List the producers of each partition, once if it is named twice."""
    response, wanted = m.DescribeProducersResponse(), {}
    for topic in request.topics:
        results = [m.PartitionResponse(number) for number in topic.partition_indexes]
        response.topics.append(m.TopicResponse(topic.name, results))
        for result in results:
            with client.reporting(result):
                partition = client.partition(topic.name, result.partition_index, Action.LOOK)
                wanted[partition.id] = partition, result
    if not wanted:
        return response

    for _, each in client.topics.look(lambda engine: engine.sequences.producers.capture()):
        if each.partition_id in wanted:
            partition, result = wanted[each.partition_id]
            first = partition.transactions.open.get(each.id, -1)
            state = m.ProducerState(each.id, each.epoch, each.batches[-1][1], each.last_ms, 0, first)
            result.active_producers.append(state)
        await client.take_turns()
    return response
