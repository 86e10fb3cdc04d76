"""Translation of the errors of SQS, SNS and the SDK."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from botocore import exceptions

from openmessaging.drivers.sqs.names import FIFO
from openmessaging.model.errors import Code, OMSRuntimeException, error

_LOG_IN = "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or AWS_PROFILE, run `aws sso login`, or attach an IAM role"
_CHECK_NETWORK = "Check the region, the endpoint and the network. `oms servers up sqs` starts an emulator"
_RAISE_FIFO_QUOTA = (
    "A FIFO queue allows 300 requests of a kind a second, and each receive takes one message. Enable high throughput "
    "on the queue, or have it created with ?high_throughput=true"
)

# An error has several names, depending on the service and the protocol. The first pattern that matches decides.
_SERVICE_ERRORS = (
    ("NonExistentQueue|QueueDoesNotExist|^NotFound", Code.DESTINATION_NOT_FOUND, "Check the name, region and account"),
    ("QueueAlreadyExists|QueueNameExists", Code.DESTINATION_ALREADY_EXISTS, "Use it, or delete it first"),
    ("QueueDeletedRecently", Code.STORAGE_SERVICE_BUSY, "Wait 60 seconds after deleting a queue, or use another name"),
    ("PurgeQueueInProgress", Code.STORAGE_SERVICE_BUSY, "Wait 60 seconds between two purges"),
    ("Throttl", Code.STORAGE_SERVICE_BUSY, "Slow down, send in batches, or ask AWS for a higher quota"),
    ("OverLimit", Code.STORAGE_SERVICE_BUSY, "Acknowledge messages: about 120,000 can be in flight or await a retry"),
    ("^KMS|^Kms", Code.FORBIDDEN, "Check the queue's KMS key, and allow kms:GenerateDataKey and kms:Decrypt on it"),
    ("AccessDenied|AuthorizationError", Code.FORBIDDEN, "Allow {action} in the IAM policy"),
    ("Token|Signature|InvalidSecurity|UnrecognizedClient|InvalidAccessKey", Code.UNAUTHORIZED, _LOG_IN),
    ("TooLong", Code.MESSAGE_BODY_TOO_LARGE, "Send less, or raise the queue's MaximumMessageSize"),
    ("ReceiptHandle|MessageNotInflight", Code.BAD_PARAMETER, "Settle within the invisible time, or extend it"),
)
_SDK_ERRORS = (
    (exceptions.NoRegionError, Code.CANNOT_BUILD_AN_ACCESS_POINT, "Write sqs://eu-west-1, or set AWS_DEFAULT_REGION"),
    (exceptions.ProfileNotFound, Code.CANNOT_BUILD_AN_ACCESS_POINT, "See `aws configure list-profiles`"),
    (exceptions.NoCredentialsError, Code.UNAUTHORIZED, _LOG_IN),
    (exceptions.PartialCredentialsError, Code.UNAUTHORIZED, _LOG_IN),
    (exceptions.SSOError, Code.UNAUTHORIZED, _LOG_IN),
    (exceptions.TokenRetrievalError, Code.UNAUTHORIZED, _LOG_IN),
    (exceptions.CredentialRetrievalError, Code.SERVICE_NOT_AVAILABLE, "Check the source of the credentials"),
    (exceptions.SSLError, Code.REQUEST_TIMEOUT, "Check the certificate. For an emulator without TLS, add ?TLS=false"),
    (exceptions.ConnectionError, Code.SERVICE_NOT_AVAILABLE, _CHECK_NETWORK),
    (exceptions.HTTPClientError, Code.REQUEST_TIMEOUT, _CHECK_NETWORK),  # The request may have arrived.
    (exceptions.ParamValidationError, Code.BAD_REQUEST, "Correct the value, or upgrade boto3"),
)


@contextmanager
def translating(action: str, subject: str) -> Iterator[None]:
    """Raise the SDK's errors as ours. `action` is the name in IAM, and `subject` the queue or topic."""
    try:
        yield
    except OMSRuntimeException:
        raise
    except exceptions.ClientError as cause:
        details = cause.response.get("Error", {})
        status = cause.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 500)
        raise refused(action, subject, str(details.get("Code")), str(details.get("Message")), status < 500) from cause
    except Exception as cause:
        reason = f"{action} on {subject} failed: {str(cause).rstrip('.')}"
        for kind, code, step in _SDK_ERRORS:
            if isinstance(cause, kind):
                raise error(code, reason, next_step=step) from cause
        raise error(Code.SERVER_ERROR, reason, next_step="Check the endpoint and the SDK's configuration") from cause


def refused(action: str, subject: str, name: str, text: str, is_our_fault: bool) -> OMSRuntimeException:
    """Build the error for a request, or an entry of a batch, that the service has answered with the error `name`."""
    reason = f"{action} on {subject} failed with {name}: {text.rstrip('.')}"
    if "must be shorter than" in text or "MessageTooLong" in text:  # It is reported as any other invalid parameter.
        name = "TooLong"

    is_about_messages = "Message" in action or action == "sns:Publish"
    if "Throttl" in name and is_about_messages and subject.endswith(FIFO):
        return error(Code.STORAGE_SERVICE_BUSY, reason, next_step=_RAISE_FIFO_QUOTA)

    for pattern, code, step in _SERVICE_ERRORS:
        if re.search(pattern, name):
            return error(code, reason, next_step=step.format(action=action))

    if is_our_fault:
        return error(Code.BAD_REQUEST, reason, next_step="Compare the request with the queue's settings")
    return error(Code.REQUEST_TIMEOUT, reason, next_step="Try again; the request may have taken effect")


def is_transient(failure: OMSRuntimeException) -> bool:
    """Return whether a request that failed so is worth repeating."""
    return failure.code in (Code.STORAGE_SERVICE_BUSY, Code.SERVICE_NOT_AVAILABLE, Code.REQUEST_TIMEOUT)


@contextmanager
def unless_denied() -> Iterator[None]:
    """Leave the block quietly if the account lacks a right."""
    try:
        yield
    except OMSRuntimeException as failure:
        if failure.code != Code.FORBIDDEN:
            raise
