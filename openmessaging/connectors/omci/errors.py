"""The exceptions of OMCI."""

from __future__ import annotations

from enum import StrEnum

from openmessaging.connectors import interface


class ErrorCode(StrEnum):
    """The kind of a `ConnectException`."""

    INTERNAL_ERROR = "InternalError"
    SOURCE_CONNECTOR_POLL_ERROR = "SourceConnectorPollError"
    SINK_CONNECTOR_PUT_ERROR = "SinkConnectorPutError"
    STS_CERTIFICATE_FETCH_ERROR = "StsCertificateFetchError"
    NOT_JSON_ELEMENT = "NotJsonElement"
    INVALID_DATA = "InvalidData"


class ConnectException(interface.ConnectException):
    """An error that fails the task.

    Args:
        reason: What went wrong.
        code: The kind of error. With `INVALID_DATA` or `NOT_JSON_ELEMENT`, the error concerns only one record, and the
            pipeline may tolerate it. Default: `INTERNAL_ERROR`.
    """

    def __init__(self, reason: str, *, code: ErrorCode = ErrorCode.INTERNAL_ERROR) -> None:
        super().__init__(reason)
        self.code = code


class RetriableException(interface.RetriableException, ConnectException):
    """The other system is down, so the task starts again later.

    A sink sets `put_index` to the number of records at the start of the batch that it has written.
    """


class FlowControlException(RetriableException):
    """The other system asks for fewer requests."""


class TimeOutException(RetriableException):
    """The other system did not answer in time."""


class SchemaBuilderException(ConnectException):
    """A schema cannot be built, because its details are invalid or contradict each other."""


def invalid_data(reason: str) -> ConnectException:
    """The error for a value that does not fit its schema."""
    return ConnectException(reason, code=ErrorCode.INVALID_DATA)
