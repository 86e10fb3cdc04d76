"""The state of prepared messages: undecided ones and recent outcomes. The decisions are in `prepared`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from openmessaging.broker.deadlines import Deadlines
from openmessaging.broker.entry import Decide, Prepare
from openmessaging.broker.offset_set import OffsetSet
from openmessaging.broker.queue import Partition, Queue

MAX_DECIDED = 4_096
"""Outcomes remembered, so that repeating one succeeds and contradicting one fails."""
_AT_ONCE = 1_000
"""Maximum messages that one entry rolls back or checks."""


class Prepared(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An undecided prepared message."""

    transaction_id: str
    offset: int
    """In the prepared partition."""
    queue: str
    partition: int | None
    producer: str
    """The producer id that receives the checks."""
    prepared_ms: int
    next_ms: int
    """When the next check is due."""
    interval_ms: int
    limit: int
    expire_ms: int
    """When it is rolled back even if no producer was available for checks."""
    directions: dict[str, Any]
    """The `OutgoingBatch` fields after `batch`."""
    checks: int = 0
    """Checks issued so far."""

    @property
    def end_ms(self) -> int:
        """The current rollback deadline."""
        return min(self.next_ms, self.expire_ms) if self.checks >= self.limit else self.expire_ms


class PreparedPartition(Partition):
    """The hidden partition of prepared messages. Space before the oldest undecided one can be reclaimed."""

    __slots__ = ("undecided",)

    def __init__(self, partition_id: int, start: int, end: int) -> None:
        super().__init__(partition_id, 0, Queue(0, "", {}), start, end)
        self.undecided = OffsetSet()

    def consumed_before(self) -> int:
        """The offset below which all is decided."""
        return self.undecided.first() if self.undecided.size else self.end


class PreparedMessages:
    """Undecided messages and recent outcomes. The partition is created with the first prepared message."""

    def __init__(self) -> None:
        self.prepared_partition: PreparedPartition | None = None
        self.waiting: dict[str, Prepared] = {}
        """In order of preparation."""
        self.decided: dict[str, bool] = {}
        """Whether it was committed; the oldest first."""
        self._rollbacks: Deadlines[int] = Deadlines()
        self._checks: dict[str, Deadlines[int]] = {}
        """The next checks, by producer id."""

    def open(self, partition_id: int, start: int = 0, end: int = 0) -> PreparedPartition:
        """Create the prepared partition."""
        self.prepared_partition = PreparedPartition(partition_id, start, end)
        return self.prepared_partition

    def prepare(self, operation: Prepare, now_ms: int) -> None:
        """Apply a `Prepare` operation."""
        o = operation
        rest = (o.first_ms, o.interval_ms, o.limit, o.expire_ms, o.directions)
        self.add(Prepared(o.transaction_id, o.offset, o.queue, o.partition, o.producer, now_ms, *rest))

    def add(self, prepared: Prepared) -> None:
        """Register an undecided message."""
        self.waiting[prepared.transaction_id] = prepared
        self._set_deadlines(prepared)
        if self.prepared_partition is not None:
            self.prepared_partition.undecided.add(prepared.offset, prepared.offset + 1)

    def checked(self, transaction_id: str, next_ms: int) -> None:
        """Count a check and schedule the next."""
        prepared = self.waiting.get(transaction_id)
        if prepared is not None:
            prepared = msgspec.structs.replace(prepared, checks=prepared.checks + 1, next_ms=next_ms)
            self.waiting[transaction_id] = prepared
            self._set_deadlines(prepared)

    def decide(self, transaction_id: str, committed: bool) -> None:
        """Record a commit or rollback."""
        prepared = self.waiting.pop(transaction_id, None)
        if prepared is None:
            return

        self._rollbacks.discard(transaction_id)
        self._cancel_check(prepared)
        self.decided[transaction_id] = committed
        if len(self.decided) > MAX_DECIDED:
            del self.decided[next(iter(self.decided))]
        if self.prepared_partition is not None:
            self.prepared_partition.undecided.remove(prepared.offset, prepared.offset + 1)

    def next_end(self) -> int | None:
        """When the next one is rolled back, in ms."""
        return self._rollbacks.earliest()

    def overdue(self, now_ms: int) -> list[Decide]:
        """Rollback operations for the overdue messages."""
        return [Decide(transaction_id, False) for transaction_id in self._rollbacks.due(now_ms, _AT_ONCE)]

    def due(self, producer: str, now_ms: int, count: int) -> list[Prepared]:
        """Return up to `count` of a producer id's messages whose checks are most overdue, in order of preparation."""
        checks = self._checks.get(producer)
        if checks is None:
            return []

        found = [self.waiting[transaction_id] for transaction_id in checks.due(now_ms, min(count, _AT_ONCE))]
        return sorted(found, key=lambda each: each.offset)

    def load(self, waiting: Iterable[Prepared], decided: Iterable[tuple[str, bool]]) -> None:
        """Load from a snapshot."""
        for prepared in waiting:
            self.add(prepared)
        self.decided.update(decided)

    def _set_deadlines(self, prepared: Prepared) -> None:
        self._rollbacks.put(prepared.transaction_id, prepared.end_ms)
        if prepared.checks < prepared.limit:
            self._checks.setdefault(prepared.producer, Deadlines()).put(prepared.transaction_id, prepared.next_ms)
        else:
            self._cancel_check(prepared)

    def _cancel_check(self, prepared: Prepared) -> None:
        checks = self._checks.get(prepared.producer)
        if checks is None:
            return

        checks.discard(prepared.transaction_id)
        if not checks:
            del self._checks[prepared.producer]
