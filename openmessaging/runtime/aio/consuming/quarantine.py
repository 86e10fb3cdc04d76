"""`Quarantine`: holds back the listener calls whose messages may have crashed a process, until it is their turn.

`runtime/gate.py` has the rules. A held call has no worker and has not begun, so other calls go on, unless they must
keep their order. All methods are called under the dispatcher's mutex.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from openmessaging.runtime.aio.consuming.failure_handler import FailureHandler
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.workers import Unit, WorkerQueue
from openmessaging.runtime.aio.primitives import Alarm
from openmessaging.runtime.gate import Suspicion, Turn
from openmessaging.runtime.suspects import GATE, Returns

_MAX_REPLACED = 1_000
"""For up to this many held messages, the dispatcher fetches others."""


class _Held(NamedTuple):
    unit: Unit
    backlog: WorkerQueue


class Quarantine:
    """One dispatcher's use of the gate. When `alarm` rings, the dispatcher calls `readmit`."""

    def __init__(self, failure_handler: FailureHandler, alarm: Alarm, *, keeps_order: bool) -> None:
        self._failure_handler = failure_handler
        self._alarm = alarm
        self._keeps_order = keeps_order
        self._returns = Returns()
        self._held: dict[Turn, _Held] = {}
        self._held_messages = 0
        self._admitted: dict[int, Turn] = {}
        """The turns of the calls that may start or run, by the `id` of their first messages."""

    def take(self, backlog: WorkerQueue) -> Unit:
        """Remove and return the next unit that may start, which is empty if there is none."""
        while backlog.units and not backlog.is_blocked:
            unit = backlog.units.popleft()[0]
            if self.is_exempt(unit) or id(unit[0]) in self._admitted or self._passes(unit, backlog):
                return unit
        return []

    def is_exempt(self, unit: Unit) -> bool:
        """Return whether a unit never comes to the gate, because this is its first attempt and not its last."""
        return unit[0].arrival.delivery.attempt <= 1 < self._failure_handler.max_delivery

    def may_be_last_crash(self, unit: Unit) -> bool:
        """Return whether a unit is on its last attempt, and may have crashed a process in the one before."""
        attempt = unit[0].arrival.delivery.attempt
        if attempt == 1 or attempt != self._failure_handler.max_delivery:
            return False
        return not all(self._returns.explains(message.message_id or "", attempt) for message in unit)

    def _passes(self, unit: Unit, backlog: WorkerQueue) -> bool:
        """Return whether a unit may start now, and otherwise hold it."""
        suspicion = self._suspicion_of(unit, unit[0].arrival.delivery.attempt)
        if suspicion is None:
            return True

        turn = GATE.join(unit[0].message_id or "", suspicion, self._alarm.now(), self._wake)
        if turn.is_admitted:
            self._admitted[id(unit[0])] = turn
            return True

        for message in unit:  # Otherwise the start of a later message would count for these too.
            message.lease.per_message = True
        self._held[turn] = _Held(unit, backlog)
        self._held_messages += len(unit)
        backlog.is_blocked = self._keeps_order
        self._alarm.ring_soon()
        return False

    def _suspicion_of(self, unit: Unit, attempt: int) -> Suspicion | None:
        max_delivery = self._failure_handler.max_delivery
        if attempt > 1 and not all(self._returns.explains(message.message_id or "", attempt) for message in unit):
            return self._returns.presume(attempt, max_delivery, self._alarm.now())
        if attempt == max_delivery:
            return Suspicion(0, attempt, is_last_attempt=True)
        return None

    def _wake(self, turn: Turn) -> None:
        """Any thread may call this. If the turn is not held yet, the alarm rings once it is."""
        if turn in self._held:
            self._alarm.ring_soon()

    def readmit(self) -> list[WorkerQueue]:
        """Put the units whose turn has come at the front of their worker queues, and return those queues."""
        if not self._held:
            return []

        self._alarm.ring_by(GATE.poll(self._alarm.now()))
        backlogs = []
        for turn in [each for each in self._held if each.is_admitted]:
            self._admitted[id(self._held[turn].unit[0])] = turn
            backlogs.append(self._put_back(turn))
        return backlogs

    def recall(self, is_chosen: Callable[[ReceivedMessage], bool]) -> list[WorkerQueue]:
        """Put the units with chosen messages back into their worker queues, to be released. Returns those queues."""
        backlogs = []
        for turn, held in list(self._held.items()):
            if any(map(is_chosen, held.unit)):
                backlogs.append(self._put_back(turn))
                GATE.leave(turn, self._alarm.now())
        return backlogs

    def _put_back(self, turn: Turn) -> WorkerQueue:
        unit, backlog = self._held.pop(turn)
        self._held_messages -= len(unit)
        backlog.units.appendleft((unit, self._alarm.now()))
        backlog.is_blocked = False
        return backlog

    def forget(self, messages: Unit) -> None:
        """End the turns of messages whose call is over, or which are released."""
        for message in messages if self._admitted else ():
            if (turn := self._admitted.pop(id(message), None)) is not None:
                GATE.leave(turn, self._alarm.now())

    def note_returns(self, unit: Unit, *, has_failed: bool) -> None:
        """Remember which messages a call has returned for a retry, so that they are no suspects when they come back."""
        for message in unit:
            if has_failed or message.lease.was_returned(message.leased_offset):
                self._returns.note(message.message_id or "", message.arrival.delivery.attempt, self._alarm.now())

    def messages(self) -> Unit:
        """Return the held messages."""
        return [message for held in self._held.values() for message in held.unit]

    def room(self) -> int:
        """Return how many messages to fetch in place of the held ones."""
        return min(self._held_messages, _MAX_REPLACED)
