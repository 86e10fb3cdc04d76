"""Decides whether a failed attempt is the last one, for tasks and listeners alike. Nothing here does I/O."""

from __future__ import annotations

from typing import Protocol

from openmessaging.runtime.lease import Lease
from openmessaging.runtime.listener import Reject


class CountedMessage(Protocol):
    """A received message of either API."""

    lease: Lease

    @property
    def delivery_count(self) -> int | None:
        """How often the broker has delivered it."""
        ...


def is_last_attempt(failure: BaseException, attempt: int, max_attempts: int) -> bool:
    """Return whether no attempt follows one that has ended with `failure`. Attempts count from 1."""
    return isinstance(failure, Reject) or attempt >= max_attempts


def attempts_allowed(message: CountedMessage, attempt: int, max_delivery: int) -> int:
    """Return the `max_attempts` of a message: that of its retry policy, unless its broker gives up earlier."""
    limit = message.lease.settler.delivery_limit
    if limit is None:
        return max_delivery

    deliveries_left = limit - (message.delivery_count or 1)
    return min(max_delivery, attempt + deliveries_left)


def is_last_delivery(failure: BaseException, message: CountedMessage, max_delivery: int) -> bool:
    """Return `is_last_attempt` for a listener, whose attempts are the deliveries of its message."""
    attempt = message.delivery_count or 1
    return is_last_attempt(failure, attempt, attempts_allowed(message, attempt, max_delivery))
