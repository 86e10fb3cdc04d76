"""The exceptions of the standard.

    OMSRuntimeException                 root; `code` is a `Code`, `kind` an `ErrorKind`
    ├── OMSSecurityException            no authority (1401, 1403)
    ├── OMSMessageFormatException       a message or an attribute that cannot be accepted (1402, 1411-1413, 1400)
    ├── OMSTimeOutException             no answer in time (1410, 1504)
    ├── OMSDestinationException         queue or namespace missing or already exists (1404-1407)
    ├── OMSTransactionException         a transaction used against its state (1400)
    └── OMSUnsupportException           optional feature that this driver does not provide (1101, 1400)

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
    """Base class of all exceptions of this library.

    Args:
        code: the number of a `Code`.
        reason: what was wrong, with the value or the name.
        next_step: what to do about it, a short sentence.
        field: the header, property or parameter that was wrong, if one was.
        kind: the cause, for programs. By default it follows from the code, the class and the field.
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
        """This class, or the nearest of its bases that the standard has."""
        return next(each for each in cls.__mro__ if each.__module__ == __name__)

    def located(self, place: str) -> Self:
        """Return a copy of the error with a location before its reason."""
        copy = type(self)(self.code, f"{place}: {self.reason}", next_step=self.next_step, field=self.field)
        copy.kind = self.kind  # users' subclasses may not take it as an argument
        return copy

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later."""
        return self.code in RETRYABLE

    @property
    def indefinite(self) -> bool:
        """Whether the call may have taken effect although it failed."""
        return self.code in INDEFINITE


class OMSSecurityException(OMSRuntimeException):
    """Authentication failed, or the user lacks permission."""


class OMSMessageFormatException(OMSRuntimeException):
    """A message, header or property that the standard or this provider does not accept; `field` names it."""


class OMSTimeOutException(OMSRuntimeException, TimeoutError):
    """No answer came within the timeout. It is also the built-in `TimeoutError`, and therefore an `OSError`."""


class OMSDestinationException(OMSRuntimeException):
    """A queue or namespace is missing, or already exists."""


class OMSTransactionException(OMSRuntimeException):
    """The transaction has already ended, or is unknown."""


class OMSUnsupportException(OMSRuntimeException):
    """The messaging system behind the URL lacks the feature."""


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
    """The error (10001) for a wrong URL."""
    return error(Code.ACCESS_POINT_URL_ILLEGAL, f"[{url}] {reason}", next_step=next_step)


def closed_error(reason: str, *, next_step: str) -> OMSRuntimeException:
    """The error (1503) for using something that is closed or not started."""
    return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=next_step, kind=ErrorKind.CLOSED)


def bad_format(field: str, reason: str, *, next_step: str = "") -> OMSMessageFormatException:
    """A format error (1400) that names the field."""
    return OMSMessageFormatException(Code.BAD_REQUEST, f"{field}: {reason}", next_step=next_step, field=field)


def unsupported(feature: str, *, next_step: str = "") -> OMSUnsupportException:
    """An unsupported optional feature (1400, the class tells it apart)."""
    return OMSUnsupportException(
        Code.BAD_REQUEST, f"{feature} is not supported here", next_step=next_step, field=feature
    )


def transaction_error(reason: str, *, next_step: str = "") -> OMSTransactionException:
    """The error (1400) for a call that the transaction's state does not allow."""
    return OMSTransactionException(Code.BAD_REQUEST, reason, next_step=next_step)


@contextmanager
def unless_exists() -> Iterator[None]:
    """Leave the block quietly if the queue, group or route that it creates exists already (1406)."""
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
