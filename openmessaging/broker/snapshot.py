"""The hard state as bytes: one byte of format version, then MessagePack. Same state, same bytes.

As with entries, a snapshot has the lowest version that can express it.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

import msgspec

from openmessaging.broker.atomic.idempotent import Named, Place
from openmessaging.broker.atomic.prepared_partition import Prepared
from openmessaging.broker.entry import CommitOffset, PutTopic, Throttle
from openmessaging.broker.group import Group, HeldLease
from openmessaging.broker.kafka.sequences import Producer
from openmessaging.broker.kafka.transaction_index import TransactionIndex
from openmessaging.broker.kafka.transactional_ids import Transaction
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.receiving.reserved import Reserved
from openmessaging.broker.replay.copy_state import Copy
from openmessaging.broker.routes import state as route
from openmessaging.broker.state import State
from openmessaging.broker.timers.timetable import Schedule
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.spi import GroupConfig
from openmessaging.storage.files import damage_error
from openmessaging.storage.readable import Format, Note, log_once

FORMAT = 1
"""The version of a snapshot that every release reads."""
THROTTLE_FORMAT = 2
"""The version of a snapshot with a paused or limited group."""
NEWEST_FORMAT = 3
"""The version of a snapshot of a store that Kafka's clients have used."""


class _Cursor(msgspec.Struct, array_like=True, gc=False):
    next: int
    waiting: list[tuple[int, int, int, int]]
    """(start, end, deliveries, visible ms)"""


class _Group(msgspec.Struct, array_like=True, gc=False):
    id: int
    name: str
    config: dict[str, Any]
    cursors: list[_Cursor]


class _Queue(msgspec.Struct, array_like=True, gc=False):
    id: int
    name: str
    config: dict[str, Any]
    partitions: list[tuple[int, int, int]]
    """(id, start, end)"""
    groups: list[_Group]
    priority_partitions: list[tuple[int, int]] = []
    """(base number, priority) of the priority partitions, which are last in `partitions`."""


class _Lease(msgspec.Struct, array_like=True, gc=False):
    id: int
    group_id: int
    partition_id: int
    attempt: int
    deadline_ms: int
    left: list[int]
    remote: bool = False
    holder: int = 0
    """Releases up to 0.4 pass over it."""


class _DelayedPartition(msgspec.Struct, array_like=True, gc=False):
    queue: str
    number: int
    id: int
    start: int
    end: int
    dumped: tuple[int, int, list[tuple[int, bytes]]]


class _Time(msgspec.Struct, array_like=True, gc=False):
    """Delays, expiry and schedules; absent in older snapshots."""

    delayed_partitions: list[_DelayedPartition]
    expiring: list[tuple[int, int]]
    """(partition id, where the last messages that may expire end)"""
    expired: list[tuple[int, int]]
    """(group id, how many messages expired)"""
    schedules: list[Schedule] = []


class _Transactions(msgspec.Struct, array_like=True, gc=False):
    """Prepared messages and deduplication state; absent in older snapshots."""

    prepared_partition: tuple[int, int, int] | None
    """(id, start, end)"""
    waiting: list[Prepared]
    decided: list[tuple[str, bool]]
    producers: list[tuple[str, Named]]
    keys: list[tuple[str, list[tuple[str, Place]]]]


class _Compaction(msgspec.Struct, array_like=True, gc=False):
    partition_id: int
    generation: int
    compacted: int
    holes: int
    first_index: int


class _Kafka(msgspec.Struct, array_like=True, gc=False):
    topics: list[PutTopic]
    producers: list[Producer]
    commits: list[CommitOffset]
    has_had_topics: bool
    transactions: list[Transaction]
    indexes: dict[int, TransactionIndex]
    """By partition id."""
    memberships: dict[str, dict[str, bytes]]
    group_settings: dict[str, dict[str, str]]
    group_types: dict[int, str]


class _State(msgspec.Struct, array_like=True, gc=False):
    counters: tuple[int, int, int, int]
    namespaces: list[str]
    queues: list[_Queue]
    leases: list[_Lease]
    time: _Time | None = None
    transactions: _Transactions | None = None
    compactions: list[_Compaction] = []
    copies: list[Copy] = []
    routes: list[route.Dumped] = []
    reserved: list[tuple[int, Reserved]] = []
    """By partition id. Releases up to 0.2 pass over it, as they do over `Skip.reserved`."""
    throttles: list[Throttle] = []
    kafka: _Kafka | None = None


class _CheckedTransactions(_Transactions):
    keys: list[tuple[str, list[msgspec.Raw]]]  # type: ignore[assignment]


class _CheckedState(_State):
    """What `check` loads. It decodes the deduplication keys one by one: all at once would hold the GIL for long."""

    transactions: _CheckedTransactions | None = None


_STATE, _CHECKED = Format(_State), Format(_CheckedState)
_decode_key = msgspec.msgpack.Decoder(tuple[str, Place]).decode


def dump(state: State) -> bytes:
    """The hard state of a broker as bytes; `check` them before they are stored. Raises OMSRuntimeException 1501."""
    try:
        stored = _dump(state)
        if stored.kafka is not None:
            return bytes((NEWEST_FORMAT,)) + msgspec.msgpack.encode(stored)
        earlier = msgspec.structs.astuple(stored)[:-1]  # the same bytes as ever: backups hold their digests
        return bytes((THROTTLE_FORMAT if stored.throttles else FORMAT,)) + msgspec.msgpack.encode(earlier)
    except (TypeError, ValueError, OverflowError) as cause:
        raise _unreadable(cause) from cause


def check(data: bytes) -> bytes:
    """Return what `dump` wrote once it has been loaded again, so that no unreadable snapshot replaces a good one or
    lets the log be trimmed. Needs no lock. Raises OMSRuntimeException 1501."""
    try:
        _load(State(), stored := _CHECKED.decode_strictly(memoryview(data)[1:]))
        for _, keys in stored.transactions.keys if stored.transactions else ():
            for key in keys:
                _decode_key(key)
    except Exception as cause:
        raise _unreadable(cause) from cause
    return data


def _unreadable(cause: Exception) -> OMSRuntimeException:
    text = f"a snapshot was not written, because it could not be read back: {cause!r}"
    step = "Nothing is lost, but the log grows until the store is opened again. Please report this as a bug"
    return OMSRuntimeException(Code.STORAGE_SERVICE_ERROR, text, next_step=step, kind=ErrorKind.INTERNAL)


def _dump(state: State) -> _State:
    queues = sorted(state.queues.values(), key=lambda queue: queue.id)
    leases = sorted(state.leases.values(), key=lambda lease: lease.id)
    compacted = [partition for _, partition in sorted(state.partitions.items()) if partition.generation]
    return _State(
        (state.next_queue_id, state.next_partition_id, state.next_group_id, state.next_lease_id),
        sorted(state.namespaces),
        [_dump_queue(queue) for queue in queues],
        [_dump_lease(lease) for lease in leases],
        _dump_time(state, queues),
        _dump_transactions(state),
        [_Compaction(x.id, x.generation, x.compacted, x.holes, x.first_index) for x in compacted],
        [copy for _, copy in sorted(state.copies.items())],
        route.dump(state.routes),
        [(each.id, each.reserved) for queue in queues for each in queue.partitions if each.reserved],
        [group.throttle for _, group in sorted(state.groups.items()) if group.throttle is not None],
        _dump_kafka(state, queues),
    )


def _dump_lease(lease: HeldLease) -> Any:
    """The fields of a `_Lease`. One without a holder keeps the bytes that it had in 0.4: backups hold their digests."""
    partition_id = lease.cursor.partition.id
    fields = (lease.id, lease.group.id, partition_id, lease.attempt, lease.deadline_ms, lease.left, lease.remote)
    if lease.holder:
        return (*fields, lease.holder)
    return fields


def _dump_kafka(state: State, queues: list[Queue]) -> _Kafka | None:
    indexes = {each.id: each.transactions for queue in queues for each in queue.partitions}
    kafka = _Kafka(
        [queue.topic for queue in queues if queue.topic is not None],
        list(state.sequences.producers.values()),
        [each.committed for _, group in sorted(state.groups.items()) for each in group.cursors if each.committed],
        state.has_had_topics,
        state.transactions.all(),
        {partition_id: index for partition_id, index in indexes.items() if index.open or index.end},
        state.memberships,
        state.group_settings,
        {group_id: group.kafka_type for group_id, group in sorted(state.groups.items()) if group.kafka_type},
    )
    return kafka if any(msgspec.structs.astuple(kafka)) else None


def _load_kafka(state: State, kafka: _Kafka) -> None:
    for topic in kafka.topics:
        state.put_topic(topic)
    state.sequences.load(kafka.producers)
    for commit in kafka.commits:
        state.groups[commit.group_id].by_partition[commit.partition_id].committed = commit
    state.has_had_topics, state.memberships = kafka.has_had_topics, kafka.memberships
    state.group_settings = kafka.group_settings
    for group_id, kafka_type in kafka.group_types.items():
        state.groups[group_id].kafka_type = kafka_type
    state.transactions.load(kafka.transactions)
    for partition_id, index in kafka.indexes.items():
        partition = state.partitions[partition_id]
        partition.transactions, partition.unstable_end = index, partition.end
        partition.visible = partition.stable_end


def _dump_time(state: State, queues: list[Queue]) -> _Time:
    delayed_partitions = [
        _DelayedPartition(queue.name, number, each.id, each.start, each.end, each.dump())
        for queue in queues
        for number, each in sorted(queue.delayed_partitions.items())
    ]
    partitions = [partition for queue in queues for partition in queue.partitions]
    groups = [group for queue in queues for group in queue.groups.values()]
    return _Time(
        delayed_partitions,
        sorted((each.id, each.expiring) for each in partitions if each.expiring),
        sorted((each.id, each.expired) for each in groups if each.expired),
        [schedule for _, schedule in sorted(state.timetable.by_name.items())],
    )


def _load_time(state: State, time: _Time) -> None:
    for delayed in time.delayed_partitions:
        made = state.add_delayed_partition(
            state.queues[delayed.queue], delayed.number, delayed.id, delayed.start, delayed.end
        )
        made.load(delayed.dumped)
    for partition_id, end in time.expiring:
        state.partitions[partition_id].expiring = end
    for group_id, count in time.expired:
        state.groups[group_id].expired = count
    for schedule in time.schedules:
        state.timetable.put(schedule)


def _dump_transactions(state: State) -> _Transactions:
    prepared, partition = state.prepared, state.prepared.prepared_partition
    return _Transactions(
        None if partition is None else (partition.id, partition.start, partition.end),
        list(prepared.waiting.values()),
        list(prepared.decided.items()),
        list(state.once.producers.items()),
        # Keys are only appended and removed, so the plain dict has the same order. It is several times quicker.
        [(queue, list(dict.items(keys))) for queue, keys in sorted(state.once.keys.items())],
    )


def _dump_queue(queue: Queue) -> _Queue:
    groups = sorted(queue.groups.values(), key=lambda group: group.id)
    partitions = [(partition.id, partition.start, partition.end) for partition in queue.partitions]
    priority_partitions = [(partition.base, partition.priority) for partition in queue.partitions[queue.count :]]
    return _Queue(
        queue.id, queue.name, queue.config, partitions, [_dump_group(group) for group in groups], priority_partitions
    )


def _dump_group(group: Group) -> _Group:
    cursors = [
        _Cursor(cursor.next, [(span.start, span.end, span.attempt, span.visible_ms) for span in cursor.waiting])
        for cursor in group.cursors
    ]
    return _Group(group.id, group.name, msgspec.to_builtins(group.config), cursors)


def load(state: State, data: bytes, note: Note = log_once) -> None:
    """Replace a state by one that `dump` wrote; everything in it counts as durable. `note` is told of converted
    values.

    Raises OMSRuntimeException 1101 for a newer format, 1501 for damaged bytes; the state is then unchanged.
    """
    if data and data[0] > NEWEST_FORMAT:
        raise OMSRuntimeException(
            Code.UNSUPPORTED_VERSION, f"snapshot format {data[0]} is not known", next_step="Upgrade openmessaging"
        )
    try:
        stored = _STATE.decode(memoryview(data)[1:], note)
    except msgspec.DecodeError as cause:
        raise damage_error(f"damaged snapshot: {cause}", next_step="Run `oms store verify`") from cause
    _load(state, stored)
    if stored.transactions is not None:
        state.once.keys.update((queue, OrderedDict(keys)) for queue, keys in stored.transactions.keys)


def _load(state: State, stored: _State) -> None:
    state.clear()
    state.next_queue_id, state.next_partition_id, state.next_group_id, state.next_lease_id = stored.counters
    state.namespaces = set(stored.namespaces)
    for stored_queue in stored.queues:
        _load_queue(state, stored_queue)
    if stored.time is not None:
        _load_time(state, stored.time)
    if stored.kafka is not None:
        _load_kafka(state, stored.kafka)
    state.copies = {copy.name: copy for copy in stored.copies}
    route.load(state, stored.routes)
    for partition_id, reserved in stored.reserved:
        state.partitions[partition_id].reserved = reserved
    for throttle in stored.throttles:
        state.groups[throttle.group_id].throttle = throttle
    for compaction in stored.compactions:
        partition = state.partitions[compaction.partition_id]
        partition.generation = partition.indexed = compaction.generation
        partition.compacted, partition.holes = compaction.compacted, compaction.holes
        partition.first_index = compaction.first_index
    for x in stored.leases:
        group = state.groups[x.group_id]
        cursor = group.by_partition[x.partition_id]
        state.add_lease(HeldLease(x.id, group, cursor, x.left, x.attempt, x.deadline_ms, x.remote, x.holder))
    if stored.transactions is not None:
        if stored.transactions.prepared_partition is not None:
            state.create_prepared_partition(*stored.transactions.prepared_partition)
        state.prepared.load(stored.transactions.waiting, stored.transactions.decided)
        state.once.producers.update(stored.transactions.producers)


def _load_queue(state: State, stored: _Queue) -> None:
    queue = Queue(stored.id, stored.name, stored.config)
    count = len(stored.partitions) - len(stored.priority_partitions)
    state.add_queue(
        queue, [Partition(x[0], number, queue, x[1], x[2]) for number, x in enumerate(stored.partitions[:count])]
    )
    for number, (base, priority) in enumerate(stored.priority_partitions, count):
        partition_id, start, end = stored.partitions[number]
        state.add_priority_partition(Partition(partition_id, number, queue, start, end, base=base, priority=priority))
    for x in stored.groups:
        config = msgspec.convert(x.config, GroupConfig)
        group = Group(x.id, x.name, queue, config, [cursor.next for cursor in x.cursors])
        state.add_group(group)
        for cursor, stored_cursor in zip(group.cursors, x.cursors, strict=True):
            for start, end, attempt, visible_ms in stored_cursor.waiting:
                cursor.waiting.add(start, end, attempt, visible_ms)
                state.wake_at(visible_ms, group.id, 0)
