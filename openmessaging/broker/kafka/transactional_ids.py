"""The state of Kafka's transactional producers, and how the log changes it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum

import msgspec

from openmessaging.broker.deadlines import Deadlines
from openmessaging.broker.entry import AddToTransaction, CommitOffset, EndTransaction, InitTransactions
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.broker.queue import Partition

MAX_EPOCH = (1 << 15) - 1
EXPIRY_MS = 7 * 86_400_000
MAX_IDLE = 50_000
"""Ids without an open transaction that are remembered. Replay depends on both limits, so they cannot change."""


class Status(StrEnum):
    """The state of a producer's latest transaction, under Kafka's name for it."""

    EMPTY = "Empty"
    OPEN = "Ongoing"
    COMMITTED = "CompleteCommit"
    ABORTED = "CompleteAbort"


class Transaction(msgspec.Struct, array_like=True, gc=False):
    """A transactional id with its producer and its latest transaction."""

    id: str
    producer_id: int
    epoch: int
    timeout_ms: int
    user: str
    previous: tuple[int, int] | None
    """The producer id and epoch that its producer may still have: it has timed out, or missed an answer."""
    started_ms: int
    queues: list[str] = []
    """The queues that the latest transaction wrote to."""
    status: Status = Status.EMPTY
    partition_ids: dict[int, None] = {}
    offsets: list[CommitOffset] = []

    def copy(self) -> Transaction:
        """Return a copy that can be changed while a snapshot reads the original, or the other way round."""
        return msgspec.structs.replace(self, partition_ids=self.partition_ids.copy())


class TransactionalIds:
    """All transactional ids of a store."""

    def __init__(self) -> None:
        self.open: dict[str, Transaction] = {}
        """The oldest first."""
        self.idle: PagedDict[str, Transaction] = PagedDict()
        """The longest idle first."""
        self.by_producer: dict[int, Transaction] = {}
        self.connections: dict[str, int] = {}
        """The number of the newest connection that added to each open transaction; soft state."""
        self.timeouts: Deadlines[int] = Deadlines()
        """When each open transaction is aborted, in ms."""
        self.pending_offsets: dict[tuple[int, int], set[str]] = {}
        """The open transactions that have an offset, by the ids of its group and its partition."""

    def get(self, transactional_id: str) -> Transaction | None:
        """Look up an id."""
        return self.open.get(transactional_id) or self.idle.get(transactional_id)

    def load(self, transactions: Iterable[Transaction]) -> None:
        """Add the ids of a snapshot."""
        for each in transactions:
            (self.open if each.status is Status.OPEN else self.idle)[each.id] = each
            self.by_producer[each.producer_id] = each
            if each.status is Status.OPEN:
                self._index(each, each.offsets)

    def set_back(self, by_ms: int) -> None:
        """Move the timeouts earlier after the clock was set back."""
        for each in self.open.values():
            each.started_ms -= by_ms
            self._index(each, [])

    def init(self, operation: InitTransactions, now_ms: int) -> None:
        """Give an id its new producer, and forget idle ids."""
        o, idle = operation, self.idle
        new = Transaction(o.transactional_id, o.producer_id, o.epoch, o.timeout_ms, o.user, o.previous, now_ms)
        if (before := idle.pop(new.id, None)) is not None:
            new.queues = self.by_producer.pop(before.producer_id).queues
        self.load((new,))
        for evicted in idle.evict(MAX_IDLE, lambda each: each.started_ms < now_ms - EXPIRY_MS):
            del self.by_producer[evicted.producer_id]

    def add(self, operation: AddToTransaction, now_ms: int, partitions: Mapping[int, Partition]) -> None:
        """Add partitions and offsets to a transaction, which this may begin."""
        if (found := self.open.get(operation.transactional_id)) is None:
            found = self.open[operation.transactional_id] = self.idle.pop(operation.transactional_id).copy()
            self.by_producer[found.producer_id] = found
            found.status, found.started_ms, found.previous, found.queues = Status.OPEN, now_ms, None, []
        found.partition_ids.update(dict.fromkeys(operation.partition_ids))
        found.queues = sorted({*found.queues, *(partitions[each].queue.name for each in operation.partition_ids)})
        found.offsets = merged_offsets(found.offsets, operation.offsets)
        self._index(found, operation.offsets)

    def end(self, operation: EndTransaction, partitions: Mapping[int, Partition]) -> None:
        """End a transaction. Its markers are placed afterwards, at the ends of its partitions."""
        found = self.idle[operation.transactional_id] = self.open.pop(operation.transactional_id)
        self.connections.pop(found.id, None)
        self._unindex(found)
        for partition in filter(None, map(partitions.get, found.partition_ids)):
            partition.transactions.close(found.producer_id, partition.end, committed=operation.committed)
        found.status = Status.COMMITTED if operation.committed else Status.ABORTED
        found.partition_ids, found.offsets = {}, []
        if operation.timed_out:  # or the producer could commit the rest of this transaction as another
            found.previous, found.epoch = (found.producer_id, found.epoch), min(found.epoch + 1, MAX_EPOCH)

    def _index(self, transaction: Transaction, new_offsets: list[CommitOffset]) -> None:
        self.timeouts.put(transaction.id, transaction.started_ms + transaction.timeout_ms)
        for offset in new_offsets:
            self.pending_offsets.setdefault((offset.group_id, offset.partition_id), set()).add(transaction.id)

    def _unindex(self, transaction: Transaction) -> None:
        self.timeouts.discard(transaction.id)
        for offset in transaction.offsets:
            key = (offset.group_id, offset.partition_id)
            self.pending_offsets[key].remove(transaction.id)
            if not self.pending_offsets[key]:
                del self.pending_offsets[key]


def merged_offsets(earlier: list[CommitOffset], later: list[CommitOffset]) -> list[CommitOffset]:
    """The last offset of each group and partition."""
    return list({(each.group_id, each.partition_id): each for each in earlier + later}.values())
