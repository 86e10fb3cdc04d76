"""Lets a thread make a run of a coroutine's blocking calls in one visit, without the event loop in between.

A trip to a thread and back costs many times as much as a quick call. So after a call, the thread itself resumes the
coroutine, which then comes to its next call. The coroutine is suspended during each call, as if it awaited a future.
The event loop can therefore take it over and cancel it, however long a call hangs.

The code between two calls may run in the thread. Before it touches the event loop, it must await `Visitor.come_back`.
"""

from __future__ import annotations

import asyncio
import threading
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any

from openmessaging.system.loops import call_in_loop
from openmessaging.system.threads import start, submit


class BlockingCall:
    """A call that a coroutine awaits under `Visitor.run`. If it returns None, its thread may resume the coroutine."""

    __slots__ = ("function",)

    def __init__(self, function: Callable[[], Any]) -> None:
        self.function = function

    def __await__(self) -> Generator[BlockingCall, Any, Any]:
        return (yield self)


class _Visit:
    """One stay in a thread. Each has its own flag, because the thread of a cancelled call may return much later."""

    __slots__ = ("may_stay",)

    def __init__(self, *, may_stay: bool) -> None:
        self.may_stay = may_stay


class Visitor:
    """Runs one coroutine in the current task, and in threads for as long as `may_stay` allows."""

    def __init__(self) -> None:
        self.may_stay = False
        """Whether the thread of the next call may resume the coroutine."""
        self.is_away = False
        """Whether a thread has resumed the coroutine, and runs its code now."""
        self._visit = _Visit(may_stay=False)
        self._resuming = threading.Lock()

    @types.coroutine
    def run(self, function: Callable[..., Coroutine[Any, Any, None]], *arguments: Any) -> Generator[Any, Any]:
        """Await a coroutine function that may await a `BlockingCall`. It must come back before it ends."""
        self._loop = asyncio.get_running_loop()
        coroutine = function(*arguments)
        step: Callable[[Any], Any] = coroutine.send
        value = None

        while True:
            try:
                awaited = step(value)
            except StopIteration:
                return

            try:
                if type(awaited) is BlockingCall:
                    value = yield from self._visit_thread(coroutine, awaited)
                else:
                    value = yield awaited
                step = coroutine.send
            except GeneratorExit:
                coroutine.close()
                raise
            except BaseException as thrown:
                value = thrown
                step = coroutine.throw

    @types.coroutine
    def come_back(self) -> Generator[None]:
        """Go on in the event loop. If the coroutine is there already, this does not suspend it."""
        if self.is_away:
            yield

    def call_at_home(self, function: Callable[[], None]) -> None:
        """Call a function in the coroutine's event loop. Any thread may call this. See `call_in_loop`."""
        call_in_loop(self._loop, function)

    def recall(self) -> None:
        """Keep the thread from resuming the coroutine again, which is suspended when this returns. A call goes on."""
        self.may_stay = False
        self._end_visit()

    def _end_visit(self) -> None:
        self._visit.may_stay = False  # This comes first, or a thread with quick calls might never let go of the lock.
        with self._resuming:
            pass

    def _visit_thread(self, coroutine: Coroutine[Any, Any, None], first: BlockingCall) -> Generator[Any, Any, Any]:
        """Return or raise the outcome of what the coroutine awaits when the visit ends."""
        visit = self._visit = _Visit(may_stay=self.may_stay)
        try:
            return (yield from submit(start, partial(self._make_calls, visit, coroutine, first)))
        finally:
            self._end_visit()

    def _make_calls(self, visit: _Visit, coroutine: Coroutine[Any, Any, None], call: BlockingCall | None) -> Any:
        """Make one call after another in this thread, until one has a result or the coroutine comes back."""
        while call is not None:
            result = call.function()

            with self._resuming:
                if result is not None or not visit.may_stay:
                    return result

                self.is_away = True
                try:
                    call = coroutine.send(None)
                finally:
                    self.is_away = False
        return None
