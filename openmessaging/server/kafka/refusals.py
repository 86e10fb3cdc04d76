"""How failures reach Kafka's clients and the server's log."""

from __future__ import annotations

import logging
import time

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError

logger = logging.getLogger("openmessaging.server")
MAX_REASON = 500
"""The maximum length of an error message, which may quote what a client sent."""
_LINES_PER_MINUTE = 60
_BY_KIND: dict[str, Error] = {
    ErrorKind.NOT_FOUND: Error.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorKind.ALREADY_EXISTS: Error.TOPIC_ALREADY_EXISTS,
    ErrorKind.FORBIDDEN: Error.TOPIC_AUTHORIZATION_FAILED,
    ErrorKind.UNAUTHORIZED: Error.TOPIC_AUTHORIZATION_FAILED,
    ErrorKind.CLOSED: Error.NOT_LEADER_OR_FOLLOWER,
}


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
