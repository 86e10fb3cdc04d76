"""When a message has to be republished, so that its quorum queue does not drop it for having come back too often."""

from __future__ import annotations

import math

from openmessaging.drivers.rabbitmq.probes import Facts

ENDLESS = 1_000_000
"""The `max_delivery` from which attempts count as unlimited. For such groups, like those of connectors, keeping the
order matters more than counting attempts."""
_RENEW_AFTER = 10
"""A message is republished after this many returns to its queue, because RabbitMQ 4.0 and later drop it after 20."""
_RENEW_SOON_AFTER = 2
"""The same where a policy may set a lower limit. After a single crash, a message still keeps its place."""


def may_drop_requeued(facts: Facts, max_delivery: int) -> bool:
    """Return whether a requeue could make RabbitMQ drop a message that has attempts left."""
    return max_delivery < ENDLESS and (facts.may_have_limit or outlasts_limit(facts, max_delivery))


def outlasts_limit(facts: Facts, max_delivery: int) -> bool:
    """Return whether a group wants more deliveries than its queue's known limit allows."""
    return facts.delivery_limit is not None and facts.delivery_limit + 1 < max_delivery < ENDLESS


def renew_after(facts: Facts, max_delivery: int) -> float:
    """Return the number of returns to its queue after which a message is republished, before RabbitMQ drops it."""
    if facts.delivery_limit is None:
        return _RENEW_SOON_AFTER if facts.may_have_limit and max_delivery < ENDLESS else _RENEW_AFTER
    if outlasts_limit(facts, max_delivery):
        return max(min(_RENEW_AFTER, (facts.delivery_limit + 1) // 2), 1)
    return math.inf
