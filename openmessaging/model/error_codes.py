"""The codes of the standard's errors, and the kinds of error that a program can tell apart.

One code covers several causes: 1418 is a bad argument as well as an expired lease. A kind is one cause.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum


class Code(IntEnum):
    """An error code of the standard. It equals its number."""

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
    """The cause of an error. It equals its name in lower case. Later versions may add kinds."""

    BAD_ARGUMENT = "bad_argument"
    """An argument, a setting or a request is wrong. `reason` names it, and mostly `field` too."""
    BAD_MESSAGE = "bad_message"
    """A message's body, header or property cannot be accepted or decoded."""
    TOO_LARGE = "too_large"
    """A message, or a list of them, is over a size limit."""
    UNSUPPORTED = "unsupported"
    """The system, or its version, lacks the feature."""
    UNAUTHORIZED = "unauthorized"
    """The account or its key was not accepted."""
    FORBIDDEN = "forbidden"
    """The user lacks a permission."""
    NOT_FOUND = "not_found"
    """A queue, group, namespace or other resource does not exist."""
    ALREADY_EXISTS = "already_exists"
    """A resource of that name exists."""
    NO_MESSAGE = "no_message"
    """No message was there to receive."""
    OUT_OF_RANGE = "out_of_range"
    """An index or position is outside the log."""
    LEASE_EXPIRED = "lease_expired"
    """The lease no longer holds the message, which is delivered again unless it was settled."""
    REBALANCED = "rebalanced"
    """The partition went to another consumer of the group, which gets the message again."""
    SNAPSHOT_EXPIRED = "snapshot_expired"
    """A table view or a backup was not read for too long; begin again."""
    FENCED = "fenced"
    """A newer producer or consumer has taken over the name."""
    TRANSACTION_STATE = "transaction_state"
    """The transaction has ended, or is unknown."""
    LIMIT_REACHED = "limit_reached"
    """There are too many queues, namespaces or connections."""
    QUOTA_EXCEEDED = "quota_exceeded"
    """The user is over a quota of rate, storage or connections."""
    BUSY = "busy"
    """The system or the producer's buffer is overloaded; try later."""
    TIMEOUT = "timeout"
    """No answer came in time. The call may have taken effect."""
    NOT_LEADER = "not_leader"
    """This node does not lead its cluster, or no leader was found."""
    NO_SERVICE = "no_service"
    """No service answers requests to the queue."""
    CLOSED = "closed"
    """The access point, producer, consumer or store is closed or not started."""
    LOCKED = "locked"
    """Another process or connection has the store or queue to itself."""
    UNAVAILABLE = "unavailable"
    """The system cannot be reached or is stopping; try later."""
    CANNOT_CONNECT = "cannot_connect"
    """The access point could not be opened; `__cause__` may say more."""
    BAD_URL = "bad_url"
    """The URL is not that of an access point."""
    DISK_FULL = "disk_full"
    """The store's disk has no space left."""
    DAMAGED = "damaged"
    """Stored or transferred data failed its check."""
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
