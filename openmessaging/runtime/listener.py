"""A listener's context, and the exceptions with which it rejects or retries a message.

Source: runtime interface 1.0.0, "message listener".
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Protocol

from openmessaging.model.arguments.other_words import explains_keywords
from openmessaging.model.errors import bad_argument, bad_receipt
from openmessaging.model.timing import MAX_SECONDS, Seconds, seconds
from openmessaging.runtime.failures import storable
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.lease import Lease, MessageReceipt

NOT_RUN = (GeneratorType, AsyncGeneratorType, CoroutineType)
"""Types of results that show that a listener's code has not run."""


class LeasedMessage(Protocol):
    """A received message of either API."""

    lease: Lease
    leased_offset: int

    @property
    def receipt(self) -> MessageReceipt:
        """The handle of this delivery."""
        ...


class ListenerContext:
    """The second argument of a listener. Its methods acknowledge or reject the messages of this call.

    None of the methods waits for the broker, so they work in coroutines and in threads.
    """

    _cancelled = _timed_out = _lease_lost = False

    def __init__(self, messages: Sequence[LeasedMessage], attributes: dict[str, Any]) -> None:
        self.attributes = attributes
        """A dict for your own values, shared with interceptors."""
        self._messages = messages

    @property
    def cancelled(self) -> bool:
        """Whether the call should end now, because it reached its time limit or `cancel` was called.

        The result of a cancelled call is ignored. A coroutine also gets `asyncio.CancelledError`. A thread cannot be
        stopped, so a long call in a thread should check this regularly.
        """
        return self._cancelled

    @property
    def timed_out(self) -> bool:
        """Whether the call is cancelled because it took longer than `max_processing`."""
        return self._timed_out

    @property
    def lease_lost(self) -> bool:
        """Whether a message of this call has lost its lease, as after a lost connection, and is delivered again.

        The call is not interrupted. A long one can check this and return, since another call may do the same work.
        """
        return self._lease_lost

    def cancel(self) -> None:
        """Stop the call as its time limit would, but acknowledge its messages. Any thread may call this."""
        self._cancelled = True

    def ack(self) -> None:
        """Acknowledge all messages of this call. A consumer with `ack="manual"` needs this or `success`.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
        """
        self.success(*self._messages)

    def success(self, *which: LeasedMessage | MessageReceipt) -> None:
        """Acknowledge the given messages or receipts, such as part of a batch.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: A receipt belongs to another call (`ErrorKind.BAD_ARGUMENT`).
        """
        offsets: dict[Lease, list[int]] = {}
        for each in which:
            message = self._find(each) if isinstance(each, MessageReceipt) else each
            offsets.setdefault(message.lease, []).append(message.leased_offset)
        for lease, members in offsets.items():
            lease.ack(members)

    def reject(self, which: LeasedMessage | MessageReceipt, reason: str = "") -> None:
        """Move a message that can never be handled to the dead-letter queue.

        Args:
            which: The message, or its receipt.
            reason: What went wrong. It is stored with the dead letter. Default: empty.

        Raises:
            OMSRuntimeException: The lease has expired (`ErrorKind.LEASE_EXPIRED`).
            OMSRuntimeException: The receipt belongs to another call, or the message was already settled
                (`ErrorKind.BAD_ARGUMENT`).
        """
        message = self._find(which) if isinstance(which, MessageReceipt) else which
        message.lease.reject([message.leased_offset], reason)

    def _find(self, receipt: MessageReceipt) -> LeasedMessage:
        for message in self._messages:
            if message.receipt == receipt:
                return message
        step = "Acknowledge messages of this call only"
        raise bad_receipt("the receipt belongs to another call", next_step=step)


class Reject(Exception):
    """Raise this in a listener or a task to give up without a retry. The message moves to the dead-letter queue.

    ```python
    if order.total < 0:
        raise oms.Reject("the total is negative")
    ```

    Args:
        reason: What went wrong. The dead letter has it in its property `dead-letter.reason`. Default: empty.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)
        self.reason = reason


class Refusal(Reject):
    """A rejection that the listener did not ask for, as of a body that it cannot read. It is logged as an error."""


ASKED = "the listener asked for another delivery"
"""The reason of a `Retry` that gives none."""


class Retry(Exception):
    """Raise this in a listener or a task to try again later. The message is delivered again.

    ```python
    if response.status_code == 429:
        raise oms.Retry(delay=60)
    ```

    Args:
        delay: Seconds until the next attempt. More than a year counts as a year, and less than 0 as 0. Default: the
            delay that the retry policy (`Backoff`) gives.
        reason: What went wrong. If this was the last attempt, the dead letter has it in its property
            `dead-letter.reason`. Default: a generic reason.
    """

    @explains_keywords
    def __init__(self, delay: Seconds | None = None, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.delay = None if delay is None else seconds(delay, "delay")
        self.reason = reason or ASKED


def retry_delay(delay: float, max_lease: float | None) -> float:
    """Return the delay of a `Retry`, brought within the system's limits. There is no call left that could refuse it."""
    limit = MAX_SECONDS if max_lease is None else max_lease
    if delay <= limit:
        return max(delay, 0.0)

    logger.warning("Retry asked for a delay of %g s, and gets this system's limit of %g s", delay, limit)
    return limit


def reason_of(failure: BaseException) -> str:
    """The text of a failure in a job's state."""
    return storable(failure.reason if isinstance(failure, Reject | Retry) else failure)


def cause_of(failure: BaseException) -> BaseException:
    """Return the exception behind a `Reject` or a `Retry` if there is one, and otherwise the failure itself."""
    if isinstance(failure, Reject | Retry) and failure.__cause__ is not None:
        return failure.__cause__
    return failure


def name_of(listener: Callable[..., Any]) -> str:
    """The name of a listener or of a task's function, for logs and errors."""
    if isinstance(listener, partial) and not hasattr(listener, "__name__"):
        return name_of(listener.func)
    return getattr(listener, "__name__", None) or type(listener).__name__


def function_of(callee: Callable[..., Any]) -> Callable[..., Any]:
    """The function that runs when something is called: that of a partial, or the `__call__` of an object."""
    while isinstance(callee, partial):
        callee = callee.func
    return callee if inspect.isroutine(callee) or isinstance(callee, type) else type(callee).__call__


def yields(callee: Callable[..., Any]) -> bool:
    """Whether a call makes a generator of either kind."""
    function = function_of(callee)
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def check_listener(listener: Callable[..., Any], *, awaits: bool) -> None:
    """Raises `Code.BAD_PARAMETER` for a listener whose code would never run, if results are awaited or not."""
    if yields(listener):
        text, step = "a listener cannot yield: its code would never run", "Send the messages in the listener"
    elif not awaits and inspect.iscoroutinefunction(function_of(listener)):
        text = "the blocking API cannot await a listener that is `async def`"
        step = "Write it with `def`, or `import openmessaging as oms` for asyncio"
    else:
        return
    raise bad_argument(text, next_step=step, field="listener")


def not_run(result: Any) -> TypeError:
    """The failure of a listener that returned one of `NOT_RUN`, as from behind a decorator."""
    if isinstance(result, CoroutineType):
        result.close()
    return TypeError(f"the listener returned the {type(result).__name__} {result.__name__}, which nothing runs")
