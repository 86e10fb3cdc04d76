"""The decisions of Kafka's transactions. Each returns an entry, changes nothing, and raises KafkaError.

A transaction's batches are stored as they arrive. One entry ends it: a marker in each partition, and its offsets.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from openmessaging.broker import entry as ops
from openmessaging.broker.entry import Entry, Placed
from openmessaging.broker.kafka.transactional_ids import MAX_EPOCH, Status, Transaction, merged_offsets
from openmessaging.broker.queue import Partition
from openmessaging.broker.state import State
from openmessaging.model.kafka import stored
from openmessaging.model.kafka.batch import TRANSACTIONAL, Header
from openmessaging.model.kafka.errors import Error, KafkaError

MAX_TIMEOUT_MS = 86_400_000
"""The maximum transaction timeout. Kafka's 15 minutes would refuse Flink's default of an hour."""
MAX_ID_BYTES = 1_000
MAX_OPEN = 10_000
MAX_PARTITIONS = 10_000
MAX_METADATA = 4 << 20
"""With `MAX_PARTITIONS`, this keeps a transaction's end within one entry."""


def init(state: State, now_ms: int, wanted: ops.InitTransactions) -> Entry | None:
    """Fence an id's earlier producers, and abort their transaction. The id keeps its producer id if it can."""
    if not 0 < len(wanted.transactional_id.encode()) <= MAX_ID_BYTES:
        raise KafkaError(Error.INVALID_REQUEST, f"transactional.id must have from 1 to {MAX_ID_BYTES:,} bytes")
    if not 0 < wanted.timeout_ms <= MAX_TIMEOUT_MS:
        reason = f"transaction.timeout.ms must be from 1 to {MAX_TIMEOUT_MS}"
        raise KafkaError(Error.INVALID_TRANSACTION_TIMEOUT, reason)
    if (found := state.transactions.get(wanted.transactional_id)) is None:
        return Entry(now_ms, [wanted])
    if wanted.previous not in (None, (found.producer_id, found.epoch)):
        if wanted.previous != found.previous:
            raise _fenced(found, wanted.previous)
        if found.status is Status.EMPTY:  # it has missed the answer
            return None
    if found.epoch + 1 < MAX_EPOCH:  # the last epoch is left for a timeout
        wanted = replace(wanted, producer_id=found.producer_id, epoch=found.epoch + 1)
    entry = _ending(state, now_ms, found, committed=False) if found.status is Status.OPEN else Entry(now_ms)
    entry.operations = [*entry.operations, wanted]
    return entry


def current(found: Transaction | None, producer_id: int, epoch: int) -> Transaction:
    """Validate a request's producer id and epoch, and return its transaction."""
    if found is None or found.producer_id != producer_id:
        reason = "the producer's transactional.id has expired, or the store was restored without it. Start it again"
        raise KafkaError(Error.INVALID_PRODUCER_ID_MAPPING, reason)
    if found.epoch != epoch:
        raise _fenced(found, (producer_id, epoch))
    return found


def _fenced(found: Transaction, producer: tuple[int, int] | None) -> KafkaError:
    reason = f"a newer producer has the transactional.id {found.id!r}. Give each running producer its own"
    if producer == found.previous and found.status is Status.ABORTED:
        reason = f"a transaction of {found.id!r} was aborted after {found.timeout_ms} ms. Raise transaction.timeout.ms"
    return KafkaError(Error.PRODUCER_FENCED, reason)


def add_partitions(state: State, now_ms: int, found: Transaction, partitions: Iterable[Partition]) -> Entry | None:
    """Begin a transaction unless it is open, and let it write to more partitions."""
    new = sorted({each.id for each in partitions if each.id not in found.partition_ids})
    if not all(each in state.partitions for each in new):
        raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
    if len(found.partition_ids) + len(new) > MAX_PARTITIONS:
        raise KafkaError(Error.POLICY_VIOLATION, f"a transaction writes to at most {MAX_PARTITIONS:,} partitions")
    if found.status is not Status.OPEN and len(state.transactions.open) >= MAX_OPEN:
        raise KafkaError(Error.CONCURRENT_TRANSACTIONS, f"{MAX_OPEN:,} transactions are open, so new ones must wait")
    return Entry(now_ms, [ops.AddToTransaction(found.id, new, [])]) if new or found.status is not Status.OPEN else None


def add_offsets(now_ms: int, found: Transaction, offsets: list[ops.CommitOffset]) -> Entry:
    """Keep offsets until an open transaction commits."""
    if found.status is not Status.OPEN:
        raise KafkaError(Error.INVALID_TXN_STATE, f"offsets were sent for {found.id!r}, which has no open transaction")
    merged = merged_offsets(found.offsets, offsets)
    if len(merged) > MAX_PARTITIONS or sum(len(each.metadata) for each in merged) > MAX_METADATA:
        reason = f"a transaction has at most {MAX_PARTITIONS:,} offsets, with {MAX_METADATA:,} characters of metadata"
        raise KafkaError(Error.INVALID_COMMIT_OFFSET_SIZE, reason)
    return Entry(now_ms, [ops.AddToTransaction(found.id, [], offsets)])


def check_batch(state: State, partition: Partition, sent: Header) -> None:
    """Refuse a batch that would begin a transaction which nobody ends, or be mistaken for part of one."""
    if not sent.attributes & TRANSACTIONAL:
        if sent.producer_id in partition.transactions.open:
            raise KafkaError(Error.INVALID_TXN_STATE, "a producer with an open transaction sent a batch outside it")
        return
    found = current(state.transactions.by_producer.get(sent.producer_id), sent.producer_id, sent.epoch)
    if partition.id not in found.partition_ids:
        raise KafkaError(Error.INVALID_TXN_STATE, f"a batch of {found.id!r} arrived outside its transaction")


def end(state: State, now_ms: int, found: Transaction, *, committed: bool) -> Entry | None:
    """Commit or abort; None if that has happened already."""
    if found.status is Status.OPEN:
        return _ending(state, now_ms, found, committed=committed)
    if found.status is not (Status.COMMITTED if committed else Status.ABORTED):
        raise KafkaError(Error.INVALID_TXN_STATE, f"{found.id!r} has no open transaction: its state is {found.status}")
    return None


def time_out(state: State, now_ms: int) -> Entry | None:
    """Abort the transaction that is most overdue, if any is."""
    overdue = state.transactions.timeouts.due(now_ms, 1)
    if not overdue:
        return None
    return _ending(state, now_ms, state.transactions.open[overdue[0]], committed=False, timed_out=True)


def _ending(state: State, now_ms: int, found: Transaction, *, committed: bool, timed_out: bool = False) -> Entry:
    partitions = state.partitions
    offsets = [
        replace(each, position=partitions[each.partition_id].clamp(each.offset))
        for each in found.offsets
        if committed and each.group_id in state.groups
    ]
    placed = [Placed(each, partitions[each].end, 1, now_ms) for each in found.partition_ids if each in partitions]
    markers = [stored.marker(found.producer_id, found.epoch, now_ms, committed=committed)] * len(placed)
    return Entry(now_ms, [*offsets, ops.EndTransaction(found.id, committed, timed_out)], placed, markers)
