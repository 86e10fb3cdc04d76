"""The engine's decisions for Kafka's clients. Like its others, each returns an entry and changes nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.broker import entry as ops
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import AnyOperation, Entry, Placed
from openmessaging.broker.group import Cursor
from openmessaging.broker.kafka import group_expiry, transactions
from openmessaging.broker.kafka.sequences import WRAP
from openmessaging.broker.queue import Partition, Queue
from openmessaging.model.batch import Batch
from openmessaging.model.kafka.batch import TRANSACTIONAL, Header
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.model.spi import GroupConfig

_ID_GAP = 1 << 30


class Committed(NamedTuple):
    """A group's committed offset in a partition; the default says that there is none."""

    offset: int = -1
    leader_epoch: int = -1
    metadata: str = ""


def create_topic(
    engine: Engine, now_ms: int, name: str, topic: str, count: int, config: dict[str, Any], settings: dict[str, str]
) -> Entry:
    """Create the queue `name` as a topic with `count` partitions. Raises as `Engine.decide_create_queue`."""
    _check_count(engine, count, 1)
    [created] = engine.decide_create_queue(now_ms, name, count, {**config, "retention": "keep"}).operations
    # The topic's UUID is made of the queue's id. A random gap tells it from those of other stores, in every release.
    queue_id = engine.next_queue_id + int(engine.random() * _ID_GAP)
    return Entry(now_ms, [replace(created, queue_id=queue_id), ops.PutTopic(queue_id, topic, settings)])


def put_topic(
    engine: Engine, now_ms: int, queue: Queue, topic: str, config: dict[str, Any], settings: dict[str, str]
) -> Entry:
    """Register a queue as a topic with the topic configs `settings`, and update the queue's own `config`."""
    check_readable(queue)
    updated = engine.decide_update_queue(now_ms, queue.name, config).operations if config else ()
    return Entry(now_ms, [*updated, ops.PutTopic(queue.id, topic, settings)])


def check_readable(queue: Queue) -> None:
    """Raises KafkaError for a queue with messages that a reader of its partitions would miss."""
    if queue.priority_partitions:
        reason = f"{queue.name} has priorities, which Kafka lacks. Create a topic, and route the queue to it"
        raise KafkaError(Error.INVALID_TOPIC_EXCEPTION, reason)


def add_partitions(engine: Engine, now_ms: int, queue: Queue, count: int) -> Entry:
    """Raise a topic's number of partitions to `count`. Raises KafkaError."""
    _check_count(engine, count, queue.count + 1)
    return Entry(now_ms, [ops.AddPartitions(queue.id, engine.next_partition_id, count - queue.count)])


def _check_count(engine: Engine, count: int, least: int) -> None:
    if not least <= count <= engine.limits.max_partitions:
        reason = f"the number of partitions must be from {least} to {engine.limits.max_partitions:,}, not {count}"
        raise KafkaError(Error.INVALID_PARTITIONS, reason)


def produce(engine: Engine, now_ms: int, partition: Partition, sent: Header, batch: Batch) -> tuple[Entry | None, int]:
    """Append a batch; return the entry (None for a duplicate) and the batch's offset.

    Raises KafkaError, and as `Engine.check_room`.
    """
    operations = []
    transactions.check_batch(engine, partition, sent)
    if sent.producer_id >= 0:
        last, transactional = (sent.sequence + sent.last_delta) % WRAP, bool(sent.attributes & TRANSACTIONAL)
        numbers = ops.RecordSequence(
            partition.id, sent.producer_id, sent.epoch, sent.sequence, last, partition.end, transactional
        )
        if (offset := engine.sequences.check(numbers)) is not None:
            if transactional and offset < partition.transactions.open.get(sent.producer_id, partition.end):
                reason = "a batch has the sequence numbers of one in an earlier transaction"
                raise KafkaError(Error.OUT_OF_ORDER_SEQUENCE_NUMBER, reason)
            return None, offset
        operations.append(numbers)

    engine.check_room(partition.queue.name, batch.count)
    return Entry(now_ms, operations, [Placed(partition.id, partition.end, batch.count, now_ms)], [batch]), partition.end


def commit(engine: Engine, now_ms: int, queue: Queue, name: str, offsets: Mapping[int, Committed]) -> Entry:
    """Store a group's offsets by partition number, creating the group if needed.

    Raises `Code.BAD_PARAMETER` for a route's group.

    Offsets that are stored already are left out, since idle consumers repeat theirs every few seconds.
    """
    operations: list[AnyOperation | ops.ClusterOperation] = []
    if (group := queue.groups.get(name)) is None:
        group_id, starts = engine.next_group_id, [partition.start for partition in queue.partitions]
        operations += engine.decide_create_group(now_ms, queue.name, name, GroupConfig(), starts).operations
        offsets = {**dict.fromkeys(range(queue.count), Committed()), **offsets}
    else:
        engine.routes.check_free(group_id := group.id)
        operations += group_expiry.before_commit(engine, group)
        offsets = {number: each for number, each in offsets.items() if each != committed(group.cursors[number])}
    return Entry(now_ms, [*operations, *commit_operations(queue, group_id, offsets)])


def commit_operations(queue: Queue, group_id: int, offsets: Mapping[int, Committed]) -> list[ops.CommitOffset]:
    """Build the log operations that commit a group's offsets."""
    places = [(queue.partitions[number], each) for number, each in offsets.items()]
    return [ops.CommitOffset(group_id, partition.id, partition.clamp(each.offset), *each) for partition, each in places]


def committed(cursor: Cursor) -> Committed:
    """A group's offset: the last commit or, where native consumers have moved it since, its oldest unsettled message.

    Retention moves a cursor too. The commit still counts then, so that the consumer learns of the loss.
    """
    last, floor = cursor.committed, cursor.floor()
    if last is None or floor != max(last.position, cursor.partition.start):
        return Committed(floor)
    return Committed(last.offset, last.leader_epoch, last.metadata)
