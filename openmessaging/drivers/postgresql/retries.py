"""Pauses between the attempts of a call, which let the user learn why it fails."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging.postgresql")
_MAX_RETRY_TIME = 1800.0
"""The longest time to retry, in seconds. The server deduplicates a repeated send for an hour."""
_WARN_AFTER = 2.0
_WARN_EVERY = 30.0


class Retries:
    """The retries of a client's calls, each of which has `timeout` seconds.

    They end a little sooner, so that the caller gets the server's reason instead of a bare time-out. The reason is also
    logged, for callers that waited behind another.
    """

    def __init__(self, timeout: float) -> None:
        margin = min(timeout / 5, 1.0)
        self._duration = min(timeout - margin, _MAX_RETRY_TIME)
        self._loop = asyncio.get_running_loop()
        self._warned_at = -math.inf

    def begin(self, began: float) -> Callable[[OMSRuntimeException], Awaitable[bool]]:
        """Return the function that a call awaits after each failure. That returns False when the time is over."""
        attempts = Attempts(began + self._duration - self._loop.time(), longest=1.0)
        return partial(self._pause, attempts, began)

    async def _pause(self, attempts: Attempts, began: float, failure: OMSRuntimeException) -> bool:
        now = self._loop.time()
        if attempts.left and now - began > _WARN_AFTER and now - self._warned_at > _WARN_EVERY:
            self._warned_at = now
            logger.warning("retrying for up to %.0f s more: %s", attempts.left, failure)

        return await attempts.pause()
