"""The intervals and timeouts of a worker."""

from __future__ import annotations

from dataclasses import dataclass, field

from openmessaging.connectors.worker.queues import LEASE
from openmessaging.model.driver.settings import Backoff


@dataclass(frozen=True)
class Intervals:
    """The intervals of a worker, in seconds. They are no option: all workers must agree, and only tests pass others."""

    heartbeat: float = 1.0
    session: float = 6.0
    """Without a heartbeat for this long, a member is evicted by the others."""
    poll: float = 1.0
    """A sink's longest wait for messages. A fetch is not cancelled, because that could reorder its messages."""
    quiet: float = 1.0
    """Idle seconds after which a sink writes its last batch, although more messages may come."""
    renewal: float = LEASE / 10
    """Between extensions of the leases that a sink holds."""
    backlog: float = 5.0
    """Between measurements of a source's backlog."""
    backoff: Backoff = field(default_factory=lambda: Backoff(initial=0.3, maximum=30.0, jitter=0.3))
    """The waits after failures."""


DEFAULT_INTERVALS = Intervals()
