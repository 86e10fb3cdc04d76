"""The exceptions of the standard.

    OMSRuntimeException                 the base class; `code` is a `Code`, and `kind` an `ErrorKind`
    ├── OMSSecurityException            authentication failed, or a permission is missing
    ├── OMSMessageFormatException       a message is invalid or too large
    ├── OMSTimeOutException             no answer arrived in time
    ├── OMSDestinationException         a queue or namespace is missing, or already exists
    ├── OMSTransactionException         the state of a transaction does not allow the call
    └── OMSUnsupportException           the system lacks an optional feature

Source: runtime interface 1.0.0, "exceptions"; code table of the HTTP binding. The class per code is this project's.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Self

from openmessaging.model.error_codes import CODES as CODES
from openmessaging.model.error_codes import Code as Code
from openmessaging.model.error_codes import ErrorKind as ErrorKind
from openmessaging.model.error_codes import implied_kind
from openmessaging.model.passwords import hide_account_passwords

RETRYABLE = frozenset(
    {Code.REQUEST_TIMEOUT, Code.STORAGE_SERVICE_BUSY, Code.SERVICE_NOT_AVAILABLE, Code.FLUSH_TO_DISK_TIMED_OUT}
)
"""Codes after which the same call may succeed later without a change."""

INDEFINITE = frozenset({Code.REQUEST_TIMEOUT, Code.FLUSH_TO_DISK_TIMED_OUT})
"""Codes after which the call may have taken effect."""


class OMSRuntimeException(Exception):
    """The base class of this library's exceptions.

    To handle one specific cause, check `kind`:

    ```python
    try:
        await message.ack()
    except oms.errors.OMSRuntimeException as error:
        if error.kind != oms.errors.ErrorKind.LEASE_EXPIRED:
            raise
    ```

    Each argument is also an attribute of the exception.

    Args:
        code: The standard's error code, a `Code` or its number.
        reason: What was wrong, including the offending value or name.
        next_step: A short sentence that says what to do about it. Default: empty.
        field: The name of the header field, property or parameter that was wrong. Default: None.
        kind: The cause of the error. Default: it follows from the code, the class and the field.
    """

    def __init__(
        self, code: int, reason: str, *, next_step: str = "", field: str | None = None, kind: ErrorKind | None = None
    ) -> None:
        if isinstance(code, Code):
            code = code.value
        reason = hide_account_passwords(reason)
        Exception.__init__(self, code, reason)  # not that of OSError, which takes the code for an errno
        self.code = code
        self.reason = reason
        self.next_step = hide_account_passwords(next_step)
        self.field = field
        self.kind = kind or implied_kind(code, self.standard_class().__name__, field)

    def __str__(self) -> str:
        text = f"{self.code} {CODES.get(self.code, 'unknown code')}: {self.reason}"
        return f"{text}. {self.next_step}" if self.next_step else text

    @classmethod
    def standard_class(cls) -> type[OMSRuntimeException]:
        """Return this class if the standard defines it, or else its nearest base class that the standard defines."""
        return next(each for each in cls.__mro__ if each.__module__ == __name__)

    def located(self, place: str) -> Self:
        """Return a copy of the error whose reason starts with the place where it happened."""
        copy = type(self)(self.code, f"{place}: {self.reason}", next_step=self.next_step, field=self.field)
        copy.kind = self.kind  # users' subclasses may not take it as an argument
        return copy

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed if you try it again later."""
        return self.code in RETRYABLE

    @property
    def indefinite(self) -> bool:
        """Whether the call may have taken effect despite the error, as after a timeout."""
        return self.code in INDEFINITE


class OMSSecurityException(OMSRuntimeException):
    """Authentication failed (`ErrorKind.UNAUTHORIZED`), or the user lacks a permission (`ErrorKind.FORBIDDEN`)."""


class OMSMessageFormatException(OMSRuntimeException):
    """A message is invalid (`ErrorKind.BAD_MESSAGE`) or too large (`ErrorKind.TOO_LARGE`).

    The attribute `field` names the header field or property, or is `data` for the body.
    """


class OMSTimeOutException(OMSRuntimeException, TimeoutError):
    """No answer arrived within the timeout (`ErrorKind.TIMEOUT`). The call may still have taken effect.

    This is also a built-in `TimeoutError`, and therefore an `OSError`.
    """


class OMSDestinationException(OMSRuntimeException):
    """A queue or other resource is missing (`ErrorKind.NOT_FOUND`) or already exists (`ErrorKind.ALREADY_EXISTS`)."""


class OMSTransactionException(OMSRuntimeException):
    """The transaction has already ended, or is unknown (`ErrorKind.TRANSACTION_STATE`)."""


class OMSUnsupportException(OMSRuntimeException):
    """The messaging system does not support the feature (`ErrorKind.UNSUPPORTED`)."""


_CLASSES: dict[int, type[OMSRuntimeException]] = {
    Code.UNSUPPORTED_VERSION: OMSUnsupportException,
    Code.UNAUTHORIZED: OMSSecurityException,
    Code.MESSAGE_BODY_REQUIRED: OMSMessageFormatException,
    Code.FORBIDDEN: OMSSecurityException,
    Code.DESTINATION_NOT_FOUND: OMSDestinationException,
    Code.NAMESPACE_NOT_FOUND: OMSDestinationException,
    Code.DESTINATION_ALREADY_EXISTS: OMSDestinationException,
    Code.NAMESPACE_ALREADY_EXISTS: OMSDestinationException,
    Code.REQUEST_TIMEOUT: OMSTimeOutException,
    Code.MESSAGE_ATTRIBUTES_TOO_LARGE: OMSMessageFormatException,
    Code.MESSAGE_HEADER_TOO_LARGE: OMSMessageFormatException,
    Code.MESSAGE_BODY_TOO_LARGE: OMSMessageFormatException,
    Code.FLUSH_TO_DISK_TIMED_OUT: OMSTimeOutException,
}


def error(
    code: int, reason: str, *, next_step: str = "", field: str | None = None, kind: ErrorKind | None = None
) -> OMSRuntimeException:
    """The exception of the class that belongs to a code."""
    return _CLASSES.get(code, OMSRuntimeException)(code, reason, next_step=next_step, field=field, kind=kind)


def bad_argument(reason: str, *, next_step: str = "", field: str | None = None) -> OMSRuntimeException:
    """The error for a wrong argument or setting."""
    return OMSRuntimeException(Code.BAD_PARAMETER, reason, next_step=next_step, field=field)


def bad_receipt(reason: str, *, next_step: str) -> OMSRuntimeException:
    """The error for a receipt that is misused. Its field alone would imply an expired lease."""
    return error(Code.BAD_PARAMETER, reason, next_step=next_step, field="receipt", kind=ErrorKind.BAD_ARGUMENT)


def bad_url(url: str, reason: str, *, next_step: str) -> OMSRuntimeException:
    """Build the error for an invalid URL."""
    return error(Code.ACCESS_POINT_URL_ILLEGAL, f"[{url}] {reason}", next_step=next_step)


def closed_error(reason: str, *, next_step: str) -> OMSRuntimeException:
    """Build the error for using something that is closed or not started."""
    return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=next_step, kind=ErrorKind.CLOSED)


def bad_format(field: str, reason: str, *, next_step: str = "") -> OMSMessageFormatException:
    """Build the error for an invalid field of a message."""
    return OMSMessageFormatException(Code.BAD_REQUEST, f"{field}: {reason}", next_step=next_step, field=field)


def unsupported(feature: str, *, next_step: str = "") -> OMSUnsupportException:
    """Build the error for an unsupported feature. It has no code of its own, so its class identifies it."""
    return OMSUnsupportException(
        Code.BAD_REQUEST, f"{feature} is not supported here", next_step=next_step, field=feature
    )


def transaction_error(reason: str, *, next_step: str = "") -> OMSTransactionException:
    """Build the error for a call that the state of the transaction does not allow."""
    return OMSTransactionException(Code.BAD_REQUEST, reason, next_step=next_step)


@contextmanager
def unless_exists() -> Iterator[None]:
    """Leave the block quietly if the queue, group or route that it creates already exists."""
    try:
        yield
    except OMSRuntimeException as failure:
        if failure.code != Code.DESTINATION_ALREADY_EXISTS:
            raise


@contextmanager
def unless_missing() -> Iterator[None]:
    """Leave the block quietly if a queue or group is missing."""
    try:
        yield
    except OMSRuntimeException as failure:
        if failure.code != Code.DESTINATION_NOT_FOUND:
            raise
