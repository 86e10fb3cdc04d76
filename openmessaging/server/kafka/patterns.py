"""The regular expressions by which consumers subscribe. RE2 has Kafka's syntax, and no pattern makes it slow."""

from __future__ import annotations

from collections.abc import Iterable

from openmessaging.model.kafka.errors import Error, KafkaError


def matching(pattern: str, topics: Iterable[str]) -> list[str]:
    """The topics whose whole name matches. Raises KafkaError."""
    try:
        import re2
    except ImportError:
        reason = "the server needs a package for topic patterns: pip install google-re2"
        raise KafkaError(Error.INVALID_REGULAR_EXPRESSION, reason) from None
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, 256 << 10
    try:
        return list(filter(re2.compile(pattern, options).fullmatch, topics))
    except re2.error as cause:
        raise KafkaError(Error.INVALID_REGULAR_EXPRESSION, f"the topic pattern is not valid for RE2: {cause}") from None
