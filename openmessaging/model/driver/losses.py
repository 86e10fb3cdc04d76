"""The error for settling a message that the messaging system has taken back during its lease."""

from __future__ import annotations

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException


class DeliveryLost(OMSRuntimeException):
    """The system has taken a message back, as when a connection is lost, and delivers it again.

    It is no fault of the consumer, so listeners and pull consumers do not pass it on to the application. The job store
    acts on it. The other messages of the refused call are settled.
    """


def delivery_lost(lease_id: int, group: str) -> DeliveryLost:
    """Return the error for a lease of which the system has taken messages back."""
    reason = f"the messaging system has taken back messages of lease {lease_id} of group {group}"
    step = "They are delivered again"
    return DeliveryLost(Code.BAD_PARAMETER, reason, next_step=step, field="receipt", kind=ErrorKind.REBALANCED)
