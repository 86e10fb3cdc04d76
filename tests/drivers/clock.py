"""Skipping the running event loop's time, so that a timeout fires at a moment that the test chooses."""

import asyncio
from contextlib import contextmanager
from unittest import mock

from tests.waiting import PATIENCE


def skip(seconds):
    """Let `seconds` pass at once for the timers that are pending now. Later ones take their full time."""
    loop = asyncio.get_running_loop()
    before = loop.time
    offset = seconds + getattr(before, "offset", 0.0)

    def time():
        return type(loop).time(loop) + offset

    time.offset = offset
    loop.time = time


async def elapse(seconds):
    """`skip`, and return when the timers that are due by then have fired."""
    skip(seconds)
    await asyncio.sleep(0.001)  # timers fire in the order of their times, so this one is the last


@contextmanager
def no_timer_fires(longer_than=0.0):
    """Assert that a block waits for no timeout or pause. The timers that it sets are put off, so it may be slow."""
    loop, fired = asyncio.get_running_loop(), []
    call_at = loop.call_at

    def put_off(when, callback, *arguments, context=None):
        seconds = when - loop.time()
        if seconds <= longer_than:
            return call_at(when, callback, *arguments, context=context)

        def fire():
            fired.append(f"{callback} after {seconds:.2f} s")
            callback(*arguments)

        return call_at(when + PATIENCE, fire, context=context)

    with mock.patch.object(loop, "call_at", put_off):
        yield
    assert not fired, f"it waited for {fired}"


async def hurried(awaitable):
    """Await something that only a timeout can end, while time runs some hundred times as fast."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        await asyncio.wait([task], timeout=0.001)
        skip(0.25)
    return task.result()
