"""How long every driver keeps trying in an outage, and which error it then raises."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable

from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.caller import Caller, current_caller
from openmessaging.system.supervisor import detach

RECONNECT_TIMEOUT = 30.0
"""The least time for which work in the background outlasts an outage, in seconds."""
_WARN_AFTER = 2.0
_WARN_EVERY = 30.0


class Retries:
    """The rules by which one client retries.

    A call is retried until shortly before its caller's `timeout`, so that the caller gets the server's reason instead
    of a bare time-out. Work without a caller, such as an acknowledgement, is retried for `patience` seconds.

    ```python
    outage = retries.begin()
    while True:
        try:
            return await request()
        except ConnectionError as cause:
            await outage.wait(error(Code.SERVICE_NOT_AVAILABLE, str(cause)))
    ```

    Args:
        system: The driver's name. The logger `openmessaging.<system>` warns of a lasting outage.
        timeout: OPERATION_TIMEOUT in seconds. Default: 30.
        repeat_within: The seconds for which a request that may have taken effect is repeated. It must be less than the
            time for which the server recognises the repetition. Default: no limit.
    """

    def __init__(self, system: str, timeout: float = RECONNECT_TIMEOUT, *, repeat_within: float = math.inf) -> None:
        self.timeout = timeout
        self.repeat_within = repeat_within
        self.failover = 0.0
        """The seconds for which the system waits before it replaces a dead server. They add to `patience`."""
        self._logger = logging.getLogger(f"openmessaging.{system}")
        self._warned_at = -math.inf

    @property
    def patience(self) -> float:
        """The seconds for which work without a caller is retried."""
        return max(self.timeout, RECONNECT_TIMEOUT + self.failover)

    @property
    def margin(self) -> float:
        """The seconds that are left to a caller when its last attempt begins."""
        return min(self.timeout / 5, 1.0)

    def begin(self, within: float | None = None, *, longest: float = 0.5) -> Outage:
        """Start the retries of one request. Call this before its first attempt, or after its first failure.

        Args:
            within: The seconds from now for which to retry. Default: the caller's time, or else `patience`.
            longest: The longest pause in seconds. Default: 0.5.
        """
        caller = current_caller() if within is None else None
        if caller is not None:
            within = caller.since + self.timeout - self.margin - caller.clock()
        elif within is None:
            within = self.patience

        return Outage(self, Attempts(within, first=0.02, longest=longest), caller)

    def warn(self, failure: OMSRuntimeException) -> None:
        """Log why requests are failing, unless that was done recently."""
        now = time.monotonic()
        if now - self._warned_at > _WARN_EVERY:
            self._warned_at = now
            self._logger.warning("a request has failed, and is being repeated: %s", failure)


class Outage:
    """The retries of one request. It remembers whether any attempt may have taken effect."""

    def __init__(self, retries: Retries, attempts: Attempts, caller: Caller | None) -> None:
        self._retries = retries
        self._attempts = attempts
        self._caller = caller
        self._paused = 0.0
        self._doubt: OMSRuntimeException | None = None
        self._repeats: Attempts | None = None

    @property
    def left(self) -> float:
        """The seconds until the last attempt begins."""
        return self._attempts.left

    @property
    def time_to_connect(self) -> float | None:
        """The seconds for which an attempt may wait for a connection, if the caller is to learn that there is none."""
        return None if self._caller is None else self.left + self._retries.margin / 2

    async def wait(self, failure: OMSRuntimeException) -> None:
        """Pause after a failed attempt. When the time is over, raise `self.error(failure)` instead."""
        await asyncio.sleep(self.next_pause(failure))

    def next_pause(self, failure: OMSRuntimeException) -> float:
        """Like `wait`, but return the pause in seconds, for a thread that waits itself."""
        if failure.indefinite:
            self._doubt = failure
            self._repeats = self._repeats or Attempts(self._retries.repeat_within)

        may_repeat = self._repeats is None or self._repeats.left > 0
        pause = self._attempts.next_pause()
        if pause is None and self._caller is not None:
            self._caller.is_out_of_time = True
        if pause is None or not may_repeat:
            raise self.error(failure)

        self._paused += pause
        if self._paused > _WARN_AFTER:
            self._retries.warn(failure)
        return pause

    def error(self, failure: OMSRuntimeException) -> OMSRuntimeException:
        """Return the error for giving up after a failure. It is indefinite if any attempt may have taken effect."""
        doubt = self._doubt
        if doubt is None or failure.indefinite:
            return failure
        return error(doubt.code, f"{doubt.reason}. After that: {failure.reason}", next_step=doubt.next_step)


class Redial:
    """Restores a lost connection. All who wait for it share each attempt, but each has a deadline of its own.

    Args:
        retries: The client's rules.
        dial: Connects once, and keeps the connection. An `OMSRuntimeException` that it raises is not retried.
        translate: Turns any other exception of `dial` into the error for an unreachable server.
    """

    def __init__(
        self,
        retries: Retries,
        dial: Callable[[], Awaitable[None]],
        translate: Callable[[Exception], OMSRuntimeException],
    ) -> None:
        self._retries = retries
        self._dial = dial
        self._translate = translate
        self._attempt: asyncio.Task[None] | None = None
        self._failure: Exception | None = None
        """Why the last attempt that ended has failed; None if it succeeded."""

    async def until(self, is_open: Callable[[], bool], within: float | None = None) -> None:
        """Dial until the connection is open. `within` is that of `Retries.begin`. Raises the last error."""
        outage = self._retries.begin(within)
        while not is_open():
            if self._attempt is None or self._attempt.done():
                self._attempt = detach("driver-redial", self._try())

            # An attempt outlives a caller who gives up, so that it gets past a host that does not answer.
            ended, _ = await asyncio.wait([self._attempt], timeout=outage.time_to_connect)
            failure = self._failure
            if not ended:
                await outage.wait(self._translate(failure or TimeoutError("it does not answer")))
            elif isinstance(failure, OMSRuntimeException):
                raise failure
            elif failure is not None:
                await outage.wait(self._translate(failure))

    async def _try(self) -> None:
        try:
            await self._dial()
        except Exception as failure:
            self._failure = failure
        else:
            self._failure = None

    def cancel(self) -> None:
        """End the attempt that is under way."""
        if self._attempt is not None:
            self._attempt.cancel()
