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
        """Register a new lease, and return a callback that takes the range of offsets in flight (end exclusive).

        Both offsets are 2**63 - 1 when the lease is settled. A callback that is a `LeaseProgress` is also told which
        messages within the range have not started.
        """
        ...


class LeaseProgress:
    """A callback of `InFlightTracker.fetched` that also records which messages within its range have not started.

    The jobs of one lease can start in any order. A plain callback gets only the range of offsets, so after a crash
    the jobs within it that were still waiting lose an attempt too.
    """

    __slots__ = ()

    reports_each = False
    """Whether this lease must be tracked per message rather than per delivery."""

    def __call__(self, first: int, behind: int) -> None:
        """Record the range of offsets in flight."""
        raise NotImplementedError

    def skip(self, offsets: Collection[int]) -> None:
        """Record the offsets that have not started although a later one has, in place of those of the last call.

        The consumer calls this before it reports a wider range, so that these offsets never count as started.
        """
        raise NotImplementedError
