"""Translation of the errors of AMQP 1.0."""

from __future__ import annotations

from openmessaging.drivers.amqp.links import LinkEnded
from openmessaging.model.errors import Code, OMSRuntimeException, error

UNAUTHORIZED = "amqp:unauthorized-access"
_NO_PERMISSION = "AMQ229213"
"""Artemis' code for a missing permission, which comes with various error conditions."""
_CODES = {
    UNAUTHORIZED: (Code.FORBIDDEN, "Grant the account this permission"),
    "amqp:not-found": (Code.DESTINATION_NOT_FOUND, "Create it, or leave auto_create on"),
    "amqp:resource-deleted": (Code.DESTINATION_NOT_FOUND, "Create it, and subscribe again"),
    "amqp:resource-limit-exceeded": (Code.STORAGE_SERVICE_BUSY, "Let consumers catch up, or raise the broker's limits"),
    "amqp:link:message-size-exceeded": (Code.MESSAGE_BODY_TOO_LARGE, "Send a reference to it instead"),
}
"""AMQP error condition -> (error code, next step)."""


def translate_error(failure: BaseException, what: str) -> OMSRuntimeException:
    """Translate a broker error. `what` describes the operation."""
    if isinstance(failure, OMSRuntimeException):
        return failure
    condition = failure.condition if isinstance(failure, LinkEnded) else ""
    if _NO_PERMISSION in str(failure):
        condition = UNAUTHORIZED
    if condition in _CODES:
        code, step = _CODES[condition]
    elif isinstance(failure, OSError) and not condition:
        code, step = Code.SERVICE_NOT_AVAILABLE, "Start the broker; unconfirmed operations may have succeeded"
    else:
        code, step = Code.SERVER_ERROR, "Check the broker's log"
    translated = error(code, f"{what}: {str(failure) or 'no answer'}", next_step=step)
    translated.__cause__ = failure
    return translated
