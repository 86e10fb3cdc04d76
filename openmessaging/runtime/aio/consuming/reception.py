"""The state of a listener's or service's receiving: whether it fails, for health checks and the log.

Drivers retry through an outage, so a fetch fails late or never. The subscription is therefore probed at an interval.
"""

from __future__ import annotations

import threading
from time import monotonic

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException, error
from openmessaging.model.formats.stored import is_later_format
from openmessaging.runtime.aio.primitives import Event, Subscription, SupervisedTask, Task, call_by
from openmessaging.runtime.deadline import Overdue
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.intervals import Intervals
from openmessaging.runtime.state import NEEDS_RESTART
from openmessaging.system.supervisor import count_failures

_AWAY = (
    Code.REQUEST_TIMEOUT,
    Code.SERVICE_NOT_AVAILABLE,
    Code.FLUSH_TO_DISK_TIMED_OUT,
    Code.CANNOT_BUILD_AN_ACCESS_POINT,
)


def is_outage(failure: BaseException) -> bool:
    """Whether an error says that the system cannot be reached or cannot serve, which a restart here does not mend."""
    if not isinstance(failure, OMSRuntimeException) or failure.kind == ErrorKind.CLOSED:
        return False

    # State that a later release has written counts as an outage, so that messages wait instead of failing.
    return failure.code in _AWAY or is_later_format(failure)


def _may_pass(failure: BaseException) -> bool:
    """Whether the same subscription may work again later, as after an outage or once a right has been granted."""
    if not isinstance(failure, OMSRuntimeException) or failure.kind == ErrorKind.CLOSED:
        return False
    return is_outage(failure) or failure.retryable or isinstance(failure, OMSSecurityException)


class Reception:
    """Watches one subscription, and logs when its receiving begins to fail and when it works again."""

    def __init__(self, subscription: Subscription, queue: str, group: str, intervals: Intervals) -> None:
        self._probe = subscription.probe
        self._name = f"{queue} (group {group})"
        self._intervals = intervals
        self._mutex = threading.Lock()
        self._fetch_failure: tuple[float, BaseException] | None = None
        self._outage: BaseException | None = None
        self._since = 0.0
        self._logged: set[object] = set()
        """The kinds of failure that were logged since receiving last worked."""
        self._stopped = Event()
        self._watcher = None if self._probe is None else self._start_watching()

    def fetch_failed(self, failure: BaseException) -> None:
        """Note that a fetch has raised."""
        with self._mutex:
            self._fetch_failure = monotonic(), failure
            self._watcher = self._watcher or self._start_watching()

        self._log(failure)
        if not isinstance(failure, OMSRuntimeException):
            count_failures("fetch")

    def problems(self, *, outages: bool) -> list[str]:
        """Say why receiving fails, if it does. Without `outages`, leave out that the system is away."""
        failure = self._recent_failure()
        if failure is None or is_outage(failure):
            failure = (self._outage or failure) if outages else None

        if failure is None:
            return []
        if _may_pass(failure):
            return [f"receiving failed: {failure}"]
        return [f"receiving failed: {failure}{NEEDS_RESTART}"]

    def stop(self) -> None:
        """Stop watching."""
        self._stopped.set()
        if self._watcher is not None:
            self._watcher.cancel()

    def _recent_failure(self) -> BaseException | None:
        last = self._fetch_failure
        return last[1] if last is not None and monotonic() - last[0] < self._intervals.recent else None

    def _start_watching(self) -> Task:
        return SupervisedTask("subscription-probe", self._watch)

    async def _watch(self) -> None:
        failure: BaseException | None = None
        while not await self._stopped.wait_within(self._intervals.probe if failure is None else self._intervals.retry):
            before, failure = failure, await self._ask()
            if self._stopped.is_set():
                return
            if failure is None:
                self._outage = None
                self._log_recovery()
            elif before is not None:  # one alone may be a reconnect, or a stall of this process
                self._outage = failure
                self._log(failure)

    async def _ask(self) -> BaseException | None:
        """Probe the subscription, and return the error if the system is away."""
        limit = self._intervals.probe_timeout
        try:
            if self._probe is not None:
                await call_by(monotonic() + limit, self._probe)
        except Overdue:
            return error(Code.REQUEST_TIMEOUT, f"no answer within {limit:g} s", next_step="Check the broker's health")
        except Exception as failure:
            if is_outage(failure):
                return failure
            logger.debug("the probe of %s failed: %r", self._name, failure)  # if it matters, fetches fail too
        return None

    def _log(self, failure: BaseException) -> None:
        away = is_outage(failure)
        code = failure.code if isinstance(failure, OMSRuntimeException) else None
        kind = None if away else (type(failure), code)
        with self._mutex:
            if kind in self._logged:
                return
            if not self._logged:
                self._since = monotonic()
            self._logged.add(kind)
        logger.warning("receiving from %s failed, trying again: %s", self._name, failure, exc_info=not away and failure)

    def _log_recovery(self) -> None:
        with self._mutex:
            if not self._logged or self._recent_failure() is not None:
                return
            self._logged.clear()
        logger.warning("receiving from %s works again, after %.0f s", self._name, monotonic() - self._since)
