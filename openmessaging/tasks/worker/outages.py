"""Waits while the store is away or full. That is not the job's fault, so it must cost no attempt and no second run."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.runtime.aio.consuming.reception import is_outage
from openmessaging.tasks.store.interface import JobQueue

logger = logging.getLogger("openmessaging.app")


_PASSING = (ErrorKind.DISK_FULL, ErrorKind.BUSY, ErrorKind.QUOTA_EXCEEDED)


class Outages:
    """Repeats the store calls of one worker. `pause` is the time between two tries, in seconds."""

    def __init__(self, queue: JobQueue, pause: float) -> None:
        self._name = f"{queue.name} (group {queue.group})"
        self._pause = pause
        self._waiting = 0
        self._reason = ""
        self._since = 0.0

    async def retry[T](self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Repeat a call until the store is able to answer it. Any error other than an outage is raised."""
        has_waited = False
        try:
            while True:
                try:
                    return await call(*arguments)
                except OMSRuntimeException as failure:
                    if not is_outage(failure) and failure.kind not in _PASSING:
                        raise
                    self._reason = failure.reason

                if not has_waited:
                    has_waited = True
                    self._begin_waiting()
                await asyncio.sleep(self._pause)
        finally:
            if has_waited:
                self._end_waiting()

    def problems(self) -> list[str]:
        """Say why calls wait, if any do."""
        return [f"results cannot be sent: {self._reason}"] if self._waiting else []

    def _begin_waiting(self) -> None:
        if not self._waiting:
            self._since = time.monotonic()
            logger.warning("results of %s cannot be sent, trying again: %s", self._name, self._reason)
        self._waiting += 1

    def _end_waiting(self) -> None:
        self._waiting -= 1
        if not self._waiting:
            logger.warning("results of %s no longer wait, after %.0f s", self._name, time.monotonic() - self._since)
