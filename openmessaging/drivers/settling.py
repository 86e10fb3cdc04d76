"""The leases of a `ForeignSubscription`, and the queue in which their settlements wait for the system."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from enum import Enum
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from openmessaging.drivers.consuming import Received

_CONFIRM_WITHIN = 1.0
"""Seconds by which the system's confirmation of an extension may come after the end of the lease."""


class Lease(msgspec.Struct, eq=False):
    """The messages that a consumer has got under one lease id. Its times are those of the event loop."""

    id: int
    left: dict[int, Received]
    """The messages that are still held, by their numbers."""
    deadline: float
    hidden_until: float
    """When the system redelivers the messages, by the last extension that it has confirmed; infinite for never."""
    siblings: Sequence[int] = ()
    """The ids of all leases of its fetch, if that has several. They are extended together."""
    lost: dict[int, Received] = {}
    """The messages that the system has taken back, and that the consumer has not tried to settle."""
    revoked: set[int] | None = None
    """Numbers of the messages that the system reassigned to another consumer."""
    commits: int = 0
    """The commits under way that have taken messages out of `left`. The lease can be extended until they end."""

    @property
    def next_check(self) -> float:
        """The time at which it expires, or at which its messages count as lost."""
        return min(self.deadline, self.hidden_until + _CONFIRM_WITHIN)


class Action(Enum):
    """What the system is asked to do with messages."""

    ACK = 0
    NACK = 1
    RELEASE = 2
    REJECT = 3
    EXTEND = 4


class Settlement(msgspec.Struct, eq=False):
    """One call of a source that has yet to be made."""

    action: Action
    messages: list[Received]
    delay: float = 0.0
    reason: str = ""
    leases: Sequence[Lease] = ()
    """The leases that an extension is for."""


class SettlementQueue:
    """Passes settlements to `settle` one at a time, in order. Acknowledgements in a row become one."""

    def __init__(self, settle: Callable[[Settlement], Awaitable[None]]) -> None:
        self.running: asyncio.Task[None] | None = None
        """The task that works the queue off, while there is anything to do."""
        self._settle = settle
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Settlement] = []

    def add(self, step: Settlement) -> None:
        """Queue a settlement."""
        last = self._waiting[-1] if self._waiting else None
        if last is not None and last.action is step.action is Action.ACK:
            last.messages += step.messages
            return

        self._waiting.append(step)
        if self.running is None:
            self.running = self._loop.create_task(self._settle_all())

    async def _settle_all(self) -> None:
        try:
            while self._waiting:
                steps, self._waiting = self._waiting, []
                for step in steps:
                    await self._settle(step)
        finally:
            self.running = None
