"""Which running producers hold prepared messages open, because the work of these messages still goes on.

This is soft state: producers tell it again with each poll.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field

from openmessaging.broker.deadlines import Deadlines

HOLD_MS = 5_000
"""Holds last this long after a poll. Producers poll at least every second, and reconnect within two."""


@dataclass
class _Holder:
    held: set[str] = field(default_factory=set)
    checks: Deadlines[int] = field(default_factory=Deadlines)
    """When the holder itself is asked next about each transaction."""


class Holds:
    """The transaction ids that each asker holds. They share one deadline, so renewing many costs no more than one."""

    def __init__(self) -> None:
        self._holders: dict[str, _Holder] = {}
        self._asker_of: dict[str, str] = {}
        self._lapses: Deadlines[int] = Deadlines()
        """When the holds of each asker end."""

    def __contains__(self, transaction_id: str) -> bool:
        return transaction_id in self._asker_of

    def of(self, asker: str) -> Set[str]:
        """The transactions that an asker holds."""
        holder = self._holders.get(asker)
        return frozenset() if holder is None else holder.held

    def add(self, transaction_id: str, asker: str) -> None:
        """Give a transaction to an asker, even if another one holds it. Call `renew` afterwards."""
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
        """Let all holds of an asker last for `HOLD_MS` from now."""
        if asker in self._holders:
            self._lapses.put(asker, now_ms + HOLD_MS)

    def next_lapse(self) -> int | None:
        """When the holds of the asker that has been silent for longest end, in ms."""
        return self._lapses.earliest()

    def lapsed(self, now_ms: int) -> list[str]:
        """The transactions whose holders have been silent for too long. They stay held until they are discarded."""
        askers = self._lapses.due(now_ms, len(self._lapses))
        return [transaction_id for asker in askers for transaction_id in self._holders[asker].held]

    def ask_at(self, transaction_id: str, next_ms: int) -> None:
        """Set when the holder of a transaction is asked about it next."""
        self._holders[self._asker_of[transaction_id]].checks.put(transaction_id, next_ms)

    def due(self, asker: str, now_ms: int, count: int) -> list[str]:
        """Up to `count` held transactions about which it is time to ask their holder."""
        holder = self._holders.get(asker)
        return [] if holder is None else holder.checks.due(now_ms, count)
