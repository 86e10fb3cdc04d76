"""The refusals of a schema registry."""

from __future__ import annotations

from enum import IntEnum

from openmessaging.model.errors import Code, OMSRuntimeException


class ErrorCode(IntEnum):
    """The reason why a registry refused a request, numbered as in Confluent's API.

    The first three digits are the HTTP status.
    """

    NO_SUBJECT = 40401
    NO_VERSION = 40402
    NO_SCHEMA = 40403
    SUBJECT_DELETED = 40404
    SUBJECT_NOT_DELETED = 40405
    VERSION_DELETED = 40406
    VERSION_NOT_DELETED = 40407
    NO_OWN_COMPATIBILITY = 40408
    NO_OWN_MODE = 40409
    INCOMPATIBLE = 409
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_COMPATIBILITY = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    REFERENCED = 42206
    INVALID_SUBJECT = 42208


class RegistryError(OMSRuntimeException):
    """The registry refused a request.

    The `code` is always `Code.BAD_REQUEST`. Use `error_code` to tell the causes apart.
    """

    error_code: int = 0
    """The cause, usually an `ErrorCode`."""

    @property
    def missing(self) -> bool:
        """Whether the subject, version or schema does not exist."""
        return self.error_code in (ErrorCode.NO_SUBJECT, ErrorCode.NO_VERSION, ErrorCode.NO_SCHEMA)


def refusal(error_code: int, reason: str, next_step: str = "") -> RegistryError:
    """Build a `RegistryError`."""
    failure = RegistryError(Code.BAD_REQUEST, reason, next_step=next_step)
    failure.error_code = error_code
    return failure
