"""A listener's context, and the exceptions with which it rejects or retries a message.

Source: runtime interface 1.0.0, "message listener".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from openmessaging.model.errors import ErrorKind, error
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.lease import Lease, MessageReceipt


class Held(Protocol):
    """A received message of either API."""

    lease: Lease
    leased_offset: int

    @property
    def receipt(self) -> MessageReceipt:
        """The handle of this delivery."""
        ...


class ListenerContext:
    """Second argument of a listener: acknowledges or rejects the messages of this call, without waiting."""

    def __init__(self, messages: Sequence[Held], attributes: dict[str, Any]) -> None:
        self.attributes = attributes
        """A dict for your own values, shared with interceptors."""
        self._messages = messages

    def ack(self) -> None:
        """Acknowledge all messages of the call. Raises OMSRuntimeException 1418 when their lease has ended."""
        self.success(*self._messages)

    def success(self, *which: Held | MessageReceipt) -> None:
        """Acknowledge the given messages or receipts. Raises as `ack`; also 1418 for a receipt from another call."""
        offsets: dict[Lease, list[int]] = {}
        for each in which:
            message = self._find(each) if isinstance(each, MessageReceipt) else each
            offsets.setdefault(message.lease, []).append(message.leased_offset)
        for lease, members in offsets.items():
            lease.ack(members)

    def reject(self, which: Held | MessageReceipt, reason: str = "") -> None:
        """Move a message that can never be handled to the dead-letter queue. Raises as `success`."""
        message = self._find(which) if isinstance(which, MessageReceipt) else which
        message.lease.reject([message.leased_offset], reason)

    def _find(self, receipt: MessageReceipt) -> Held:
        for message in self._messages:
            if message.receipt == receipt:
                return message
        step = "Acknowledge messages of this call only"
        raise error(
            1418, "the receipt belongs to another call", next_step=step, field="receipt", kind=ErrorKind.BAD_ARGUMENT
        )


class Reject(Exception):
    """Raise this in a listener when a message can never be handled: it goes to the dead-letter queue at once.

    Args:
        reason: what was wrong; stored in the property `dead-letter.reason`.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)
        self.reason = reason


class Retry(Exception):
    """Raise this in a listener when a message cannot be handled now: it is delivered again.

    Args:
        delay: seconds until then; None: the group's back-off.
        reason: stored in `dead-letter.reason` if this was the last delivery.
    """

    def __init__(self, delay: Seconds | None = None, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.delay = None if delay is None else seconds(delay, "delay")
        self.reason = reason or "the listener asked for another delivery"
