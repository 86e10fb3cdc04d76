"""The settling and logging of messages that a listener or a route failed on."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from time import monotonic
from typing import Any

import msgspec

from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import GroupInfo
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, by_lease
from openmessaging.runtime.aio.primitives import call_within
from openmessaging.runtime.failures import LogLimiter, for_log, text_of, traceback_of
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.intervals import INTERVALS, Intervals
from openmessaging.runtime.last_attempt import attempts_allowed, is_last_delivery
from openmessaging.runtime.listener import Refusal, Reject, Retry, retry_delay

LOOKUP_TIMEOUT = 2.0
"""Timeout in seconds for looking up a group's `max_delivery` for a log line."""
CROWDED = 24 << 10
"""Bytes of properties from which a dead letter gets no traceback, so that it fits the smallest limit of any system."""


class FailureHandler:
    """Nacks or rejects the messages that a listener failed on, and logs the failures.

    Args:
        describe: the driver's `describe_group`.
        max_delivery: the consumer's setting, used until the group's is known.
        intervals: says how often suppressed failures are summed up.
        max_lease: the system's trait of that name, which limits the delay of a `Retry`.
    """

    def __init__(
        self,
        describe: Callable[[str, str], Any],
        queue: str,
        group: str,
        max_delivery: int,
        intervals: Intervals = INTERVALS,
        max_lease: float | None = None,
    ) -> None:
        self._max_lease = max_lease
        self._describe = describe
        self._queue = queue
        self._group = group
        self._max_delivery = max_delivery
        self._is_known = False
        """Whether `_max_delivery` and `_dead_letters` were read from the group."""
        self._dead_letters = queue_of(queue, group)
        self._limiter = LogLimiter(intervals.log_summary)

    @property
    def max_delivery(self) -> int:
        """The number of deliveries that a message gets, as far as it is known."""
        return self._max_delivery

    async def fail(self, messages: Sequence[ReceivedMessage], failure: BaseException) -> None:
        """Settle the messages of a failed listener call and log the exception."""
        returned = self._settle_failed(messages, failure)

        self.log_suppressed()
        last = is_last_delivery(failure, messages[0], self._max_delivery)
        if self._limiter.passes((type(failure).__name__, last), monotonic()):
            await self._log(messages, failure, returned)

    def _settle_failed(self, messages: Sequence[ReceivedMessage], failure: BaseException) -> bool:
        """Nack or reject messages; return whether the listener had left any unsettled."""
        returned = False
        traceback = self._traceback(messages, failure)
        for lease, offsets in by_lease(messages):
            pending = [offset for offset in offsets if offset in lease.pending]
            try:
                if not pending:
                    continue
                if isinstance(failure, Reject):
                    lease.reject(pending, failure.reason, traceback)
                elif isinstance(failure, Retry):
                    delay = failure.delay and retry_delay(failure.delay, self._max_lease)
                    lease.nack(pending, delay, failure.reason, traceback)
                else:
                    lease.nack(pending, None, text_of(failure), traceback)
                returned = True
            except OMSRuntimeException as late:
                logger.warning("a message will be delivered again: %s", late)
        return returned

    def _traceback(self, messages: Sequence[ReceivedMessage], failure: BaseException) -> str:
        """The traceback for a dead letter, if there may be one. `Reject` and `Retry` have that of their cause."""
        cause = failure.__cause__ if isinstance(failure, Reject | Retry) else failure
        may_be_last = not self._is_known or any(
            is_last_delivery(failure, each, self._max_delivery) for each in messages
        )
        if cause is None or not may_be_last:
            return ""
        if any(len(msgspec.msgpack.encode(message.record.properties)) > CROWDED for message in messages):
            return ""
        return traceback_of(cause)

    def log_suppressed(self) -> None:
        """Log the number of suppressed failures, once per interval."""
        for kind, count in self._limiter.suppressed(monotonic()):
            what = "exceptions of other kinds" if kind is None else kind[0]
            then = f"dead letters are in {self._dead_letters}" if kind and kind[1] else "they will be delivered again"
            text = "the listener of %s (group %s) failed %d more times within %g s with %s; %s"
            logger.error(text, self._queue, self._group, count, self._limiter.interval, what, then)

    async def _log(self, messages: Sequence[ReceivedMessage], failure: BaseException, returned: bool) -> None:
        """Log one failure, with its traceback unless it is a deliberate `Retry` or `Reject`."""
        count = messages[0].delivery_count or 1
        max_delivery = await self._limit(count) if returned else self._max_delivery
        most = attempts_allowed(messages[0], count, max_delivery)
        dead = returned and is_last_delivery(failure, messages[0], max_delivery)
        first = messages[0].message_id
        what = first if len(messages) == 1 else f"{len(messages)} messages, the first {first}"
        where = f"in the dead-letter queue {self._dead_letters}"
        if dead and isinstance(failure, Refusal):
            logger.error("%s of %s is %s: %s", what, self._queue, where, failure.reason)
        elif dead and isinstance(failure, Reject):
            logger.warning(
                "%s of %s is %s, because its listener rejected it: %s", what, self._queue, where, failure.reason
            )
        elif isinstance(failure, Retry) and returned and not dead:
            logger.info(
                "%s of %s will be delivered again, as its listener asked: %s", what, self._queue, failure.reason
            )
        else:
            if dead:
                then = f"it is {where}"
            elif returned:
                then = "it will be delivered again"
            else:
                then = "it was already settled"
            text = "the listener of %s (group %s) failed on delivery %d of %d of %s; %s"
            logger.error(text, self._queue, self._group, count, most, what, then, exc_info=for_log(failure))

    async def _limit(self, count: int) -> int:
        """The group's `max_delivery`, looked up on the first failure and whenever delivery `count` may be the last."""
        if not self._is_known or count >= self._max_delivery:
            try:
                info: GroupInfo = await call_within(LOOKUP_TIMEOUT, self._describe, self._queue, self._group)
                self._max_delivery = info.config.backoff.max_delivery
                self._dead_letters = info.dead_letter_queue
                self._is_known = True
            except Exception:  # fall back to the consumer's setting
                logger.debug("the settings of group %s are not known", self._group, exc_info=True)
        return self._max_delivery
