"""Postpones the steps of an app's start that a full store refuses, since only its workers can make room."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.app")
Step = Callable[[], Awaitable[None]]

_NO_ROOM = (Code.STORAGE_SERVICE_BUSY, Code.FLUSH_TO_DISK_TIMED_OUT)
"""The shared state reports the second code if it wrote several changes together."""


class PostponedSteps:
    """The steps that are tried again in the background while an app runs."""

    def __init__(self) -> None:
        self._retries: dict[asyncio.Task[None], str] = {}

    async def run(self, what: str, step: Step) -> None:
        """Run a step now, or as soon as the store has room. Raises any other error of the first attempt."""
        try:
            await step()
        except OMSRuntimeException as failure:
            if not _lacks_room(failure):
                raise

            logger.warning("%s will start when the store has room: %s", what, failure)
            retry = supervise("postponed-start", partial(_retry, what, step))
            self._retries[retry] = what

    def problems(self) -> list[str]:
        """Name the steps that have not succeeded yet."""
        waiting = [what for retry, what in list(self._retries.items()) if not retry.done()]
        return [f"{what} will start when the store has room" for what in waiting]

    async def cancel(self) -> None:
        """Give up the steps that have not succeeded yet."""
        retries, self._retries = self._retries, {}
        for retry in retries:
            retry.cancel()

        await asyncio.gather(*retries, return_exceptions=True)


def _lacks_room(failure: OMSRuntimeException) -> bool:
    return failure.kind == ErrorKind.DISK_FULL or failure.code in _NO_ROOM


async def _retry(what: str, step: Step) -> None:
    attempts = Attempts(first=1.0, longest=5.0)
    while await attempts.pause():
        try:
            await step()
        except OMSRuntimeException as failure:
            if not failure.retryable and not _lacks_room(failure):
                raise
        else:
            logger.info("%s started, now that the store has room", what)
            return
