"""The one way for tests to wait for something that has no event."""

import asyncio
import inspect
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

PATIENCE = 60.0
"""The timeout of a test's waits, in seconds. It is long, since only a failing test reaches it."""
ENDLESS = 3600.0
"""Longer than a test may run. What returns from a wait of this length did not wait to its end."""
_FIRST_PAUSE, _LONGEST_PAUSE = 0.001, 0.05


def until(read: Callable[[], Any], holds: Callable[[Any], object] = bool, *, seconds: float = PATIENCE) -> Any:
    """Call `read` until its value `holds`, and return that value. The failure shows the last one."""
    deadline, pause = time.monotonic() + seconds, _FIRST_PAUSE
    while not holds(value := read()):
        pause = _next_pause(pause, deadline, seconds, value)
        time.sleep(pause)
    assert not inspect.isawaitable(value), "use until_async"
    return value


async def until_async(
    read: Callable[[], Any], holds: Callable[[Any], object] = bool, *, seconds: float = PATIENCE
) -> Any:
    """`until` in an event loop. `read` may return an awaitable."""
    deadline, pause = time.monotonic() + seconds, _FIRST_PAUSE
    while not holds(value := await found if inspect.isawaitable(found := read()) else found):
        pause = _next_pause(pause, deadline, seconds, value)
        await asyncio.sleep(pause)
    return value


def calls_of(owner: object, name: str) -> AbstractContextManager[mock.Mock]:
    """Record the calls of a method, which still runs, so that a test can wait until a call has got that far."""
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


def _next_pause(pause: float, deadline: float, seconds: float, value: object) -> float:
    __tracebackhide__ = True
    assert time.monotonic() < deadline, f"waited {seconds:g} s in vain; the last value was {value!r:.2000}"
    return min(pause * 2, _LONGEST_PAUSE)
