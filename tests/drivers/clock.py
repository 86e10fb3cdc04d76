"""Skipping the running event loop's time, so that a timeout fires at a moment that the test chooses."""

import asyncio


def skip(seconds):
    """Let `seconds` pass at once for the timers that are pending now. Later ones take their full time."""
    loop = asyncio.get_running_loop()
    before = loop.time
    offset = seconds + getattr(before, "offset", 0.0)

    def time():
        return type(loop).time(loop) + offset

    time.offset = offset
    loop.time = time


async def hurried(awaitable):
    """Await something that only a timeout can end, while time runs some hundred times as fast."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        await asyncio.wait([task], timeout=0.001)
        skip(0.25)
    return task.result()
