"""The state of prepared messages: undecided ones and recent outcomes. The decisions are in `prepared`.

A transaction check is *counted* if it uses up one of the message's `limit` checks. Only those are logged. There are two
kinds of uncounted checks: those that go to a message's holder (see `holds`), and the copies of a counted check that go
to all other producers without a producer id. A restart forgets the holds, and which producers have had a copy.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from openmessaging.broker.atomic.holds import HOLD_MS, Holds
from openmessaging.broker.deadlines import Deadlines
from openmessaging.broker.entry import Prepare
from openmessaging.broker.offset_set import OffsetSet
from openmessaging.broker.queue import Partition, Queue
from openmessaging.model.dead_letter import undecided_warning
from openmessaging.model.driver.transaction import SHARED_PRODUCER_ID
from openmessaging.storage.clock_watch import JUMP_MS

_LOG = logging.getLogger("openmessaging.store")
MAX_DECIDED = 4_096
"""Outcomes remembered, so that repeating one succeeds and contradicting one fails."""
_AT_ONCE = 1_000
"""Maximum messages that one entry gives up or checks."""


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
    """When it is given up even if no producer was available for checks."""
    directions: dict[str, Any]
    """The `OutgoingBatch` fields after `batch`."""
    checks: int = 0
    """Checks issued so far."""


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
        self._ends: Deadlines[int] = Deadlines()
        """The time at which each message is given up, in ms."""
        self._checks: dict[str, Deadlines[int]] = {}
        """The next checks of the messages that nobody holds, by producer id."""

        self._holds = Holds()
        self._quiet_until_ms = 0
        """Before this time no check is counted and no message is given up. See `wait_for_holders`."""
        self._ahead_ms: dict[str, int] = {}
        """For each message that is dated in the future, how much earlier its deadlines are. See `follow_clock`."""
        self._shown_to: dict[str, set[str]] = {}
        """For each checked message of the shared producer id, the producers that have received its latest check."""
        self.checked_anonymously: set[str] = set()
        """The messages of the shared producer id whose check went to a client that did not name itself.

        HTTP clients and clients up to 0.5.0 are such clients. They may roll back the message of an unrelated program.
        """
        self.giving_up: dict[str, str] = {}
        """Why each message is being given up. It is kept until the entry is applied, and then logged as a warning."""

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

        self._ends.discard(transaction_id)
        self._cancel_check(prepared)
        self._holds.discard(transaction_id)
        self._shown_to.pop(transaction_id, None)
        self._ahead_ms.pop(transaction_id, None)
        self.checked_anonymously.discard(transaction_id)

        reason = self.giving_up.pop(transaction_id, None)
        if reason is not None and not committed:
            _LOG.warning("%s", undecided_warning(transaction_id, prepared.queue, reason))

        self.decided[transaction_id] = committed
        if len(self.decided) > MAX_DECIDED:
            del self.decided[next(iter(self.decided))]
        if self.prepared_partition is not None:
            self.prepared_partition.undecided.remove(prepared.offset, prepared.offset + 1)

    def next_end(self) -> int | None:
        """Return when the next message is given up or the next hold lapses, in ms."""
        times = [time for time in (self._ends.earliest(), self._holds.next_lapse()) if time is not None]
        return max(min(times), self._quiet_until_ms) if times else None

    def release_lapsed(self, now_ms: int) -> None:
        """End the holds that were not renewed in time, so that other producers are asked about their messages."""
        if now_ms < self._quiet_until_ms:
            return

        for transaction_id in self._holds.lapsed(now_ms):
            self._release(transaction_id)

    def overdue(self, now_ms: int) -> list[Prepared]:
        """Return the messages that must be given up, because they have had all their checks or have expired."""
        if now_ms < self._quiet_until_ms:
            return []
        return [self.waiting[transaction_id] for transaction_id in self._ends.due(now_ms, _AT_ONCE)]

    def postpone_end(self, transaction_id: str, until_ms: int) -> None:
        """Put off the next attempt to give up an overdue message."""
        self._ends.put(transaction_id, until_ms)

    def due(self, producer: str, now_ms: int, count: int) -> list[Prepared]:
        """Return up to `count` of a producer id's messages whose checks are most overdue, in order of preparation."""
        checks = self._checks.get(producer)
        if checks is None or now_ms < self._quiet_until_ms:
            return []

        found = [self.waiting[transaction_id] for transaction_id in checks.due(now_ms, min(count, _AT_ONCE))]
        return sorted(found, key=lambda each: each.offset)

    def hold(self, producer: str, asker: str, held: Iterable[str], now_ms: int) -> None:
        """Record that a producer now holds exactly the transactions `held`, and renew these holds.

        Transactions that are already decided, or that belong to another producer id, are ignored.
        """
        named = set(held)
        for transaction_id in self._holds.held_by(asker) - named:
            self._release(transaction_id)

        for transaction_id in named.difference(self._holds.held_by(asker)):
            prepared = self.waiting.get(transaction_id)
            if prepared is None or prepared.producer != producer:
                continue

            self._holds.add(transaction_id, asker)
            self._set_deadlines(prepared)
            if prepared.limit:
                self._holds.schedule_check(transaction_id, prepared.next_ms)

        self._holds.renew(asker, now_ms)

    def wait_for_holders(self, resumed_ms: int) -> None:
        """Count no check and give up no message for `HOLD_MS` after `resumed_ms`.

        After a restart, a fail-over or a stall, the holds are lost or stale. Producers need this time to renew them.
        """
        if self.waiting:
            self._quiet_until_ms = max(self._quiet_until_ms, resumed_ms + HOLD_MS)

    def follow_clock(self, now_ms: int) -> None:
        """After a jump of the clock, count the deadlines of the messages that are dated in the future from now."""
        self._quiet_until_ms = min(self._quiet_until_ms, now_ms + HOLD_MS)

        before = self._ahead_ms
        future = (each for each in self.waiting.values() if each.prepared_ms > now_ms + JUMP_MS)
        self._ahead_ms = {each.transaction_id: each.prepared_ms - now_ms for each in future}
        for transaction_id in before | self._ahead_ms:
            self._set_deadlines(self.waiting[transaction_id])

    def uncounted(self, producer: str, asker: str, now_ms: int, count: int) -> Iterator[Prepared]:
        """Yield the messages about which a producer is asked without counting the check.

        These are the messages that it holds, when their checks are due. A producer with the shared id also gets each
        check that another such producer has fetched first, because that one may belong to an unrelated program.
        """
        for transaction_id in self._holds.due(asker, now_ms, count):
            prepared = self.waiting[transaction_id]
            if prepared.producer == producer:  # The caller's rights were checked for this id only.
                yield prepared

        if producer != SHARED_PRODUCER_ID:
            return
        for transaction_id, askers in self._shown_to.items():
            if asker not in askers and transaction_id not in self._holds:
                yield self.waiting[transaction_id]

    def note_shown(self, prepared: Prepared, asker: str | None, now_ms: int, *, counted: bool) -> None:
        """Record that a message's check is sent to a producer. `asker` is None if the client did not name itself."""
        transaction_id = prepared.transaction_id
        if transaction_id in self._holds:  # The check of a held message always goes to its holder.
            self._holds.schedule_check(transaction_id, now_ms + prepared.interval_ms)

        if prepared.producer != SHARED_PRODUCER_ID:
            return
        if counted:
            self._shown_to[transaction_id] = set()
        if asker is None:
            self.checked_anonymously.add(transaction_id)
        elif transaction_id in self._shown_to:
            self._shown_to[transaction_id].add(asker)

    def load(self, waiting: Iterable[Prepared], decided: Iterable[tuple[str, bool]]) -> None:
        """Load from a snapshot."""
        for prepared in waiting:
            self.add(prepared)
        self.decided.update(decided)

    def _set_deadlines(self, prepared: Prepared) -> None:
        """Schedule a message's next counted check, and the time at which it is given up."""
        transaction_id = prepared.transaction_id
        ahead_ms = self._ahead_ms.get(transaction_id, 0)
        expire_ms = prepared.expire_ms - ahead_ms
        next_ms = prepared.next_ms
        if next_ms >= prepared.prepared_ms:  # An earlier time was set after the clock's correction.
            next_ms -= ahead_ms

        if transaction_id in self._holds:
            self._ends.put(transaction_id, expire_ms)
            self._cancel_check(prepared)
        elif prepared.checks < prepared.limit:
            self._ends.put(transaction_id, expire_ms)
            self._checks.setdefault(prepared.producer, Deadlines()).put(transaction_id, next_ms)
        else:
            self._ends.put(transaction_id, min(next_ms, expire_ms))
            self._cancel_check(prepared)

    def _release(self, transaction_id: str) -> None:
        self._holds.discard(transaction_id)
        self._set_deadlines(self.waiting[transaction_id])

    def _cancel_check(self, prepared: Prepared) -> None:
        checks = self._checks.get(prepared.producer)
        if checks is None:
            return

        checks.discard(prepared.transaction_id)
        if not checks:
            del self._checks[prepared.producer]
