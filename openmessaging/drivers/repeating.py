"""Periodic work for the supervisor. A timer that sets itself again would end with its first exception."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


async def repeat(interval: float, step: Callable[[], bool]) -> None:
    """Call `step` after every `interval` seconds, until it returns False."""
    await asyncio.sleep(interval)
    while step():  # noqa: ASYNC110 - the work is periodic, and waits for no event
        await asyncio.sleep(interval)
