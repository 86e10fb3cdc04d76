"""How failures reach Kafka's clients and the server's log."""

from __future__ import annotations

import logging
import time

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.addressees import TO_ANY_BROKER, TO_PARTITIONS
from openmessaging.server.kafka.codec import Message

logger = logging.getLogger("openmessaging.server")
MAX_REASON = 500
"""The maximum length of an error message, which may quote what a client sent."""
_LINES_PER_MINUTE = 60
_BY_KIND: dict[str, Error] = {
    ErrorKind.NOT_FOUND: Error.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorKind.ALREADY_EXISTS: Error.TOPIC_ALREADY_EXISTS,
    ErrorKind.FORBIDDEN: Error.TOPIC_AUTHORIZATION_FAILED,
    ErrorKind.UNAUTHORIZED: Error.TOPIC_AUTHORIZATION_FAILED,
}
_OF_COORDINATORS = {
    Error.NOT_LEADER_OR_FOLLOWER: Error.NOT_COORDINATOR,
    Error.KAFKA_STORAGE_ERROR: Error.COORDINATOR_NOT_AVAILABLE,
}
_FENCED_SINCE: dict[type[Message], int] = {
    m.InitProducerIdRequest: 4,
    m.AddPartitionsToTxnRequest: 2,
    m.AddOffsetsToTxnRequest: 2,
    m.EndTxnRequest: 2,
}


class Hangup(Exception):
    """Ends a connection. Its text, if any, is logged."""


def expected_code(code: Error, request: type[Message], version: int) -> Error:
    """An error under the code that clients expect for it in a request. They take any other as fatal."""
    if code is Error.PRODUCER_FENCED and version < _FENCED_SINCE.get(request, version + 1):
        return Error.INVALID_PRODUCER_EPOCH
    if code is Error.STALE_MEMBER_EPOCH and request is m.TxnOffsetCommitRequest:
        return Error.ILLEGAL_GENERATION
    return code if request in TO_PARTITIONS or request in TO_ANY_BROKER else _OF_COORDINATORS.get(code, code)


def ends_term(failure: OMSRuntimeException) -> bool:
    """Whether a failure says that the store has closed, or that another node may lead."""
    return failure.kind in (ErrorKind.CLOSED, ErrorKind.NOT_LEADER) or failure.code == Code.FLUSH_TO_DISK_TIMED_OUT


def kafka_error(failure: OMSRuntimeException, code: Error | None = None) -> KafkaError:
    """An error of the store as Kafka's. A refusal that Kafka does not know is a violation of a policy."""
    if failure.field == "compression":
        failure, code = failure.located("on the server"), Error.UNSUPPORTED_COMPRESSION_TYPE
    elif failure.code == Code.STORAGE_SERVICE_ERROR:
        code = code or Error.KAFKA_STORAGE_ERROR
    reason = ". ".join(filter(None, (failure.reason, failure.next_step)))
    return KafkaError(code or _BY_KIND.get(failure.kind, Error.POLICY_VIOLATION), reason)


class RefusalLog:
    """Logs reasons, for which most responses have no field. Clients retry, so a line appears once a minute."""

    def __init__(self) -> None:
        self._lines: set[tuple[str, str]] = set()
        self._until = 0.0

    def warn(self, client: str, reason: str) -> None:
        """Log why a client was refused."""
        if (now := time.monotonic()) > self._until:
            self._lines, self._until = set(), now + 60
        line = client, reason[:MAX_REASON]
        if line not in self._lines and len(self._lines) < _LINES_PER_MINUTE:
            self._lines.add(line)
            logger.warning("Kafka client %s: %s", *line)
