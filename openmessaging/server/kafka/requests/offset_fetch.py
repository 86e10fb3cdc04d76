"""OffsetFetch: a group's committed offsets, -1 where it has none.

For a group of native consumers that is its oldest unsettled message, so later acknowledged ones are read again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from openmessaging.broker.engine import Engine
from openmessaging.broker.topics import decisions
from openmessaging.broker.topics.decisions import Committed
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import names
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action

_Wanted = Sequence[m.OffsetFetchRequestTopic | m.OffsetFetchRequestTopics] | None


async def handle(client: Client, request: m.OffsetFetchRequest) -> m.OffsetFetchResponse:
    """Give the offsets of the named partitions, or of all. Up to version 7 there is one group."""
    response = m.OffsetFetchResponse()
    for group_id, wanted in {each.group_id: each.topics for each in request.groups}.items():
        response.groups.append(_group(client, group_id, wanted))
        await client.take_turns()
    if client.version < 8:
        one = _group(client, request.group_id, request.topics)
        response.error_code = one.error_code
        response.topics = msgspec.convert(one.topics, list[m.OffsetFetchResponseTopic], from_attributes=True)
    return response


def _group(client: Client, group_id: str, wanted: _Wanted) -> m.OffsetFetchResponseGroup:
    result = m.OffsetFetchResponseGroup(group_id)
    with client.reporting(result):
        name = names.group_name(group_id)
        if wanted is not None:
            result.topics = [_topic(client, name, each.name, each.partition_indexes) for each in wanted]
            return result
        for topic, queue in client.topics.all().items():
            if name in queue.groups and client.may(Action.LOOK, queue.name):
                found = _topic(client, name, topic, range(queue.count))
                found.partitions = [each for each in found.partitions if each.committed_offset != -1]
                result.topics += [found] if found.partitions else []
    return result


def _topic(client: Client, group: str, topic: str, numbers: Iterable[int]) -> m.OffsetFetchResponseTopics:
    results = [m.OffsetFetchResponsePartitions(number, *Committed()) for number in dict.fromkeys(numbers)]

    def look(engine: Engine) -> None:
        queue = engine.queues.get(name)
        if queue is not None and group in queue.groups:
            for result in results:
                if 0 <= result.partition_index < queue.count:
                    found = decisions.committed(queue.groups[group].cursors[result.partition_index])
                    result.committed_offset, result.committed_leader_epoch, result.metadata = found

    with client.reporting(whole := m.OffsetFetchResponsePartitions()):
        client.need(Action.LOOK, name := client.topics.queue_name(topic))
        client.topics.runner.read(look)
    for result in results:
        result.error_code = whole.error_code
    return m.OffsetFetchResponseTopics(topic, results)
