"""OffsetFetch: a group's committed offsets, -1 where it has none.

For a group of native consumers that is its oldest unsettled message, so later acknowledged ones are read again.
A consumer that requires stable offsets is told to ask again while an open transaction has one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from openmessaging.broker.engine import Engine
from openmessaging.broker.kafka import decisions
from openmessaging.broker.kafka.decisions import Committed
from openmessaging.endpoint.security.grants import Action
from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import names
from openmessaging.server.kafka.client import Client

_Wanted = Sequence[m.OffsetFetchRequestTopic | m.OffsetFetchRequestTopics] | None


async def handle(client: Client, request: m.OffsetFetchRequest) -> m.OffsetFetchResponse:
    """Give the offsets of the named partitions, or of all. Up to version 7 there is one group."""
    response = m.OffsetFetchResponse()
    for group_id, wanted in {each.group_id: each.topics for each in request.groups}.items():
        response.groups.append(_group(client, group_id, wanted, request.require_stable))
        await client.take_turns()
    if client.version < 8:
        one = _group(client, request.group_id, request.topics, request.require_stable)
        response.error_code = one.error_code
        response.topics = msgspec.convert(one.topics, list[m.OffsetFetchResponseTopic], from_attributes=True)
    return response


def _group(client: Client, group_id: str, wanted: _Wanted, stable: bool) -> m.OffsetFetchResponseGroup:
    result = m.OffsetFetchResponseGroup(group_id)
    with client.reporting(result):
        name = names.group_name(group_id)
        if client.version > 1:  # a follower refuses here, but version 1 has errors only for partitions
            client.topics.look(lambda _: None)
        if wanted is not None:
            result.topics = [_topic(client, name, each.name, each.partition_indexes, stable) for each in wanted]
            return result
        for queue in [each.queue for each in client.coordinator.stored(group_id)]:
            if (topic := names.topic_name(client.topics.engine, queue)) and client.may(Action.LOOK, queue.name):
                found = _topic(client, name, topic, range(queue.count), stable)
                found.partitions = [each for each in found.partitions if each.committed_offset != -1 or each.error_code]
                result.topics += [found] if found.partitions else []
    return result


def _topic(client: Client, group: str, topic: str, numbers: Iterable[int], stable: bool) -> m.OffsetFetchResponseTopics:
    results = [m.OffsetFetchResponsePartitions(number, *Committed()) for number in dict.fromkeys(numbers)]

    def look(engine: Engine) -> None:
        queue = engine.queues.get(name)
        if queue is None or (found := queue.groups.get(group)) is None:
            return
        for result in results:
            if 0 <= result.partition_index < queue.count:
                cursor = found.cursors[result.partition_index]
                if stable and (found.id, cursor.partition.id) in engine.transactions.pending_offsets:
                    result.error_code = Error.UNSTABLE_OFFSET_COMMIT
                else:
                    result.committed_offset, result.committed_leader_epoch, result.metadata = decisions.committed(
                        cursor
                    )

    with client.reporting(*results):
        client.need(Action.LOOK, name := client.topics.queue_name(topic))
        client.topics.look(look)
    return m.OffsetFetchResponseTopics(topic, results)
