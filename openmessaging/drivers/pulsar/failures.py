"""The translation of the errors of Pulsar's client and admin API."""

from __future__ import annotations

import json
import re
from typing import Any

import pulsar

from openmessaging.model.errors import Code, OMSRuntimeException, error

_LOG_IN = "Check the attribute ACCOUNT_KEY (a token), OAUTH2 or TLS_CERTIFICATE"
CHECK_SETTINGS = "Check the attributes PULSAR_CLIENT, PULSAR_PRODUCER and PULSAR_CONSUMER"
_CODES = {
    "TopicNotFound": (
        Code.DESTINATION_NOT_FOUND,
        "Create it, or set the attribute auto_create to create it on first use",
    ),
    "SubscriptionNotFound": (Code.DESTINATION_NOT_FOUND, "A group is created by its first consumer"),
    "MessageTooBig": (
        Code.MESSAGE_BODY_TOO_LARGE,
        "Send less, raise the brokers' maxMessageSize, or set chunking_enabled in PULSAR_PRODUCER",
    ),
    "AuthenticationError": (Code.UNAUTHORIZED, _LOG_IN),
    "AuthorizationError": (
        Code.FORBIDDEN,
        "Grant the role produce or consume on this topic: pulsar-admin topics grant-permission",
    ),
    "Timeout": (Code.FLUSH_TO_DISK_TIMED_OUT, "Check that the brokers run. A message may have been stored"),
    "ConsumerBusy": (
        Code.BAD_PARAMETER,
        "Consumers of another subscription type are connected: close them, or ask for their order",
    ),
    "ProducerBusy": (
        Code.BAD_PARAMETER,
        "The topic has an exclusive producer, a producer of this name, or its maximum number of producers",
    ),
    "ProducerFenced": (Code.BAD_PARAMETER, "The topic has an exclusive producer: close that first"),
    "IncompatibleSchema": (
        Code.BAD_PARAMETER,
        "Encode bodies as the topic's schema says, and set the attribute use_schemas",
    ),
    "NotAllowedError": (Code.BAD_PARAMETER, "Check the policies of the topic and its namespace"),
    "CryptoError": (Code.BAD_PARAMETER, "Check encryption_key and crypto_key_reader"),
    "InvalidConfiguration": (Code.BAD_PARAMETER, CHECK_SETTINGS),
    "ProducerQueueIsFull": (Code.STORAGE_SERVICE_BUSY, "Send less at once"),
    "MemoryBufferIsFull": (Code.STORAGE_SERVICE_BUSY, "Send less at once"),
    "ProducerBlockedQuotaExceededException": (
        Code.STORAGE_SERVICE_BUSY,
        "Let consumers catch up, or allow a longer backlog",
    ),
    "ProducerBlockedQuotaExceededError": (
        Code.STORAGE_SERVICE_BUSY,
        "Let consumers catch up, or allow a longer backlog",
    ),
    "TopicTerminated": (Code.BAD_PARAMETER, "The topic was terminated: use another"),
    "InvalidTopicName": (Code.BAD_PARAMETER, "Use another name"),
}
MOVING = ("ConnectError", "Timeout", "ServiceUnitNotReady", "NotConnected", "LookupError")
"""The client's errors while a topic has no owner."""
TRANSIENT = re.compile(
    b"non-faulty bookies|unable to persist|Connection refused|Could not complete the operation|BadVersionException"
)
"""The admin errors to retry: bookies are starting, the topic's broker is down, or two metadata writes conflicted."""
_UNREACHABLE = (Code.SERVICE_NOT_AVAILABLE, "Check that the brokers run and can be reached")


def refused(status: int, text: str) -> OMSRuntimeException:
    """Translate an error response of the admin API."""
    try:
        # An unexpected error comes with a banner and a Java stack trace for each broker that it passed.
        reason = str(json.loads(text)["reason"]).partition("\nStacktrace:")[0].rpartition("\nMessage: ")[2].strip()
    except ValueError, KeyError, TypeError:
        reason = text[:200] if text and not text.startswith("<") else f"status {status}"
    codes = {
        400: Code.BAD_PARAMETER,
        401: Code.UNAUTHORIZED,
        403: Code.FORBIDDEN,
        404: Code.DESTINATION_NOT_FOUND,
        405: Code.BAD_PARAMETER,
        409: Code.DESTINATION_ALREADY_EXISTS,
        412: Code.BAD_PARAMETER,
        422: Code.BAD_PARAMETER,
        503: Code.SERVICE_NOT_AVAILABLE,
    }
    code = codes.get(status, Code.SERVER_ERROR)
    if code == Code.UNAUTHORIZED and any(words in reason for words in ("Unauthorized to", "permission", "super-user")):
        code = Code.FORBIDDEN  # logged in, but not authorized
    step = {
        Code.UNAUTHORIZED: _LOG_IN,
        Code.FORBIDDEN: (
            "Grant the role produce and consume on the topic. Only a tenant's admins make and change topics"
        ),
        Code.DESTINATION_NOT_FOUND: "Create it first",
        Code.DESTINATION_ALREADY_EXISTS: "Use another name",
        Code.BAD_PARAMETER: "Change the request, or the brokers' settings",
    }.get(code, "Check the brokers' log")
    return error(code, reason, next_step=step)


def translate_error(failure: Any) -> OMSRuntimeException:
    """Translate a client exception or callback result."""
    name = failure.name if isinstance(failure, pulsar.Result) else type(failure).__name__
    code, step = _CODES.get(name, _UNREACHABLE)
    text = str(failure)
    return error(code, text if name in text else f"{name}: {text}", next_step=step)
