"""Reorders, interrupts and repeats the deliveries of an app under test, by a seed.

It is the app's outermost middleware. So it can reorder only the calls that the engine has begun side by side, and what
is committed with an acknowledgement is committed once. A call is repeated under its lease, which uses up no attempt,
as when a stopping worker hands a message back.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from copy import deepcopy
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from openmessaging.app.declare.callee import Call, Callee, Handler, Rules
from openmessaging.app.run.injection import waits
from openmessaging.model.arguments.conversion import shown
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.runtime.sending import is_pending
from openmessaging.system.logs import escape_for_terminal
from openmessaging.tasks.arguments.parameters import Arguments
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.worker.execution import Execution
from openmessaging.testing.interruption import Interrupted, Interruption
from openmessaging.testing.time import Stopwatch, VirtualTime

logger = logging.getLogger("openmessaging.testing")
INTERRUPTED_SHARE = 0.75
"""The share of deliveries whose first call is interrupted."""
QUIET_ITERATIONS = 30
"""Event-loop iterations without a change, after which all due deliveries have arrived."""
LONGEST_TURN = 1.0
"""Real seconds after which the next call begins beside one that has not ended, and may be waiting for it."""
LONG_SLEEP = 0.1
"""A call that sleeps for more seconds gives up its turn at once."""
SHOWN_EVENTS = 50
_Position = tuple[int, int, str]
"""The offset, partition and queue of a message."""


class _Delivery:
    """A message or a batch, with what is done to it."""

    def __init__(self, given: Any, position: _Position, chance: Random) -> None:
        self.messages = given if isinstance(given, list) else [given]
        self.position = position
        self.rank = chance.random()
        self.share = chance.random() if chance.random() < INTERRUPTED_SHARE else None
        """How far its next call gets; None: to the end."""
        self.turn = asyncio.Event()
        self.overtaken = 0
        self.interruption: Interruption | None = None
        self.callee: Callee | TaskDefinition | None = None
        self.name = f"the delivery of {self.messages[0].destination}"
        self.chance = chance

    @property
    def key(self) -> object:
        """What its redeliveries have in common."""
        return self.callee, self.messages[0].message_id

    def is_ahead_of(self, other: _Delivery) -> bool:
        """Whether it stands before another in the same partition."""
        return self.position[1:] == other.position[1:] and self.position < other.position

    def is_open(self) -> bool:
        """Whether it would come again if its worker ended now."""
        return all(map(is_pending, self.messages))


_delivery: ContextVar[_Delivery | None] = ContextVar("delivery", default=None)


class Chaos:
    """The faults of one test. `progress` changes with each change of the store; `rules` are the app's."""

    def __init__(self, seed: int, clock: VirtualTime, progress: Callable[[], int], rules: Rules) -> None:
        self._seed = seed
        self._time = clock
        self._progress = progress
        self._rules = rules
        self._arrivals: Counter[_Position] = Counter()
        self._events: list[str] = []
        self._unrepeatable: dict[object, tuple[str, Exception]] = {}
        self._giver: asyncio.Task[None] | None = None
        self._holder: _Delivery | None = None
        self._turn = Stopwatch()
        self.waiting: list[_Delivery] = []
        """The deliveries that wait for their turn."""

    def middleware(self, handle: Handler) -> Handler:
        """Wrap a handler. Those of services and routes, which have no context, are left alone."""

        async def disturbed(given: Any, context: Any) -> Any:
            if context is None:
                return await handle(given, context)  # type: ignore[arg-type]
            # Not by the order of arrival: real time decides that among jobs whose states are stored side by side.
            first = given[0] if isinstance(given, list) else given
            position = first.offset, first.partition, first.destination
            self._arrivals[position] += 1
            chance = Random(f"{self._seed} {position} {self._arrivals[position]}")  # noqa: S311
            delivery = _Delivery(given, position, chance)
            if isinstance(context, Execution):  # a worker draws it from the system
                context.job.retry = replace(context.job.retry, jitter=0.0)
            token = _delivery.set(delivery)
            try:
                return await self._deliver(delivery, handle, given, context)
            finally:
                _delivery.reset(token)

        return disturbed

    def interrupting(self, callee: Callee | TaskDefinition, planned: Call) -> Call:
        """Wrap the call of a function, inside all middleware."""

        def call(body: Any, message: Any, context: Any) -> Awaitable[Any]:
            if context is None or (delivery := _delivery.get()) is None:
                return planned(body, message, context)
            delivery.callee, delivery.name = callee, _call_text(callee, body)
            if delivery.overtaken:
                self._note(delivery, f"began ahead of {delivery.overtaken} that came before it")
            share, delivery.share = delivery.share, None
            if share is None:
                return planned(body, message, context)
            delivery.interruption = Interruption(callee.function, share, delivery.is_open)
            return delivery.interruption.run(partial(planned, body, message, context))

        return call

    def conclude(self, failure: BaseException | None) -> None:
        """Tell a test's failure what was done. Without one, raise AssertionError for a call that failed its repeat."""
        events = self._events[-SHOWN_EVENTS:]
        which = "this" if events == self._events else f"{len(self._events)} things, the last of which are"
        story = escape_for_terminal("\n  ".join([f"chaos={self._seed} did {which}:", *events]))
        if failure is not None:
            failure.add_note(story)
            return
        for name, cause in self._unrepeatable.values():
            text = escape_for_terminal(f"{name} cannot be repeated: it succeeded, and then raised {cause!r}")
            raise AssertionError(f"{text}. Let it return when its work is already done\n{story}") from cause

    async def _deliver(self, delivery: _Delivery, handle: Handler, given: Any, context: Any) -> Any:
        attributes = dict(context.attributes)
        while True:
            # What a lost call has changed in its messages is lost with it.
            copies = [replace(each, record=deepcopy(each.record)) for each in delivery.messages]
            delivery.interruption = result = None
            try:
                result = await self._in_turn(
                    delivery, handle, copies if isinstance(given, list) else copies[0], context
                )
            except Interrupted, BaseExceptionGroup, Exception:  # its cleanup may wrap or replace the interruption
                if not _place(delivery):
                    raise
            if place := _place(delivery):
                self._note(delivery, f"was interrupted before {place}")
                if not delivery.is_open():  # its cleanup has settled the message
                    raise Retry(0, "it was interrupted")
            elif not delivery.is_open():
                return result
            context.attributes.clear()
            context.attributes.update(attributes)
            if not place:
                return await self._repeat(delivery, handle, given, context)

    async def _repeat(self, delivery: _Delivery, handle: Handler, given: Any, context: Any) -> Any:
        self._note(delivery, "ran to its end, and runs again as if its acknowledgement was lost")
        self._unrepeatable.pop(delivery.key, None)
        delivery.share = None
        try:
            return await self._in_turn(delivery, handle, given, context)
        except Exception as failure:
            expected = Reject, Retry, *self._rules, *(delivery.callee.rules if delivery.callee else ())
            if not isinstance(failure, expected):
                self._unrepeatable[delivery.key] = delivery.name, failure
            raise

    async def _in_turn(self, delivery: _Delivery, handle: Handler, given: Any, context: Any) -> Any:
        """Make one call when it is chosen. Calls take turns, or the threads would decide their order."""
        loop = asyncio.get_running_loop()
        delivery.turn.clear()
        self.waiting.append(delivery)
        if self._giver is None or self._giver.done():
            self._giver = loop.create_task(self._give_turns())
        context.is_timed = False
        try:
            await delivery.turn.wait()
            context.is_timed, context.since = True, loop.time()
            return await handle(given, context)
        finally:
            delivery.rank = delivery.chance.random()
            if delivery in self.waiting:
                self.waiting.remove(delivery)
            if self._holder is delivery:
                self._holder = None

    async def _give_turns(self) -> None:
        _delivery.set(None)
        seen, still = None, 0
        while self.waiting:
            state = self._progress(), len(self.waiting), self._holder
            seen, still = state, still + 1 if state == seen else 0
            if still >= QUIET_ITERATIONS and not self._is_taken():
                chosen = min(self.waiting, key=lambda each: each.rank)
                chosen.overtaken = sum(each.is_ahead_of(chosen) for each in self.waiting)
                self.waiting.remove(chosen)
                self._holder, self._turn, seen, still = chosen, Stopwatch(), None, 0
                chosen.turn.set()
            await asyncio.sleep(0 if still < QUIET_ITERATIONS else 0.001)

    def _is_taken(self) -> bool:
        if self._holder is None or self._turn.read() > LONGEST_TURN:
            return False
        if self._holder.callee is not None and not waits(self._holder.callee.function):
            return True
        sleeps = [seconds for context, seconds in self._time.timers() if context.get(_delivery) is self._holder]
        return min(sleeps, default=0.0) <= LONG_SLEEP

    def _note(self, delivery: _Delivery, what: str) -> None:
        """Record an event. It is logged too, since no failure passes through a kit that a fixture has entered."""
        self._events.append(f"{delivery.name} {what}")
        logger.warning("chaos=%d: %s", self._seed, self._events[-1])


def _place(delivery: _Delivery) -> str:
    return delivery.interruption.place if delivery.interruption else ""


def _call_text(callee: Callee | TaskDefinition, body: Any) -> str:
    args, kwargs = (
        body if isinstance(body, Arguments) else ((body,) if isinstance(callee, Callee) and callee.bodies else (), {})
    )
    given = [*map(shown, args), *(f"{name}={shown(value)}" for name, value in kwargs.items())]
    return f"{callee.name}({', '.join(given)})"
