"""The format of a log entry. An entry holds operations on the broker's state, and batches; all apply atomically.

    | version u8 | batches u16 | operations bytes u32 | time ms i64 | operations: MessagePack array |
    per batch: | partition id u32 | base offset u64 | store time ms i64 | leader epoch u32 | the producer's bytes … |

Integers are big-endian. A plain send has no operations: it consists of the fixed header, one placement, and the
producer's bytes, unchanged. All times and ids that matter are in the entry, so a replay needs no clock.

A batch whose base offset is below the partition's end is a copy, made when a segment was reclaimed. It moves the stored
bytes and changes nothing else.

An entry has the lowest version that can express it, so that the previous release can still read a store or a cluster
that uses nothing new. For the same purpose, the `reason` of an operation is a last field, which releases up to 0.5
ignore: it only says under which `DropReason` the books count the operation's messages.

Operations are read back before they are logged: see `openmessaging.storage.readable`.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, get_args, get_type_hints

import msgspec

from openmessaging.broker import ranges
from openmessaging.broker.books import AllBooks
from openmessaging.broker.timers.timetable import Schedule
from openmessaging.model.batch import KAFKA_FORMAT, Batch, damaged, is_whole, parse_header
from openmessaging.model.driver.routing import Route
from openmessaging.model.driver.settings import has_backlog_limits
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.jobs.types import TaskLimits
from openmessaging.model.spi import GroupConfig, NamespaceConfig, OutgoingBatch, QueueConfig
from openmessaging.storage.readable import Format, Note, Settings, log_once

HEAD = struct.Struct(">BHIq")
PLACE = struct.Struct(">IQqI")
PLAIN = struct.Struct(">BHIqIQqI")
"""HEAD and PLACE of an entry with one batch and no operations."""
FORMAT = 1
"""The version of an entry that every release reads."""
THROTTLE_FORMAT = 2
"""The version of an entry with a `Throttle`."""
TOPIC_FORMAT = 3
"""The version of an entry with a `TopicOperation`."""
TASK_LIMIT_FORMAT = 4
"""The version of an entry with a `LimitOperation`."""
NEWEST_FORMAT = 5
"""The version of an entry that sets a limit on a backlog."""
SHARES_DIRECTORY = 1
"""The bit of `Lease.holder` that is set if the holder opens the store's directory itself when the owner ends."""


class Placed(msgspec.Struct, gc=False):
    """A batch with its place in a partition."""

    partition_id: int
    base_offset: int
    count: int
    store_ms: int
    leader_epoch: int = 0


class Operation(msgspec.Struct, array_like=True, tag_field="op", frozen=True, gc=False):
    """Base class of all operations; each is one change of the broker's state."""


class CreateNamespace(Operation, tag=1, frozen=True):
    """Create a namespace."""

    name: str


class DeleteNamespace(Operation, tag=2, frozen=True):
    """Delete an empty namespace."""

    name: str


class UpdateNamespace(Operation, tag=120, frozen=True):
    """Change the given settings of a namespace. Needs `NEWEST_FORMAT`."""

    name: str
    config: dict[str, Any]


class CreateQueue(Operation, tag=3, frozen=True):
    """Create a queue with partition ids from `first_partition_id` on. Ids are never reused."""

    name: str
    """Full name, `namespace://queue`."""
    queue_id: int
    first_partition_id: int
    partitions: int
    config: dict[str, Any]


class UpdateQueue(Operation, tag=4, frozen=True):
    """Change the given settings of a queue."""

    queue_id: int
    config: dict[str, Any]


class DeleteQueue(Operation, tag=5, frozen=True):
    """Delete a queue with its groups and their leases."""

    queue_id: int


class CreateGroup(Operation, tag=6, frozen=True):
    """Create a consumer group, starting at an offset per partition."""

    queue_id: int
    group_id: int
    name: str
    config: dict[str, Any]
    starts: list[int]


class UpdateGroup(Operation, tag=7, frozen=True):
    """Change the given settings of a group."""

    group_id: int
    config: dict[str, Any]


class DeleteGroup(Operation, tag=8, frozen=True):
    """Delete a group and its leases."""

    group_id: int


class Lease(Operation, tag=9, frozen=True):
    """Lease the messages `[start, end)` of a partition, all for delivery number `attempt`."""

    lease_id: int
    group_id: int
    partition_id: int
    start: int
    end: int
    attempt: int
    deadline_ms: int
    remote: bool = False
    """Whether the consumer is in another process, which may outlive the store's owner."""
    holder: int = 0
    """The subscription that can resume the lease after a reconnect; 0 for none. Releases up to 0.4 ignore it."""


class Settle(Operation, tag=10, frozen=True, omit_defaults=True):
    """Settle messages of a lease; `ranges` are [start, end) offsets, None means all remaining."""

    lease_id: int
    ranges: list[tuple[int, int]] | None = None
    reason: str = ""
    """If the offsets have no message to acknowledge, the books count them under this reason."""


class Retry(Operation, tag=11, frozen=True):
    """Make leased messages visible again at `visible_ms`. The attempt counts only if `counted` is set."""

    lease_id: int
    ranges: list[tuple[int, int]] | None
    visible_ms: int
    counted: bool = True


class Extend(Operation, tag=12, frozen=True, omit_defaults=True):
    """Change a lease's deadline."""

    lease_id: int
    deadline_ms: int
    set_back_ms: int = 0
    """If this is set, there is no lease, and the operation does what `SetBack` does. See `set_back`."""


class ReleaseAll(Operation, tag=13, frozen=True):
    """End all leases and make their messages visible: the consumers died with the store's process."""

    keep_remote: bool = False
    """Keep the leases of other processes."""


class Seek(Operation, tag=14, frozen=True, omit_defaults=True):
    """Move a group to an offset of a partition, discarding its leases, retries and settled offsets there."""

    group_id: int
    partition_id: int
    offset: int
    reason: str = ""
    """The books count the messages that it passes under this reason. By default they were skipped."""


class Trim(Operation, tag=15, frozen=True, omit_defaults=True):
    """Delete a partition's messages below `start`."""

    partition_id: int
    start: int
    reason: str = ""
    """The books count the unsettled messages among them under this reason."""


class CreateDelayedPartition(Operation, tag=20, frozen=True):
    """Create the hidden partition for a partition's delayed messages."""

    queue_id: int
    number: int
    partition_id: int


class Leave(Operation, tag=21, frozen=True, omit_defaults=True):
    """Remove fired, cancelled or moved messages from a delayed partition."""

    partition_id: int
    offsets: list[int]
    reason: str = ""
    """The books count the messages under this reason. It is empty if this entry stores them again."""


class Expiring(Operation, tag=22, frozen=True):
    """Record the offset up to which a partition may hold messages with an expiry time."""

    partition_id: int
    end: int


class Expire(Operation, tag=23, frozen=True):
    """Settle the expired messages `[start, end)` for a group without delivering them."""

    group_id: int
    partition_id: int
    start: int
    end: int


class PutSchedule(Operation, tag=24, frozen=True):
    """Create or replace a schedule."""

    schedule: Schedule


class AdvanceSchedule(Operation, tag=25, frozen=True):
    """Advance a schedule past the messages in this entry; `next_ms` is 0 if it has finished."""

    name: str
    next_ms: int
    sent: int
    """Total since creation."""
    left_out_ms: int
    """The latest skipped occurrence; 0 if none."""


class DropSchedule(Operation, tag=26, frozen=True):
    """Delete a schedule."""

    name: str


class CreatePreparedPartition(Operation, tag=30, frozen=True):
    """Create the hidden partition for prepared messages."""

    partition_id: int


class Prepare(Operation, tag=31, frozen=True):
    """Store a message in the prepared partition until its producer commits or rolls back."""

    transaction_id: str
    offset: int
    queue: str
    """Full name."""
    partition: int | None
    producer: str
    """The producer id that receives the transaction checks."""
    first_ms: int
    """When the first check is due."""
    interval_ms: int
    limit: int
    """Checks after which it is given up."""
    expire_ms: int
    """When it is given up in any case."""
    directions: dict[str, Any]
    """The `OutgoingBatch` fields after `batch`, used at commit."""


class Checked(Operation, tag=32, frozen=True):
    """Record a transaction check and when the next is due."""

    transaction_id: str
    next_ms: int


class Decide(Operation, tag=33, frozen=True):
    """Commit or roll back a prepared message. The same entry places it, or its dead letter if it is given up."""

    transaction_id: str
    committed: bool


class OpenProducer(Operation, tag=34, frozen=True):
    """Open a named producer and fence its older epochs."""

    name: str
    producer_id: int
    """Used only for a new name."""
    epoch: int


class RecordDeduplication(Operation, tag=35, frozen=True, omit_defaults=True):
    """Record a batch of this entry for deduplication by sequence number, key, or both."""

    queue: str
    """Full name."""
    partition: int
    offset: int
    count: int
    original: tuple[int, int, int]
    """The born time, producer id and first sequence number in the batch's header, which determine the message ids."""
    producer: str | None
    sequence: int
    key: str | None
    window_ms: int
    """How long keys of this queue are remembered."""
    metadata: str = ""
    """See `Unique`. Releases up to 0.3 ignore it."""


class Select(Operation, tag=40, frozen=True):
    """Advance a filtered group to `end` (exclusive): lease the matching messages, and settle the others.

    `found` has the matches as bounds (see `ranges`). `lease_id` is 0 if nothing matches.
    """

    lease_id: int
    group_id: int
    partition_id: int
    end: int
    found: list[int]
    deadline_ms: int
    remote: bool = False
    """As in `Lease`."""
    holder: int = 0
    """As in `Lease`."""


class Skip(Operation, tag=41, frozen=True, omit_defaults=True):
    """Settle unleased messages that miss a group's filter or are another group's; `ranges` are [start, end)."""

    group_id: int
    partition_id: int
    ranges: list[tuple[int, int]]
    reserved: tuple[int, int] | None = None
    """Messages of this entry that all other groups are to skip. It is a field, not an operation, because a redrive must
    work during a rolling upgrade: releases up to 0.2 ignore the field, and deliver to every group."""
    reason: str = ""
    """The books count the messages under this reason. By default they were filtered."""


class Throttle(Operation, tag=42, frozen=True):
    """Replace a group's pause and rate limit. Needs `THROTTLE_FORMAT`."""

    group_id: int
    paused: bool = False
    rate_limit: float | None = None
    """Messages per second."""
    next_ms: float = 0.0
    """When the limit allows the next delivery."""


class CreateLane(Operation, tag=45, frozen=True):
    """Create a priority partition for the partition `base`, numbered after the existing ones."""

    queue_id: int
    partition_id: int
    base: int
    priority: int


class Generation(Operation, tag=50, frozen=True):
    """Mark this entry's batches as the output of a compaction, or as copies of that output.

    The batches are valid while the partition has the generation `number`. The operation changes no state.
    """

    partition_id: int
    number: int


class Compact(Operation, tag=51, frozen=True):
    """Complete a compaction, whose generation is `number`.

    Below `end`, the partition then consists of that generation's entries, from the log index `first_index` on. `holes`
    counts the offsets that have no message.
    """

    partition_id: int
    number: int
    end: int
    holes: int
    first_index: int


class CreateCopy(Operation, tag=52, frozen=True):
    """Start copying one queue to another, with a start and an end offset per partition."""

    name: str
    source: str
    target: str
    starts: list[int]
    ends: list[int]
    keep: bool


class AdvanceCopy(Operation, tag=53, frozen=True):
    """Record a copy's progress in one partition; this entry's batches are the copied messages."""

    name: str
    number: int
    offset: int


class EndCopy(Operation, tag=54, frozen=True):
    """Forget a completed or cancelled copy."""

    name: str


class CreateRoute(Operation, tag=60, frozen=True):
    """Create a route. Its group is created earlier in the same entry."""

    definition: dict[str, Any]
    """A `Route`."""
    group_id: int


class DeleteRoute(Operation, tag=61, frozen=True):
    """Delete a route. Its group is deleted in the same entry."""

    name: str


class Routed(Operation, tag=62, frozen=True):
    """Count the messages that a route settles in this entry; the forwarded ones are this entry's batches."""

    name: str
    routed: int
    dropped: int
    dead: int
    seen: list[tuple[int, bytes]]
    """Deduplication state: store times, each with the concatenated digests of its messages."""


class PauseRoute(Operation, tag=63, frozen=True):
    """Pause or resume a route."""

    name: str
    paused: bool


class DeliverDirect(Operation, tag=70, frozen=True):
    """Settle this entry's messages `[start, end)` for a group that already got them by direct delivery."""

    group_id: int
    partition_id: int
    start: int
    end: int


class SkipLeases(Operation, tag=80, frozen=True, omit_defaults=True):
    """Continue the lease ids at `next_id`, beyond any that an earlier leader gave out without a commit."""

    next_id: int
    books: AllBooks | None = None
    """The leader's books, which replace those of its followers. After an upgrade, each node's books begin at its own
    last snapshot, so they would differ for ever. It is a field, not an operation, so that releases up to 0.5 ignore it.
    """


class SetBack(Operation, tag=81, frozen=True):
    """Move lease deadlines and retries earlier: the leader's clock is behind the one that set them."""

    by_ms: int


def set_back(by_ms: int, *, replicated: bool) -> SetBack | Extend:
    """Return the operation that moves all deadlines earlier after the clock was set back.

    0.1.0 would take a `SetBack` for damage, so a single node extends a lease that does not exist. Releases up to 0.5
    ignore that, and leave the deadlines where they are, as in a log of their own.
    """
    return SetBack(by_ms) if replicated else Extend(0, 0, by_ms)


class Reclaim(Operation, tag=82, frozen=True):
    """Tell followers that the batches of the entries below an index are all deleted or copied."""

    before_index: int


class PutTopic(Operation, tag=90, frozen=True):
    """Make a queue a Kafka topic, or replace the topic's settings."""

    queue_id: int
    name: str
    settings: dict[str, str]
    """The topic configs that clients have set. An equivalent setting of the queue takes precedence."""


class AddPartitions(Operation, tag=91, frozen=True):
    """Add partitions to a topic, with ids from `first_partition_id` on."""

    queue_id: int
    first_partition_id: int
    count: int


class RecordSequence(Operation, tag=92, frozen=True):
    """Record the sequence numbers of an idempotent Kafka producer's batch in this entry, and its first offset."""

    partition_id: int
    producer_id: int
    epoch: int
    first: int
    last: int
    offset: int
    transactional: bool = False


class CommitOffset(Operation, tag=93, frozen=True):
    """Store a group's offset as a Kafka client gave it (-1: none), and move the group to `position`."""

    group_id: int
    partition_id: int
    position: int
    """The offset, limited to the partition's start and end."""
    offset: int = -1
    leader_epoch: int = -1
    metadata: str = ""


class InitTransactions(Operation, tag=94, frozen=True):
    """Give a Kafka transactional id to a producer, and fence the earlier ones."""

    transactional_id: str
    producer_id: int
    epoch: int
    timeout_ms: int
    user: str
    previous: tuple[int, int] | None
    """The producer's previous id and epoch, or None if it has just started."""


class AddToTransaction(Operation, tag=95, frozen=True):
    """Begin a Kafka transaction unless it is open, and add partitions to write to and offsets to commit."""

    transactional_id: str
    partition_ids: list[int]
    offsets: list[CommitOffset]


class EndTransaction(Operation, tag=96, frozen=True):
    """Commit or abort a Kafka transaction. This entry has its offsets, and a marker for each of its partitions."""

    transactional_id: str
    committed: bool
    timed_out: bool


class CountHoles(Operation, tag=97, frozen=True):
    """Set the number of offsets without a message in a compacted partition that this entry trims."""

    partition_id: int
    holes: int


class PutMembers(Operation, tag=98, frozen=True):
    """Store the changed records of a Kafka group (see `broker/kafka/membership/`); None deletes one."""

    group_id: str
    records: dict[str, bytes | None]


class PutGroupSettings(Operation, tag=99, frozen=True):
    """Replace the group configs that Kafka's clients have set. The group need not exist."""

    group_id: str
    settings: dict[str, str]


class MarkGroup(Operation, tag=100, frozen=True):
    """Store a group's Kafka type (classic, consumer or share), which it keeps while it is empty."""

    group_id: int
    kafka_type: str


class PutLimits(Operation, tag=110, frozen=True):
    """Set or remove the limits of some of a group's tasks."""

    group_id: int
    limits: TaskLimits


class Start(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A claim that counts against the rate of its lane."""

    lease_id: int
    offset: int
    task: str
    key: str
    time_ms: int


class CountStarts(Operation, tag=111, frozen=True):
    """Count this entry's leases against their tasks' rates, and forget expired starts."""

    group_id: int
    shift_ms: int
    """As in `GroupLimits`. A single node has no other record that its clock was set back."""
    starts: list[Start]


class RefundStarts(Operation, tag=112, frozen=True):
    """Stop counting claims that end in this entry without a call of their tasks."""

    group_id: int
    starts: list[Start]


LimitOperation = PutLimits | CountStarts | RefundStarts
"""Operations that only the limits of tasks cause."""
TopicOperation = (
    PutTopic
    | AddPartitions
    | RecordSequence
    | CommitOffset
    | InitTransactions
    | AddToTransaction
    | EndTransaction
    | CountHoles
    | PutMembers
    | PutGroupSettings
    | MarkGroup
)
"""Operations that only Kafka's clients cause."""
ClusterOperation = SkipLeases | SetBack | Reclaim
"""Operations that only a cluster writes. They need no new `FORMAT`: a release without them refuses its segments."""
AnyOperation = (
    CreateNamespace
    | DeleteNamespace
    | UpdateNamespace
    | CreateQueue
    | UpdateQueue
    | DeleteQueue
    | CreateGroup
    | UpdateGroup
    | DeleteGroup
    | Lease
    | Settle
    | Retry
    | Extend
    | ReleaseAll
    | Seek
    | Trim
    | CreateLane
    | CreateDelayedPartition
    | Leave
    | Expiring
    | Expire
    | PutSchedule
    | AdvanceSchedule
    | DropSchedule
    | CreatePreparedPartition
    | Prepare
    | Checked
    | Decide
    | Generation
    | Compact
    | OpenProducer
    | RecordDeduplication
    | CreateCopy
    | AdvanceCopy
    | EndCopy
    | Select
    | Skip
    | Throttle
    | DeliverDirect
    | CreateRoute
    | DeleteRoute
    | PauseRoute
    | Routed
    | TopicOperation
    | LimitOperation
)
HELD_IN_MEMORY = (Lease, Settle, Retry, Extend, Select, Skip, Throttle, CountStarts, RefundStarts)
"""Operations that are still applied, in memory only, after the log has failed."""


class Entry(msgspec.Struct, gc=False):
    """One entry that is decided, but not yet applied.

    `batches` has one batch for each item of `placed`. It is empty during a replay.
    """

    now_ms: int
    operations: Sequence[AnyOperation | ClusterOperation] = ()
    placed: Sequence[Placed] = ()
    batches: Sequence[Batch] = ()
    dues: Mapping[int, Sequence[int]] | None = None
    """Due times (ms) of delayed batches, by index in `placed`. Not encoded: the message headers have them."""

    def leases(self) -> list[Lease]:
        """Return the leases that this entry grants, each as a contiguous range of offsets."""
        found: list[Lease] = []
        for operation in self.operations:
            if isinstance(operation, Lease):
                found.append(operation)
            elif isinstance(operation, Select):
                found += [
                    Lease(
                        operation.lease_id,
                        operation.group_id,
                        operation.partition_id,
                        start,
                        end,
                        1,
                        operation.deadline_ms,
                    )
                    for start, end in ranges.pairs(operation.found)
                ]

        return found


DIRECTIONS = {name: get_type_hints(OutgoingBatch)[name] for name in OutgoingBatch.__struct_fields__[3:]}
"""The fields of `Prepare.directions`, with their types."""
SETTINGS: Settings = {
    UpdateNamespace: ("config", NamespaceConfig),
    CreateQueue: ("config", QueueConfig),
    UpdateQueue: ("config", QueueConfig),
    CreateGroup: ("config", GroupConfig),
    UpdateGroup: ("config", GroupConfig),
    CreateRoute: ("definition", Route),
    Prepare: ("directions", msgspec.defstruct("Directions", [(*field, None) for field in DIRECTIONS.items()])),
}
"""What each `dict[str, Any]` of an operation holds."""
_OPERATIONS = Format(list[AnyOperation | ClusterOperation], SETTINGS)
_FORMATS = {
    Throttle: THROTTLE_FORMAT,
    **dict.fromkeys(get_args(TopicOperation), TOPIC_FORMAT),
    **dict.fromkeys(get_args(LimitOperation), TASK_LIMIT_FORMAT),
    UpdateNamespace: NEWEST_FORMAT,
}
"""The operations that need a later format. An entry with any of them must end with one: `encode` checks the last."""
_QUEUE_SETTERS = frozenset((CreateQueue, UpdateQueue))


def needs_newest_format(operation: Operation) -> bool:
    """Return whether an operation limits a backlog. An earlier release must refuse it rather than ignore the limit."""
    if isinstance(operation, CreateQueue | UpdateQueue):
        return has_backlog_limits(operation.config)
    return isinstance(operation, UpdateNamespace)


def encode(entry: Entry) -> tuple[list[bytes], list[tuple[int, int]]]:
    """Return the parts of an entry's body, and the start and size of each batch in that body.

    The entry's operations are replaced by those read back from the body, so that the writer applies exactly what a
    replay will apply.

    Raises `Code.BAD_PARAMETER` for a value that would not be read back unchanged.
    """
    operations = b""
    version = FORMAT
    if entry.operations:
        operations, entry.operations = _OPERATIONS.encode([*entry.operations])
        last = entry.operations[-1]
        version = _FORMATS.get(last.__class__, FORMAT)
        if last.__class__ in _QUEUE_SETTERS and needs_newest_format(last):
            version = NEWEST_FORMAT

    parts = [HEAD.pack(version, len(entry.placed), len(operations), entry.now_ms)]
    if operations:
        parts.append(operations)
    if not entry.placed:
        return parts, []

    at = HEAD.size + len(operations)
    spans: list[tuple[int, int]] = []
    for number, placed in enumerate(entry.placed):  # faster than a strict `zip`
        batch = entry.batches[number]
        parts += (
            PLACE.pack(placed.partition_id, placed.base_offset, placed.store_ms, placed.leader_epoch),
            batch.head,
            batch.payload,
        )
        size = batch.size
        spans.append((at + PLACE.size, size))
        at += PLACE.size + size

    return parts, spans


def encode_before(now_ms: int, partition_id: int, base_offset: int, operations: Sequence[AnyOperation]) -> bytes:
    """Return the bytes that `encode` writes before the batch of an entry with one batch. Raises as `encode`."""
    if not operations:
        return PLAIN.pack(FORMAT, 1, 0, now_ms, partition_id, base_offset, now_ms, 0)
    encoded, _ = _OPERATIONS.encode([*operations])
    return HEAD.pack(FORMAT, 1, len(encoded), now_ms) + encoded + PLACE.pack(partition_id, base_offset, now_ms, 0)


def decode(body: bytes, note: Note = log_once) -> tuple[Entry, list[tuple[int, int]]]:
    """Return the entry in a body, and the start and size of each batch in that body.

    `note` is called for each value that had to be converted to its declared type.

    Raises `Code.UNSUPPORTED_VERSION` for a newer format, and `Code.STORAGE_SERVICE_ERROR` if the bytes are not an
    entry.
    """
    if len(body) < HEAD.size:
        raise damaged("the entry ends inside its header")

    version, count, operations_bytes, now_ms = HEAD.unpack_from(body)
    if not FORMAT <= version <= NEWEST_FORMAT:
        raise OMSRuntimeException(
            Code.UNSUPPORTED_VERSION, f"entry format {version} is not known", next_step="Upgrade openmessaging"
        )

    at = HEAD.size + operations_bytes
    if at > len(body):
        raise damaged("the entry's operations do not fit")

    try:
        operations = _OPERATIONS.decode(memoryview(body)[HEAD.size : at], note) if operations_bytes else []
    except msgspec.DecodeError as cause:
        raise damaged(f"the entry's operations cannot be read: {cause}") from cause

    placed: list[Placed] = []
    spans: list[tuple[int, int]] = []
    for _ in range(count):
        if len(body) - at < PLACE.size:
            raise damaged("the entry ends inside a placement")
        partition_id, base_offset, store_ms, leader_epoch = PLACE.unpack_from(body, at)
        at += PLACE.size
        header = parse_header(body, at, KAFKA_FORMAT)
        placed.append(Placed(partition_id, base_offset, header.count, store_ms, leader_epoch))
        spans.append((at, header.size))
        at += header.size

    if at != len(body):
        raise damaged("bytes are left after the last batch")
    return Entry(now_ms, operations, placed), spans


def damaged_batches(body: bytes) -> list[Placed]:
    """Return the batches of a corrupt entry that fail their own CRC.

    The list is empty if the damage is elsewhere. In that case, nothing in the entry can be trusted.
    """
    converted: list[str] = []
    try:
        entry, spans = decode(body, converted.append)
    except OMSRuntimeException:
        return []

    if converted:  # here a wrong type may be part of the damage
        return []

    return [
        placed
        for placed, (start, size) in zip(entry.placed, spans, strict=True)
        if not is_whole(body[start : start + size])
    ]
