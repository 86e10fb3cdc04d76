"""Tells an outage of a file store from a fault of the settings."""

from __future__ import annotations

import errno
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.secrets import redact

_OUTAGE_NUMBERS = {errno.ENOSPC, errno.EBUSY, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ESTALE, socket.EAI_AGAIN}
_OUTAGE_NUMBERS |= {getattr(errno, "EREMOTEIO", errno.EBUSY)}  # how s3fs reports the status 500
_OUTAGE_NAMES = re.compile("Connection|Timeout|ServiceRequest|IncompleteRead|ClientPayload|error_temp")
"""Each store's client has exceptions of its own, with no common base class."""
_OUTAGE_TEXTS = re.compile(
    "Socket is closed|Server connection dropped|Error reading SSH protocol banner|No existing session"
    "|SSH session not active|Channel closed|EOF during negotiation|Authentication (timeout|failed: transport shut down)"
)
"""paramiko raises the same classes for a lost connection as for a wrong key."""


def is_outage(error: BaseException) -> bool:
    """Whether an exception of a store's client says that the store is down or busy."""
    kinds = [kind.__name__ for cause in (error, error.__cause__) for kind in type(cause).__mro__]
    return (
        getattr(error, "errno", None) in _OUTAGE_NUMBERS
        or any(map(_OUTAGE_NAMES.search, kinds))
        or bool(_OUTAGE_TEXTS.match(str(error)))
    )


def detail_of(error: BaseException) -> str:
    """An exception in a few words."""
    return str(getattr(error, "strerror", None) or f"{type(error).__name__}: {error}").rstrip(".: ")


@contextmanager
def accessing(name: str, next_step: str = "Check `path` and its permissions") -> Iterator[None]:
    """Raise errors as RetriableException for an outage and ConnectException otherwise, so no record is blamed."""
    try:
        yield
    except ConnectException:
        raise
    except Exception as error:
        raise failure_of(name, error, next_step) from error


def failure_of(name: str, error: Exception, next_step: str) -> ConnectException:
    """The exception for an error of a file store: a RetriableException if the store is down."""
    reason = redact(f"{name}: {detail_of(error)}")
    return RetriableException(reason) if is_outage(error) else ConnectException(f"{reason}. {next_step}")
