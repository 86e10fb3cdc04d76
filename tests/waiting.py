"""The one way for tests to wait for something that has no event."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

PATIENCE = 60.0
"""The timeout of a test's waits, in seconds. It is long, since only a failing test reaches it."""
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


def _next_pause(pause: float, deadline: float, seconds: float, value: object) -> float:
    __tracebackhide__ = True
    assert time.monotonic() < deadline, f"waited {seconds:g} s in vain; the last value was {value!r:.2000}"
    return min(pause * 2, _LONGEST_PAUSE)
