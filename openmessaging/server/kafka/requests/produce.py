"""Produce: checks each batch once, and stores it as it came.

`acks=1` and `acks=all` are the same: the answer waits as `store.flush` says. A repeated batch of an idempotent producer
gets the offset that it got before. A user over its rate is slowed down, not refused.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry
from openmessaging.broker.kafka import decisions
from openmessaging.endpoint.security.grants import Action
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.batch import CheckedBatch, check, records, with_append_time
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.model.queue_content import Content, content_of
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import settings
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.refusals import Hangup


async def handle(client: Client, request: m.ProduceRequest) -> m.ProduceResponse | None:
    """Store the batches. With `acks=0` there is no answer, so a failure closes the connection."""
    response, failure = m.ProduceResponse(), 0
    while pause := client.throttle():
        # A client that has given up waiting will send the batch again, unless it wanted no answer.
        await (client.wait(seconds=pause) if request.acks else asyncio.sleep(pause))
    refusal = _check_request(client, request)
    for topic in request.topic_data:
        results: list[m.PartitionProduceResponse] = []
        response.responses.append(m.TopicProduceResponse(topic.name, results))
        for sent in topic.partition_data:
            results.append(result := m.PartitionProduceResponse(sent.index, base_offset=-1))
            with client.reporting(result):
                if refusal is not None:
                    raise refusal.with_traceback(None)
                _store(client, topic.name, bytes(sent.records[0]), result)
            failure = failure or result.error_code
            await client.take_turns()
    response.throttle_time_ms = min(int(client.throttle() * 1000), 30_000)
    if request.acks == 0 and failure:
        raise Hangup(f"a batch with acks=0 was refused: {Error(failure).name}")
    return response if request.acks else None


def _check_request(client: Client, request: m.ProduceRequest) -> KafkaError | None:
    """The refusal of all batches of a request, if any."""
    if request.acks not in (-1, 0, 1):
        return KafkaError(Error.INVALID_REQUIRED_ACKS, f"acks is {request.acks}. Set it to all, 1 or 0")
    try:
        if client.usage is not None:
            client.usage.check()
    except OMSRuntimeException as failure:
        step = "Delete records, shorten retention.ms, or ask for a higher quota"
        return KafkaError(Error.POLICY_VIOLATION, f"{failure.reason}. {step}")
    return None


def _store(client: Client, topic: str, data: bytes, result: m.PartitionProduceResponse) -> None:
    partition = client.partition(topic, result.index, Action.SEND)
    queue = partition.queue
    own = queue.topic.settings if queue.topic else {}
    _check_size(data, own, queue.name)
    batch, arrived_ms = check(data), client.node.now_ms()
    if len(batch.data) > len(data):
        _check_size(batch.data, own, queue.name)
    if queue.compact and batch.keyless:
        result.record_errors = [m.BatchIndexAndErrorMessage(x.delta, "no key") for x in records(data) if x.key is None]
        raise KafkaError(Error.INVALID_RECORD, f"{queue.name} is compacted, so each record needs a key")
    if own.get("message.timestamp.type") == "LogAppendTime":
        batch, result.log_append_time_ms = with_append_time(batch, arrived_ms), arrived_ms
    elif own:
        _check_times(batch, own, arrived_ms)
    wrapped, offset = client.topics.wrap(batch, arrived_ms), -1

    def decide(engine: Engine, now_ms: int) -> Entry | None:
        nonlocal offset
        entry, offset = decisions.produce(engine, now_ms, partition, batch.header, wrapped)
        return entry

    if client.usage is not None and content_of(queue.name) is not Content.WORK:
        client.usage.check_space([queue.name])

    client.refused_batches.check_turn(partition.id, batch.header)
    try:
        if queue.topic is None:
            client.change(queue, decide, dry=True)  # a refused batch leaves the queue as it is
            client.adopt(queue, topic, to_write=True)
        client.change(queue, decide)
    except OMSRuntimeException as failure:
        client.refused_batches.note(partition.id, batch.header, failure)
        raise

    result.base_offset, result.log_start_offset = offset, partition.start
    if client.usage is not None:
        client.usage.take(wrapped.count, len(data))


def _check_size(data: bytes, own: Mapping[str, str], queue: str) -> None:
    if len(data) > (limit := settings.max_message_bytes(own)):
        step = f"Send less, or raise the topic's max.message.bytes, up to {settings.MAX_MESSAGE_BYTES:,}"
        raise KafkaError(Error.MESSAGE_TOO_LARGE, f"a batch for {queue} has more than {limit:,} bytes. {step}")


def _check_times(batch: CheckedBatch, own: Mapping[str, str], now_ms: int) -> None:
    for name, away_ms in (
        ("message.timestamp.after.max.ms", batch.header.max_ms - now_ms),
        ("message.timestamp.before.max.ms", now_ms - batch.min_ms if batch.min_ms != -1 else 0),
    ):
        if name in own and away_ms > int(own[name]):
            raise KafkaError(Error.INVALID_TIMESTAMP, f"a record's time is further from now than {name} allows")
