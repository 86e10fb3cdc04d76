"""Builds a log entry from operations and batches, without changing the state.

Messages that the broker forwards keep their ids and born times: the shared headers are copied into each message, and
the new batch has the attribute `OWN_IDS`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec

from openmessaging.broker.atomic.idempotent import Place
from openmessaging.broker.entry import (
    AnyOperation,
    CreateDelayedPartition,
    CreateLane,
    CreatePreparedPartition,
    CreateQueue,
    Entry,
    Expiring,
    Placed,
    RecordDeduplication,
    Routed,
    Skip,
)
from openmessaging.broker.group import Group
from openmessaging.broker.queue import Partition, Queue, check_config, without_lifted_limits
from openmessaging.broker.state import Contents, State
from openmessaging.model.batch import (
    ATTRIBUTES_AT,
    EXPIRES,
    MAX_MESSAGES,
    Batch,
    BatchContinuation,
    divided,
    encode_own,
    size_of,
    with_own,
)
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.limits import BATCH_BYTES, MOVED_BATCHES, MOVED_BYTES
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, Unique
from openmessaging.model.timing import unpack_times


class Limits(msgspec.Struct, frozen=True):
    """A broker's resource limits and defaults."""

    auto_create: bool = True
    """Whether a queue is created on first use."""
    default_partitions: int = 1
    """Partitions of such a queue."""
    max_namespaces: int = 1_000
    max_queues: int = 10_000
    max_partitions: int = 1_024
    """Maximum partitions per queue."""
    max_prepared: int = 10_000
    """Maximum undecided prepared messages."""
    max_schedules: int = 10_000
    moved_bytes: int = MOVED_BYTES
    """The most bytes of stored messages that the broker moves in one entry. It is lowered on a small, full disk."""


class Draft:
    """A builder for one atomic entry. Queues created in a draft exist only for that draft until it is applied."""

    def __init__(self, state: State, limits: Limits, now_ms: int) -> None:
        self.now_ms = now_ms
        self.operations: list[AnyOperation] = []
        self._state = state
        self._limits = limits
        self._placed: list[Placed] = []
        self._batches: list[Batch] = []
        self._created: dict[str, CreateQueue] = {}
        self._priority_partitions: dict[tuple[str, int, int], int] = {}
        self._delayed_partitions: dict[tuple[str, int], int] = {}
        self._dues: dict[int, Sequence[int]] = {}
        self._next_partition_id = state.next_partition_id
        self._bytes = 0
        self._ends: dict[int, int] = {}
        self._turns: dict[str, int] = {}

    def entry(self) -> Entry:
        """The finished entry."""
        return Entry(self.now_ms, self.operations, self._placed, self._batches, self._dues or None)

    @property
    def room(self) -> int:
        """Bytes left for messages that the broker itself moves; at 0 or less the rest needs another entry."""
        if len(self._placed) >= MOVED_BATCHES:
            return 0
        return min(MOVED_BYTES, self._limits.moved_bytes) - self._bytes

    def has_queue(self, name: str) -> bool:
        """Whether a queue exists in the state or in this draft."""
        return name in self._state.queues or name in self._created

    def groups(self, name: str) -> dict[str, Group]:
        """The groups of a queue by name; none if the queue is missing or new."""
        queue = self._state.queues.get(name)
        return {} if queue is None else queue.groups

    def count_dead(self, group_id: int, count: int) -> None:
        """Count dead letters for the group's route, if it has one."""
        route = self._state.routes.by_group.get(group_id)
        if route is not None:
            self.operations.append(Routed(route.definition.name, 0, 0, count, []))

    def require_queue(self, name: str) -> None:
        """Create a queue that is missing.

        Raises `Code.DESTINATION_NOT_FOUND` when that is switched off, `Code.NAMESPACE_NOT_FOUND` without its namespace,
        `Code.MAXIMUM_OF_QUEUES_REACHED`.
        """
        if self.has_queue(name):
            return
        if not self._limits.auto_create:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"there is no queue {name}", next_step="Create it first: oms queue create"
            )
        self.create_queue(name, self._limits.default_partitions, {})

    def create_queue(self, name: str, partitions: int, config: dict[str, Any], *, limited: bool = True) -> None:
        """Create a queue. `limited=False`, for auxiliary queues, skips the maximum and the name check.

        Raises `Code.NAMESPACE_NOT_FOUND`, `Code.DESTINATION_ALREADY_EXISTS`, `Code.MAXIMUM_OF_QUEUES_REACHED`,
        `Code.BAD_PARAMETER`.
        """
        state = self._state
        if self.has_queue(name):
            raise error(
                Code.DESTINATION_ALREADY_EXISTS,
                f"the queue {name} already exists",
                next_step="Use it, or choose another name",
            )
        if limited and "*" in name:
            what = f"invalid queue name {name}: `*` is a wildcard, which only consumers can use"
            raise bad_argument(what, next_step="Name one queue", field="queue")
        namespace = name.partition("://")[0]
        if namespace not in state.namespaces:
            raise no_namespace(namespace)
        if not 1 <= partitions <= self._limits.max_partitions:
            what = f"partitions: {partitions} is not between 1 and {self._limits.max_partitions:,}"
            raise bad_argument(what, field="partitions")
        check_config(config)
        if limited and len(state.queues) + len(self._created) >= self._limits.max_queues:
            raise error(
                Code.MAXIMUM_OF_QUEUES_REACHED,
                f"the limit of {self._limits.max_queues:,} queues is reached",
                next_step="Delete one that is not needed",
            )
        queue_id = state.next_queue_id + len(self._created)
        operation = CreateQueue(name, queue_id, self._next_partition_id, partitions, without_lifted_limits(config))
        self._next_partition_id += partitions
        self._created[name] = operation
        self.operations.append(operation)

    def partitions(self, name: str) -> int:
        """A queue's partition count, excluding priority partitions."""
        created = self._created.get(name)
        return created.partitions if created is not None else self._state.queues[name].count

    def admit(self, outgoing: OutgoingBatch) -> None:
        """Validate a batch for its queue, creating the queue on first use.

        Raises as `require_queue`, and `Code.BAD_PARAMETER` for a message without a key in a compacted queue.
        """
        queue = self._state.queues.get(outgoing.destination)
        if queue is None:
            self.require_queue(outgoing.destination)
        elif queue.compact:
            check_keys(outgoing.batch, queue.name)

    def send(self, outgoing: OutgoingBatch, only_for: int | None = None) -> None:
        """Put a batch into its queue. `only_for` does not hold for a delayed one. Raises as `admit` and `place`."""
        self.admit(outgoing)
        timing = outgoing.timing
        if timing is None or timing.dues is None:
            self.place(outgoing.destination, outgoing.partition, outgoing.batch, outgoing.priority, only_for)
        else:
            dues = unpack_times(timing.dues, outgoing.batch.count)
            self.place_delayed(outgoing.destination, outgoing.partition, outgoing.batch, dues)

    def base(self, name: str, number: int) -> int:
        """Map a priority partition's number to its base partition; other numbers are unchanged."""
        queue = self._state.queues.get(name)
        if queue is None or not 0 <= number < len(queue.partitions):
            return number
        return queue.partitions[number].base

    def place(
        self, name: str, number: int | None, batch: Batch, priority: int | None = None, only_for: int | None = None
    ) -> None:
        """Add a batch to a partition, or with None to the next one in the round robin.

        With a `priority` from 1 to 10, the batch goes to that priority's partition. Other priorities are ignored,
        including those of a wrong type that 0.1.0 or 0.2.0 let into a header. `only_for` is the id of the only group
        that gets the messages.

        Raises `Code.BAD_PARAMETER` for a number that the queue does not have.
        """
        number = self._choose(name, number)
        queue = self._state.queues.get(name)
        compact = queue is not None and queue.compact  # one order, so that the last of a key is the newest
        ordered = compact or (queue is not None and queue.topic is not None)  # Kafka's readers know no other partitions
        if isinstance(priority, int) and priority != DEFAULT_PRIORITY and 1 <= priority <= 10 and not ordered:
            partition_id = self._priority_partition(name, number, priority)
        elif queue is None:
            partition_id = self._created[name].first_partition_id + number
        else:
            partition_id = queue.partitions[number].id
        for piece in divided(batch):
            self.put(partition_id, piece)
        if only_for is not None and not compact:  # it replaces an older message there, so no group may skip it
            end = self._ends[partition_id]
            self.operations.append(Skip(only_for, partition_id, [], (end - batch.count, end)))

    def place_delayed(self, name: str, number: int | None, batch: Batch, dues: Sequence[int]) -> None:
        """As `place`, for delayed messages: they go to the delayed partition, which is created if missing."""
        number = self._choose(name, number)
        queue = self._state.queues.get(name)
        delayed = queue.delayed_partitions.get(number) if queue is not None else None
        delayed_id = delayed.id if delayed is not None else self._delayed_partitions.get((name, number))
        if delayed_id is None:
            delayed_id = self._delayed_partitions[name, number] = self._next_partition_id
            self._next_partition_id += 1
            queue_id = self._created[name].queue_id if queue is None else queue.id
            self.operations.append(CreateDelayedPartition(queue_id, number, delayed_id))
        at = 0
        for piece in divided(batch):
            self._dues[len(self._placed)] = dues[at : at + piece.count]
            self.put(delayed_id, piece)
            at += piece.count

    def _choose(self, name: str, number: int | None) -> int:
        """The partition a batch goes to. Raises `Code.BAD_PARAMETER`."""
        if number is None:
            queue = self._state.queues.get(name)
            return queue.next_partition() if queue is not None else self._next_turn(name, self.partitions(name))
        self.check_partition(name, number)
        return number

    def end(self, partition: Partition) -> int:
        """The offset of a partition's next batch."""
        return self._ends.get(partition.id, partition.end)

    def put(self, partition_id: int, batch: Batch) -> None:
        """Append a batch to a partition of any kind, by id."""
        base = self._ends.get(partition_id)
        if base is None:
            stored = self._state.partitions.get(partition_id)
            base = stored.end if stored is not None else 0
        self._ends[partition_id] = end = base + batch.count
        if batch.head[ATTRIBUTES_AT] & EXPIRES:
            self.operations.append(Expiring(partition_id, end))
        self._bytes += batch.size
        self._placed.append(Placed(partition_id, base, batch.count, self.now_ms))
        self._batches.append(batch)

    def _priority_partition(self, name: str, number: int, priority: int) -> int:
        """The id of a priority partition, which is created if missing."""
        queue = self._state.queues.get(name)
        if queue is not None and (partition := queue.priority_partitions.get((number, priority))) is not None:
            return partition.id
        place = name, number, priority
        partition_id = self._priority_partitions.get(place)
        if partition_id is None:
            partition_id = self._priority_partitions[place] = self._next_partition_id
            self._next_partition_id += 1
            queue_id = self._created[name].queue_id if queue is None else queue.id
            self.operations.append(CreateLane(queue_id, partition_id, number, priority))
        return partition_id

    def config(self, name: str) -> dict[str, Any]:
        """The settings of a queue in the state or in this draft."""
        queue = self._state.queues.get(name)
        return self._created[name].config if queue is None else queue.config

    def last_place(self) -> tuple[int, int]:
        """Return the partition number and the offset of the last batch added. A delayed batch has the offset -1."""
        at = len(self._placed) - 1
        while self._batches[at].__class__ is BatchContinuation:
            at -= 1

        placed = self._placed[at]
        offset = -1 if at in self._dues else placed.base_offset
        return self._number_of(placed.partition_id), offset

    def _number_of(self, partition_id: int) -> int:
        """Return the number that a partition has in its queue once this draft is applied, or -1 if it is in none."""
        partition = self._state.partitions.get(partition_id)
        if partition is not None:
            return partition.number

        for created in self._created.values():
            if 0 <= partition_id - created.first_partition_id < created.partitions:
                return partition_id - created.first_partition_id

        for (_, number), delayed_id in self._delayed_partitions.items():
            if delayed_id == partition_id:
                return number

        # Priority partitions follow a queue's other partitions, in the order of their creation.
        created_before: Counter[str] = Counter()
        for (name, _, _), priority_id in self._priority_partitions.items():
            if priority_id == partition_id:
                queue = self._state.queues.get(name)
                existing = self._created[name].partitions if queue is None else len(queue.partitions)
                return existing + created_before[name]
            created_before[name] += 1

        return -1

    def remembered(self, queue: str, unique: Unique) -> Place | None:
        """The location of a duplicate within this draft, if any."""
        for operation in self.operations:
            if isinstance(operation, RecordDeduplication) and operation.queue == queue:
                same_key = unique.key is not None and operation.key == unique.key
                same_producer = unique.producer is not None and operation.producer == unique.producer
                if same_key or (same_producer and operation.sequence == unique.sequence):
                    return Place(operation.partition, operation.offset, self.now_ms, operation.original)
        return None

    def check_partition(self, name: str, number: int | None) -> None:
        """Raises `Code.BAD_PARAMETER` for a partition that a queue does not have."""
        count = self.partitions(name)
        if number is not None and not 0 <= number < count:
            raise no_partition(name, number, count)

    def create_prepared_partition(self) -> tuple[int, int]:
        """Id and end of the hidden partition for prepared messages, created if missing."""
        prepared_partition = self._state.prepared.prepared_partition
        if prepared_partition is not None:
            return prepared_partition.id, prepared_partition.end
        self.operations.append(CreatePreparedPartition(self._next_partition_id))
        self._next_partition_id += 1
        return self._next_partition_id - 1, 0

    def _next_turn(self, name: str, count: int) -> int:
        turn = self._turns.get(name, -1) + 1
        self._turns[name] = turn
        return turn % count


def check_keys(batch: Batch, queue: str) -> None:
    """Raises `Code.BAD_PARAMETER` when a message of a batch for a compacted queue has no key."""
    records = batch.decoded()[2]
    if any(record.message_key is None for record in records):
        step = "Give each message a key: only the newest message of a key stays"
        raise bad_argument(f"{queue} is compacted, but a message for it has no key", next_step=step, field="messageKey")


def queue_named(state: State, name: str) -> Queue:
    """A queue by its full name. Raises `Code.DESTINATION_NOT_FOUND`."""
    queue = state.queues.get(name)
    if queue is None:
        raise error(Code.DESTINATION_NOT_FOUND, f"there is no queue {name}", next_step="See `oms queue list`")
    return queue


def no_namespace(name: str) -> OMSRuntimeException:
    """The error for a namespace that does not exist."""
    return error(Code.NAMESPACE_NOT_FOUND, f"there is no namespace {name}", next_step="Create it first")


def no_partition(queue: str, number: int, count: int) -> OMSRuntimeException:
    """The error for a partition that a queue does not have."""
    text = f"{queue} has the partitions 0 to {count - 1}, not {number}"
    return bad_argument(text, next_step="Give one of those partitions, or leave the partition out", field="partition")


def original(contents: Contents, partition_id: int, offset: int) -> Record:
    """Read a stored message, with its batch's shared headers copied into it."""
    return with_own(*contents.message(partition_id, offset))


def batches(records: Sequence[Record], now_ms: int) -> list[Batch]:
    """Pack records from `original` into batches of about a megabyte."""
    if 0 < len(records) <= MAX_MESSAGES and sum([len(record.data) for record in records]) < BATCH_BYTES:
        whole = encode_own(records, now_ms)  # cheaper than measuring each record
        if whole.size <= BATCH_BYTES:
            return [whole]
    made: list[Batch] = []
    begin = bytes_so_far = 0
    for at, record in enumerate(records, 1):
        bytes_so_far += size_of(record)
        if at == len(records) or bytes_so_far >= BATCH_BYTES:
            made.append(encode_own(records[begin:at], now_ms))
            begin, bytes_so_far = at, 0
    return made
