"""The interface through which a consumer tells its subscription which messages the application has started on."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Protocol


class InFlightTracker(Protocol):
    """Records which messages the application has started on, so that only those count as delivered after a crash."""

    @property
    def reports_each(self) -> bool:
        """Whether the last fetch must be tracked per message rather than per delivery."""
        ...

    def fetched(self, lease_id: int) -> Callable[[int, int], None] | None:
        """Register a new lease. Returns a callback that takes the range of offsets in flight (end exclusive); both are
        2**63 - 1 when the lease is settled. If the callback is a `LeaseProgress`, it also learns of gaps."""
        ...


class LeaseProgress:
    """A callback of `InFlightTracker.fetched` that can tell which messages within its range have not started.

    Jobs of one lease start in any order. A plain callback only gets the range, so the jobs in its gaps count too.
    """

    __slots__ = ()

    reports_each = False
    """Whether this lease must be tracked per message rather than per delivery."""

    def __call__(self, first: int, behind: int) -> None:
        """Record the range of offsets in flight."""
        raise NotImplementedError

    def skip(self, offsets: Collection[int]) -> None:
        """Record all offsets that have not started although a later one has. It is called before the range grows."""
        raise NotImplementedError
