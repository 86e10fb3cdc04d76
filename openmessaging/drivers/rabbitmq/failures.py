"""Translation of the errors of RabbitMQ and aiormq."""

from __future__ import annotations

import re
import struct

import aiormq
from aiormq.exceptions import (
    AuthenticationError,
    ChannelAccessRefused,
    ChannelClosed,
    ChannelInvalidStateError,
    ChannelLockedResource,
    ChannelNotFoundEntity,
    ChannelPreconditionFailed,
    ProbableAuthenticationError,
)

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error

LOST = (ConnectionError, ChannelInvalidStateError, aiormq.exceptions.AMQPConnectionError, RuntimeError, TimeoutError)
"""Raised by calls on a dead connection or channel; aiormq reports "closed" as RuntimeError. OMSTimeOutException is a
TimeoutError too, but does not mean a lost connection."""
_NAMED = re.compile(r"no (?:exchange|queue) '(.*?)(?:' in vhost|\.\.\.\Z)")
_CONSUMER_LIMIT = re.compile(r"reached maximum \((\d+)\) of consumers per channel")
_RESOURCE_LIMIT = re.compile(r"(queue|exchange) limit .*is reached")


class Returned(Exception):
    """RabbitMQ returned a message, because no queue takes it."""


class Rejected(Exception):
    """RabbitMQ answered a message with a nack."""


def refused(name: str) -> OMSRuntimeException:
    """The error for a failed login."""
    reason = f"RabbitMQ refuses {name}"
    return error(Code.UNAUTHORIZED, reason, next_step="Check the account and the attribute ACCOUNT_KEY")


def is_login_failure(failure: BaseException) -> bool:
    """Whether the error is a failed login."""
    return isinstance(failure, AuthenticationError | ProbableAuthenticationError)


def is_rejection(failure: OMSRuntimeException | None) -> bool:
    """Whether a send failed because a queue rejected the message: it is full, or its node is down."""
    return failure is not None and isinstance(failure.__cause__, Rejected)


def lacks_replica(failure: BaseException | None) -> bool:
    """Return whether RabbitMQ refused a read because the connected node has no running replica of the stream."""
    return isinstance(failure, ChannelPreconditionFailed) and "does not have a running replica" in str(failure)


def missing_name(failure: BaseException) -> str | None:
    """The name of the missing exchange or queue in a not-found error."""
    found = _NAMED.search(str(failure)) if isinstance(failure, ChannelNotFoundEntity) else None
    return found[1] if found else None


def consumer_limit_in(failure: BaseException) -> int | None:
    """Return the limit of consumers per channel, if the error says that it was exceeded."""
    found = _CONSUMER_LIMIT.search(str(failure))
    return int(found[1]) if found else None


def too_many_partitions(queue: str, partitions: int, limit: int) -> OMSRuntimeException:
    """Return the error for a queue that one channel cannot consume."""
    reason = f"{queue} has {partitions} partitions, but RabbitMQ allows a channel only {limit} consumers"
    step = f"Raise consumer_max_per_channel above {partitions} and connect again, or use fewer partitions"
    return bad_argument(reason, next_step=step, field="partitions")


def translate_error(failure: BaseException, what: str) -> OMSRuntimeException:
    """Translate an error of RabbitMQ or aiormq. `what` describes the operation."""
    if isinstance(failure, OMSRuntimeException):
        return failure
    translated = _translated(failure, f"{what}: {str(failure) or type(failure).__name__}")
    translated.__cause__ = failure
    return translated


def _translated(failure: BaseException, text: str) -> OMSRuntimeException:
    match failure:
        case ChannelNotFoundEntity() if missing_name(failure) is None:  # a classic queue on a node that is down
            return error(Code.SERVICE_NOT_AVAILABLE, text, next_step="Start the node that has the queue")
        case ChannelNotFoundEntity():
            return error(
                Code.DESTINATION_NOT_FOUND, text, next_step="Create it, or check the name and the attribute vhost"
            )
        case Returned():
            step = (
                "Bind a queue for the routing key. If only the exchange of a deleted queue is left, "
                "remove it with `oms queue delete`, and the queue can be created again"
            )
            return error(Code.DESTINATION_NOT_FOUND, f"{text} (no queue takes it)", next_step=step)
        case Rejected():
            step = "Try later. Check whether the queue is at its length limit, or on a node that is down"
            return error(Code.STORAGE_SERVICE_BUSY, f"{text} (RabbitMQ did not take it)", next_step=step)
        case ChannelAccessRefused():
            step = "Give the user this permission (rabbitmqctl set_permissions); see Rights in docs/how-to/rabbitmq.md"
            return error(Code.FORBIDDEN, text, next_step=step)
        case ChannelLockedResource():
            return error(
                Code.PRODUCER_ID_ALREADY_EXISTS,
                text,
                next_step="Another connection has exclusive use of it",
                kind=ErrorKind.LOCKED,
            )
        case ChannelPreconditionFailed() if lacks_replica(failure):
            step = "Try later, connect to another node, or add a replica with `rabbitmq-streams add_replica`"
            return error(Code.SERVICE_NOT_AVAILABLE, text, next_step=step)
        case ChannelPreconditionFailed() if _RESOURCE_LIMIT.search(text):
            step = "Delete unused queues, or raise the limit: max-queues, cluster_queue_limit or cluster_exchange_limit"
            return bad_argument(text, next_step=step)
        case ChannelPreconditionFailed():
            return bad_argument(text, next_step="Use the settings that it has, or another name")
        case ChannelClosed():
            return error(Code.SERVER_ERROR, text, next_step="Check RabbitMQ's log")
        case TypeError() | struct.error() if re.search("maximum length|<= 255", text):  # the latter in pamqp 4.0.0
            return bad_argument(text, next_step="Use a shorter name for the queue or the group", field="queue")
        case _ if isinstance(failure, LOST):
            return error(Code.SERVICE_NOT_AVAILABLE, text, next_step="Check that RabbitMQ is up and can be reached")
    return error(Code.SERVER_ERROR, text, next_step="Check RabbitMQ's log")
