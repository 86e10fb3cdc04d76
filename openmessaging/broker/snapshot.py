"""The hard state as bytes: one byte of format version, then MessagePack. Same state, same bytes.

As with entries, a snapshot has the lowest version that can express it. Whatever can pile up is captured as a
`LongList`, and encoded outside the store's lock.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.broker import backlog, books
from openmessaging.broker.atomic.idempotent import Named, Place
from openmessaging.broker.atomic.prepared_partition import Prepared
from openmessaging.broker.books import AllBooks
from openmessaging.broker.entry import CommitOffset, PutTopic, Throttle
from openmessaging.broker.group import Group, HeldLease
from openmessaging.broker.kafka.sequences import Producer
from openmessaging.broker.kafka.transaction_index import TransactionIndex
from openmessaging.broker.kafka.transactional_ids import Transaction
from openmessaging.broker.limits import state as task_limits
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.broker.queue import Partition, Queue
from openmessaging.broker.receiving import reserved
from openmessaging.broker.receiving.reserved import Reservation
from openmessaging.broker.receiving.waiting import Row, Waiting
from openmessaging.broker.replay.copy_state import Copy
from openmessaging.broker.routes import state as route
from openmessaging.broker.snapshot_pieces import LongList, Outline, encode_items, later, lists_later
from openmessaging.broker.state import State
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.broker.timers.timetable import Schedule
from openmessaging.broker.wakeups import do_nothing
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.driver.settings import has_backlog_limits
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.spi import GroupConfig
from openmessaging.storage.files import damage_error
from openmessaging.storage.readable import Format, Note, log_once

FORMAT = 1
"""The version of a snapshot that every release reads."""
THROTTLE_FORMAT = 2
"""The version of a snapshot with a paused or limited group."""
TOPIC_FORMAT = 3
"""The version of a snapshot of a store that Kafka's clients have used."""
TASK_LIMIT_FORMAT = 4
"""The version of a snapshot with the limits of tasks."""
NEWEST_FORMAT = 5
"""The version of a snapshot with a limit on a backlog."""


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
    reserved: list[tuple[int, list[Reservation]]] = []
    """By partition id. Releases up to 0.2 pass over it, as they do over `Skip.reserved`."""
    throttles: list[Throttle] = []
    kafka: _Kafka | None = None
    limits: list[task_limits.StoredLimits] = []
    books: AllBooks | None = None
    """Releases up to 0.5 pass over it. If one of them then writes a snapshot, the books start again."""
    namespace_configs: dict[str, dict[str, Any]] = {}


_STATE = Format(_State)
_FIELDS_ALWAYS_WRITTEN = _State.__struct_fields__.index("throttles") + 1


class Capture:
    """The hard state at one moment. Create it under the store's lock, and call `encode` once, outside it.

    Raises `Code.STORAGE_SERVICE_ERROR` if the state cannot be encoded.
    """

    def __init__(self, state: State) -> None:
        original_leases: dict[int, HeldLease] = {}
        try:
            self._version, value = _versioned(_dump(state, original_leases))
            self._outline = Outline(value)
        except (TypeError, ValueError, OverflowError) as cause:
            raise _unreadable(cause) from cause

        self._captured_leases = state.captured_leases
        self._captured_leases[self] = original_leases

    def encode(self, pause: Callable[[], object] = do_nothing) -> bytes:
        """Return the snapshot, calling `pause` between its pieces.

        Each piece is read back, so that no unreadable snapshot replaces a good one or lets the log be trimmed. Raises
        `Code.STORAGE_SERVICE_ERROR` if that fails.
        """
        try:
            _load(State(), _STATE.decode_strictly(self._outline.without_lists))
            parts = self._outline.fill(pause)
        except Exception as cause:
            raise _unreadable(cause) from cause
        finally:
            del self._captured_leases[self]
        return b"".join([bytes((self._version,)), *parts])  # a large join releases the GIL


def _versioned(stored: _State) -> tuple[int, object]:
    """Return the lowest version that can express a state, and the value to encode."""
    if stored.namespace_configs or any(has_backlog_limits(queue.config) for queue in stored.queues):
        return NEWEST_FORMAT, stored

    if stored.limits:
        version = TASK_LIMIT_FORMAT
    elif stored.kafka is not None:
        version = TOPIC_FORMAT
    else:
        version = THROTTLE_FORMAT if stored.throttles else FORMAT

    # Unused fields are left out, so that a state of an earlier release keeps its bytes: backups hold their digests.
    fields = list(msgspec.structs.astuple(stored))
    while len(fields) > _FIELDS_ALWAYS_WRITTEN and not fields[-1]:
        fields.pop()
    return version, tuple(fields)


def _unreadable(cause: Exception) -> OMSRuntimeException:
    text = f"a snapshot was not written, because it could not be read back: {cause!r}"
    step = "Nothing is lost, but the log grows until the store is opened again. Please report this as a bug"
    return OMSRuntimeException(Code.STORAGE_SERVICE_ERROR, text, next_step=step, kind=ErrorKind.INTERNAL)


def _dump(state: State, original_leases: dict[int, HeldLease]) -> _State:
    queues = sorted(state.queues.values(), key=lambda queue: queue.id)
    compacted = [partition for _, partition in sorted(state.partitions.items()) if partition.generation]
    all_books = books.dump(state)
    return _State(
        (state.next_queue_id, state.next_partition_id, state.next_group_id, state.next_lease_id),
        sorted(state.namespaces),
        [_dump_queue(queue) for queue in queues],
        later(_Lease, _dump_leases(list(state.leases.values()), original_leases)),
        _dump_time(state, queues),
        _dump_transactions(state),
        [_Compaction(x.id, x.generation, x.compacted, x.holes, x.first_index) for x in compacted],
        [copy for _, copy in sorted(state.copies.items())],
        route.dump(state.routes),
        [(each.id, _dump_reserved(each)) for queue in queues for each in queue.partitions if each.reserved],
        [group.throttle for _, group in sorted(state.groups.items()) if group.throttle is not None],
        _dump_kafka(state, queues),
        [task_limits.dump(group.id, group.limits) for _, group in sorted(state.groups.items()) if group.limits],
        all_books if all_books != AllBooks() else None,
        {name: config for name, config in sorted(state.namespaces.items()) if config},
    )


def _dump_reserved(partition: Partition) -> Any:
    return later(Reservation, reserved.capture(partition.reserved))


def _dump_leases(leases: list[HeldLease], originals: dict[int, HeldLease]) -> Iterator[Any]:
    """Yield leases as they were captured, without the lock. A lease is put into `originals` before it changes."""
    for lease in sorted(leases, key=lambda lease: lease.id):
        present = lease.copy()  # first: if there is no original afterwards, this saw no change
        yield _dump_lease(originals.get(lease.id, present))


def _dump_lease(lease: HeldLease) -> Any:
    """The fields of a `_Lease`. One without a holder keeps the bytes that it had in 0.4: backups hold their digests."""
    partition_id = lease.cursor.partition.id
    fields = (lease.id, lease.group.id, partition_id, lease.attempt, lease.deadline_ms, lease.left, lease.remote)
    if lease.holder:
        return (*fields, lease.holder)
    return fields


def _dump_kafka(state: State, queues: list[Queue]) -> _Kafka | None:
    indexes = {each.id: each.transactions for queue in queues for each in queue.partitions}
    producers, ids = state.sequences.producers, state.transactions
    transactions = chain([each.copy() for each in ids.open.values()], (each for _, each in ids.idle.capture()))
    kafka = _Kafka(
        [queue.topic for queue in queues if queue.topic is not None],
        later(Producer, (each for _, each in producers.capture())) if producers else [],
        [each.committed for _, group in sorted(state.groups.items()) for each in group.cursors if each.committed],
        state.has_had_topics,
        later(Transaction, transactions) if ids.open or ids.idle else [],
        {partition_id: _dump_index(index) for partition_id, index in indexes.items() if index.open or index.end},
        state.memberships,
        state.group_settings,
        {group_id: group.kafka_type for group_id, group in sorted(state.groups.items()) if group.kafka_type},
    )
    return kafka if any(msgspec.structs.astuple(kafka)) else None


def _dump_index(index: TransactionIndex) -> Any:
    """The fields of a `TransactionIndex`."""
    # The lists are only appended to, with transactions that end after the present end.
    end, lists = index.end, index.aborted.copy()
    aborted = ((producer_id, bounds[: bisect_right(bounds, end) & ~1]) for producer_id, bounds in lists.items())
    return index.open, lists_later(aborted), end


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
        _DelayedPartition(queue.name, number, each.id, each.start, each.end, _dump_bitmap(each))
        for queue in queues
        for number, each in sorted(queue.delayed_partitions.items())
    ]
    partitions = [partition for queue in queues for partition in queue.partitions]
    groups = [group for queue in queues for group in queue.groups.values()]
    return _Time(
        delayed_partitions,
        sorted((each.id, each.expiring) for each in partitions if each.expiring),
        sorted((each.id, each.expired) for each in groups if each.expired),
        later(Schedule, _by_name(list(state.timetable.by_name.values())), per_piece=16),
    )


def _dump_bitmap(partition: DelayedPartition) -> tuple[int, int, Any]:
    floor, done, pieces = partition.dump()
    return floor, done, later(tuple[int, bytes], pieces)


def _by_name(schedules: list[Schedule]) -> Iterator[Schedule]:
    """Sort schedules once they are read, which is outside the lock."""
    yield from sorted(schedules, key=lambda schedule: schedule.spec.name)


def _load_time(state: State, time: _Time) -> None:
    for delayed in time.delayed_partitions:
        made = state.add_delayed_partition(
            state.queues[delayed.queue], delayed.number, delayed.id, delayed.start, delayed.end
        )
        made.load(delayed.dumped)
    for partition_id, end in time.expiring:
        state.partitions[partition_id].expiring = end
    for group_id, count in time.expired:
        state.groups[group_id].books.drop(DropReason.EXPIRED.value, count)
    for schedule in time.schedules:
        state.timetable.put(schedule)


def _dump_transactions(state: State) -> _Transactions:
    prepared, partition = state.prepared, state.prepared.prepared_partition
    producers = [(name, _copy_producer(each)) for name, each in state.once.producers.items()]
    return _Transactions(
        None if partition is None else (partition.id, partition.start, partition.end),
        later(Prepared, list(prepared.waiting.values())),
        later(tuple[str, bool], prepared.decided.copy().items()),
        later(tuple[str, Named], producers, per_piece=1),
        [(queue, later(tuple[str, Place], keys.capture())) for queue, keys in sorted(state.once.keys.items())],
    )


def _copy_producer(producer: Named) -> Named:
    queues = {queue: replace(recent, batches=recent.batches.copy()) for queue, recent in producer.queues.items()}
    return replace(producer, queues=queues)


def _dump_queue(queue: Queue) -> _Queue:
    groups = sorted(queue.groups.values(), key=lambda group: group.id)
    partitions = [(partition.id, partition.start, partition.end) for partition in queue.partitions]
    priority_partitions = [(partition.base, partition.priority) for partition in queue.partitions[queue.count :]]
    return _Queue(
        queue.id, queue.name, queue.config, partitions, [_dump_group(group) for group in groups], priority_partitions
    )


def _dump_group(group: Group) -> _Group:
    cursors = [_Cursor(cursor.next, _dump_waiting(cursor.waiting)) for cursor in group.cursors]
    return _Group(group.id, group.name, msgspec.to_builtins(group.config), cursors)


def _dump_waiting(waiting: Waiting) -> Any:
    return LongList(waiting.capture(partial(encode_items, Row))) if waiting.size else []


def load(state: State, data: bytes, note: Note = log_once) -> None:
    """Replace a state by that of a snapshot; everything in it counts as durable. `note` is told of converted
    values.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format, `Code.STORAGE_SERVICE_ERROR` for damaged bytes; the state is
    then unchanged.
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


def _load(state: State, stored: _State) -> None:
    state.clear()
    state.next_queue_id, state.next_partition_id, state.next_group_id, state.next_lease_id = stored.counters
    state.namespaces = {name: stored.namespace_configs.get(name, {}) for name in stored.namespaces}
    for namespace in stored.namespace_configs:
        backlog.follow_namespace(state, namespace)
    for stored_queue in stored.queues:
        _load_queue(state, stored_queue)
    if stored.time is not None:
        _load_time(state, stored.time)
    if stored.books is not None:
        books.load(state, stored.books)
    if stored.kafka is not None:
        _load_kafka(state, stored.kafka)
    state.copies = {copy.name: copy for copy in stored.copies}
    route.load(state, stored.routes)
    for partition_id, reservations in stored.reserved:
        for reservation in reservations:
            reserved.add(state.partitions[partition_id].reserved, *reservation)
    for throttle in stored.throttles:
        state.groups[throttle.group_id].throttle = throttle
    for limits in stored.limits:
        state.groups[limits.group_id].limits = task_limits.load(limits)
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
        state.once.keys.update((queue, PagedDict(keys)) for queue, keys in stored.transactions.keys)

    if state.gauges:
        for queue in state.queues.values():  # Their groups and further partitions were loaded after them.
            backlog.follow_queue(state, queue)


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
            cursor.waiting.load(stored_cursor.waiting)
            for start, end, _, visible_ms in stored_cursor.waiting:
                cursor.pending.add(start, end)
                state.wake_at(visible_ms, group.id, 0)
