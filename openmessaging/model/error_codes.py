"""The standard's error codes, and the kinds of error that a program can tell apart.

One code covers several causes: `Code.BAD_PARAMETER` is used for a bad argument and for an expired lease. A kind names a
single cause.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum


class Code(IntEnum):
    """An error code of the OpenMessaging standard. Each member compares equal to its number.

    One code can cover several causes. To handle a specific cause, compare the exception's `kind` instead.
    """

    UNSUPPORTED_VERSION = 1101
    SUCCESS = 1200
    BAD_REQUEST = 1400
    UNAUTHORIZED = 1401
    MESSAGE_BODY_REQUIRED = 1402
    FORBIDDEN = 1403
    DESTINATION_NOT_FOUND = 1404
    NAMESPACE_NOT_FOUND = 1405
    DESTINATION_ALREADY_EXISTS = 1406
    NAMESPACE_ALREADY_EXISTS = 1407
    CONSUMER_ID_ALREADY_EXISTS = 1408
    PRODUCER_ID_ALREADY_EXISTS = 1409
    REQUEST_TIMEOUT = 1410
    MESSAGE_ATTRIBUTES_TOO_LARGE = 1411
    MESSAGE_HEADER_TOO_LARGE = 1412
    MESSAGE_BODY_TOO_LARGE = 1413
    NO_NEW_MESSAGE_FOUND = 1414
    MAXIMUM_OF_TOPICS_REACHED = 1415
    MAXIMUM_OF_QUEUES_REACHED = 1416
    MAXIMUM_OF_NAMESPACES_REACHED = 1417
    BAD_PARAMETER = 1418
    SERVER_ERROR = 1500
    STORAGE_SERVICE_ERROR = 1501
    STORAGE_SERVICE_BUSY = 1502
    SERVICE_NOT_AVAILABLE = 1503
    FLUSH_TO_DISK_TIMED_OUT = 1504
    CANNOT_BUILD_AN_ACCESS_POINT = 10000
    ACCESS_POINT_URL_ILLEGAL = 10001
    IMPLEMENTATION_VERSION_ILLEGAL = 10002
    IMPLEMENTATION_VERSION_NOT_COMPATIBLE = 10003


CODES: dict[int, str] = {code.value: code.name.lower().replace("_", " ") for code in Code} | {
    10001: "access point URL illegal",
    10003: "implementation version not compatible with the specification's",
}
"""Every code of the standard with its meaning."""


class ErrorKind(StrEnum):
    """The cause of an error, which is the `kind` of every `OMSRuntimeException`.

    Each member compares equal to its name in lower case, such as `"not_found"`. Later versions may add kinds.
    """

    BAD_ARGUMENT = "bad_argument"
    """An argument, a setting or a request is invalid. The error's `reason` names it, and usually so does its `field`.
    """
    BAD_MESSAGE = "bad_message"
    """The body, a header field or a property of a message is invalid or cannot be decoded."""
    TOO_LARGE = "too_large"
    """A message, or a list of messages, exceeds a size limit."""
    UNSUPPORTED = "unsupported"
    """The system, or this version of it, does not support the feature."""
    UNAUTHORIZED = "unauthorized"
    """Authentication failed: the system did not accept the account or its key."""
    FORBIDDEN = "forbidden"
    """The user does not have permission for the operation."""
    NOT_FOUND = "not_found"
    """A queue, group, namespace or other resource does not exist."""
    ALREADY_EXISTS = "already_exists"
    """A queue, namespace or other resource with that name already exists."""
    NO_MESSAGE = "no_message"
    """There is no message to receive or read."""
    OUT_OF_RANGE = "out_of_range"
    """An index or position is outside the log."""
    LEASE_EXPIRED = "lease_expired"
    """The consumer's lease on the message has ended. The message is delivered again, unless it was already settled."""
    REBALANCED = "rebalanced"
    """The partition has moved to another consumer of the group, which receives the message again."""
    SNAPSHOT_EXPIRED = "snapshot_expired"
    """The snapshot of a table or a backup has expired, because it was not read for too long. Start again."""
    FENCED = "fenced"
    """A newer producer or consumer with the same name has replaced this one."""
    TRANSACTION_STATE = "transaction_state"
    """The transaction has already ended, or is unknown."""
    LIMIT_REACHED = "limit_reached"
    """The maximum number of queues, namespaces or connections has been reached."""
    QUOTA_EXCEEDED = "quota_exceeded"
    """The user has exceeded a quota for rate, storage or connections."""
    QUEUE_FULL = "queue_full"
    """The queue or its namespace has reached a limit on its backlog. Nothing was stored. Try again once it drains."""
    BUSY = "busy"
    """The system is overloaded, or the producer's buffer is full. Try again later."""
    TIMEOUT = "timeout"
    """No answer arrived in time. The call may still have taken effect."""
    NOT_LEADER = "not_leader"
    """This node is not the leader of its cluster, or no leader was found."""
    NO_SERVICE = "no_service"
    """No running service answers requests to the queue."""
    CLOSED = "closed"
    """The access point, producer, consumer or store is closed, or was not started."""
    LOCKED = "locked"
    """Another process or connection has exclusive use of the store or the queue."""
    UNAVAILABLE = "unavailable"
    """The system cannot be reached, or is shutting down. Try again later."""
    CANNOT_CONNECT = "cannot_connect"
    """The connection could not be opened. The exception's `__cause__` may have details."""
    BAD_URL = "bad_url"
    """The connection URL is invalid."""
    DISK_FULL = "disk_full"
    """The store's disk has no space left."""
    DAMAGED = "damaged"
    """Stored or transferred data is corrupt: it failed an integrity check."""
    STORAGE_FAILED = "storage_failed"
    """Reading or writing the store failed."""
    INTERNAL = "internal"
    """The server or a service failed unexpectedly."""


KIND_BY_FIELD: dict[tuple[int, str | None], ErrorKind] = {
    (1418, "receipt"): ErrorKind.LEASE_EXPIRED,
    (1418, "returned"): ErrorKind.LEASE_EXPIRED,
    (1418, "view"): ErrorKind.SNAPSHOT_EXPIRED,
    (1418, "backup_id"): ErrorKind.SNAPSHOT_EXPIRED,
    (1418, "operation"): ErrorKind.UNSUPPORTED,
    (1503, "leader"): ErrorKind.NOT_LEADER,
}
KIND_BY_CLASS: dict[tuple[int, str], ErrorKind] = {
    (1400, "OMSMessageFormatException"): ErrorKind.BAD_MESSAGE,
    (1400, "OMSTransactionException"): ErrorKind.TRANSACTION_STATE,
    (1400, "OMSUnsupportException"): ErrorKind.UNSUPPORTED,
}
KIND_BY_CODE: dict[int, ErrorKind] = {
    code: kind
    for kind, codes in {
        ErrorKind.UNSUPPORTED: (1101, 10002, 10003),
        ErrorKind.BAD_ARGUMENT: (1400, 1418),
        ErrorKind.UNAUTHORIZED: (1401,),
        ErrorKind.BAD_MESSAGE: (1402,),
        ErrorKind.FORBIDDEN: (1403,),
        ErrorKind.NOT_FOUND: (1404, 1405),
        ErrorKind.ALREADY_EXISTS: (1406, 1407, 1408),
        ErrorKind.FENCED: (1409,),
        ErrorKind.TIMEOUT: (1410, 1504),
        ErrorKind.TOO_LARGE: (1411, 1412, 1413),
        ErrorKind.NO_MESSAGE: (1414,),
        ErrorKind.LIMIT_REACHED: (1415, 1416, 1417),
        ErrorKind.INTERNAL: (1200, 1500),
        ErrorKind.STORAGE_FAILED: (1501,),
        ErrorKind.BUSY: (1502,),
        ErrorKind.UNAVAILABLE: (1503,),
        ErrorKind.CANNOT_CONNECT: (10000,),
        ErrorKind.BAD_URL: (10001,),
    }.items()
    for code in codes
}


def implied_kind(code: int, class_name: str, field: str | None) -> ErrorKind:
    """The kind of an error that states none, as those of earlier servers and drivers do."""
    return (
        KIND_BY_FIELD.get((code, field))
        or KIND_BY_CLASS.get((code, class_name))
        or KIND_BY_CODE.get(code, ErrorKind.INTERNAL)
    )


def kind_named(name: object) -> ErrorKind | None:
    """The kind that a peer stated; None if it stated none, or one of a later version."""
    return next((kind for kind in ErrorKind if kind == name), None) if name else None
