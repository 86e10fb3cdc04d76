"""Holds, which keep a prepared message from being checked elsewhere while its producer still does the local work.

A producer names itself in each poll for transaction checks; that random name is its `asker`. It also lists the
transactions that it still has open. Each of them is then *held*: only that producer is asked about it, and these checks
do not count towards the message's limit. A hold works like a lease, which every poll renews.

Holds are not written to the log. After a restart, the producers' next polls restore them.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field

from openmessaging.broker.deadlines import Deadlines

HOLD_MS = 5_000
"""How long a hold lasts after a poll. Producers poll at least every second, and reconnect within two seconds."""


@dataclass
class _Holder:
    """The transactions that one producer holds."""

    held: set[str] = field(default_factory=set)
    checks: Deadlines[int] = field(default_factory=Deadlines)
    """The time of each transaction's next check, in ms."""


class Holds:
    """The transaction ids that each producer holds.

    All holds of a producer share one deadline, so renewing many of them costs no more than renewing one.
    """

    def __init__(self) -> None:
        self._holders: dict[str, _Holder] = {}
        self._asker_of: dict[str, str] = {}
        self._lapses: Deadlines[int] = Deadlines()
        """The time at which each producer's holds lapse, in ms."""

    def __contains__(self, transaction_id: str) -> bool:
        return transaction_id in self._asker_of

    def held_by(self, asker: str) -> Set[str]:
        """Return the ids of the transactions that a producer holds."""
        holder = self._holders.get(asker)
        return frozenset() if holder is None else holder.held

    def add(self, transaction_id: str, asker: str) -> None:
        """Make a producer the only holder of a transaction. Call `renew` afterwards, which sets the deadline."""
        self.discard(transaction_id)
        self._asker_of[transaction_id] = asker
        if asker not in self._holders:
            self._holders[asker] = _Holder()
        self._holders[asker].held.add(transaction_id)

    def discard(self, transaction_id: str) -> None:
        """End a transaction's hold, if it has one."""
        asker = self._asker_of.pop(transaction_id, None)
        if asker is None:
            return

        holder = self._holders[asker]
        holder.held.remove(transaction_id)
        holder.checks.discard(transaction_id)
        if not holder.held:
            del self._holders[asker]
            self._lapses.discard(asker)

    def renew(self, asker: str, now_ms: int) -> None:
        """Let all holds of a producer last for `HOLD_MS` from now."""
        if asker in self._holders:
            self._lapses.put(asker, now_ms + HOLD_MS)

    def next_lapse(self) -> int | None:
        """Return the earliest time at which a hold lapses, in ms, or None if nothing is held."""
        return self._lapses.earliest()

    def lapsed(self, now_ms: int) -> list[str]:
        """Return the transactions whose holds were not renewed in time. They stay held until `discard` is called."""
        askers = self._lapses.due(now_ms, len(self._lapses))
        return [transaction_id for asker in askers for transaction_id in self._holders[asker].held]

    def schedule_check(self, transaction_id: str, next_ms: int) -> None:
        """Set the time at which the holder of a transaction is next asked about it."""
        holder = self._holders[self._asker_of[transaction_id]]
        holder.checks.put(transaction_id, next_ms)

    def due(self, asker: str, now_ms: int, count: int) -> list[str]:
        """Return up to `count` of the transactions that a producer holds and whose checks are due."""
        holder = self._holders.get(asker)
        return [] if holder is None else holder.checks.due(now_ms, count)
