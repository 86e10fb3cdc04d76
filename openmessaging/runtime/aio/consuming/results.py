"""The sending of a listener's or route's results, which waits through an outage.

The work is done by then, so a broker that is away or full must cost neither an attempt nor a second call. The messages
keep their leases meanwhile.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from time import monotonic
from typing import Any

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.runtime.aio.consuming.reception import is_outage
from openmessaging.runtime.aio.primitives import sleep
from openmessaging.runtime.calls import Call
from openmessaging.runtime.interceptor import logger


class ResultSender:
    """Sends the results of one queue's calls. `pause`: seconds between two tries. `now`: the dispatcher's clock."""

    def __init__(self, queue: str, group: str, pause: float, now: Callable[[], float]) -> None:
        self._name = f"{queue} (group {group})"
        self._pause = pause
        self._now = now
        self._mutex = threading.Lock()
        self._waiting: dict[object, OMSRuntimeException] = {}
        """The last error of each send that waits."""
        self._since = 0.0

    async def send(self, call: Call, attempt: Callable[[], Any]) -> bool:
        """See `send_result`."""
        has_waited, call.is_timed = False, False
        try:
            while True:
                try:
                    await attempt()
                except OMSRuntimeException as failure:
                    if failure.kind == ErrorKind.REBALANCED or (has_waited and failure.field == "receipt"):
                        logger.info("a result of %s is stored already, or is made again: %s", self._name, failure)
                        call.release()
                        return False
                    will_pass = is_outage(failure) or failure.kind in (ErrorKind.DISK_FULL, ErrorKind.QUEUE_FULL)
                    if not will_pass or not call.has_pending():
                        raise
                    has_waited = True
                    self._wait(attempt, failure)
                else:
                    return True
                await sleep(self._pause)
        finally:
            call.since, call.is_timed = self._now(), True
            if has_waited:
                self._end(attempt)

    def problems(self) -> list[str]:
        """Say why results wait, if any do."""
        return [f"results cannot be sent: {failure.reason}" for failure in list(self._waiting.values())[:1]]

    def _wait(self, key: object, failure: OMSRuntimeException) -> None:
        with self._mutex:
            if not self._waiting:
                self._since = monotonic()
                logger.warning("results of %s cannot be sent, trying again: %s", self._name, failure.reason)
            self._waiting[key] = failure

    def _end(self, key: object) -> None:
        with self._mutex:
            del self._waiting[key]
            if not self._waiting:
                logger.warning("results of %s no longer wait, after %.0f s", self._name, monotonic() - self._since)


async def send_result(context: object, attempt: Callable[[], Any]) -> bool:
    """Run a send or commit for the listener call of `context`, again and again while the system is away or full.

    That does not count towards `max_processing`, which begins anew afterwards. Returns False if the messages have lost
    their leases meanwhile: an earlier try has taken effect, or they are delivered again. Raises every other error.
    """
    if not isinstance(context, Call):
        await attempt()
        return True
    sender: ResultSender = context.results
    return await sender.send(context, attempt)
