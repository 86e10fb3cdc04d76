"""Lets an idle worker skip reading a queue that has not changed, because some hosts bill each command."""

from __future__ import annotations

import asyncio
from typing import Any

from openmessaging.model.errors import OMSRuntimeException

_MAX_INTERVALS = 12
"""The longest wait, because the caller's look after the last change may have failed."""


class QueuePoller:
    """Waits for a queue of schedules to change, without reading its messages.

    The queue must have one partition. If its driver has no `fingerprint(queue)`, every poll counts as a change.
    """

    def __init__(self, driver: Any, queue: str) -> None:
        driver = driver.state_driver or driver
        while hasattr(driver, "inner"):  # Wrappers forward only the driver interface.
            driver = driver.inner

        self._fingerprint = getattr(driver, "fingerprint", None)
        self._queue = queue
        self._last_seen: object = None

    async def wait_for_change(self, interval: float) -> None:
        """Sleep for `interval` seconds, and again for as long as the queue is known to be unchanged."""
        for _ in range(_MAX_INTERVALS):
            await asyncio.sleep(interval)
            if await self._may_have_changed():
                return

    async def _may_have_changed(self) -> bool:
        if self._fingerprint is None:
            return True

        before = self._last_seen
        try:
            self._last_seen = await self._fingerprint(self._queue)
        except OMSRuntimeException:
            self._last_seen = None
            return True

        return bool(self._last_seen != before)
