"""How far a push consumer fetches ahead of its listener's calls."""

from __future__ import annotations

from openmessaging.runtime.calls import calls_ahead

DEFAULT_PREFETCH = 32
"""The most messages to fetch ahead, unless the application says otherwise or the listener is quick."""
QUICK_PREFETCH = 500
"""The most messages to fetch ahead for a quick listener."""
QUICK_HORIZON = 0.02
"""Seconds of work that a quick listener fetches ahead."""
MAX_BYTES = 8 << 20
"""The most bytes in one fetch, and in what is fetched ahead because a listener is quick."""


class Prefetch:
    """The number of calls that one dispatcher fetches ahead.

    Args:
        messages: The consumer's `prefetch`.
        call_size: The most messages in one call.
        concurrency: The most calls at once.
        looks_across: Whether there is a call per partition. A fetch cannot name one, so only fetching ahead finds work
            for all.
        may_grow: Whether a quick listener may exceed `messages`.
    """

    def __init__(self, messages: int, call_size: int, concurrency: int, *, looks_across: bool, may_grow: bool) -> None:
        self._usual_calls = -(-messages // call_size)  # Rounded up, or a partial batch would be a call of its own.
        self.most_calls = max(self._usual_calls, QUICK_PREFETCH // call_size) if may_grow else self._usual_calls
        """The most calls that it ever fetches ahead."""
        self._call_size = call_size
        self._concurrency = concurrency
        self._looks_across = looks_across
        self._may_grow = may_grow
        self._quick_calls = 0
        """The most calls to fetch ahead for a quick listener, at the size of the latest messages."""
        self._is_paused = False
        self._has_grown = False
        """Whether `calls` has exceeded the usual number since the listener last turned slow."""

    def grow(self, body_sizes: list[int]) -> None:
        """Let a quick listener fetch more, as far as there is room for bodies like those of the last fetch."""
        self._is_paused = False
        if self._may_grow:
            fitting = MAX_BYTES * len(body_sizes) // max(sum(body_sizes), 1)
            self._quick_calls = min(QUICK_PREFETCH, fitting) // self._call_size

    def shrink(self) -> None:
        """Fetch no more than usual, until the next `grow`."""
        self._is_paused = False
        self._quick_calls = 0

    def pause(self) -> None:
        """Fetch nothing ahead, until the next `grow` or `shrink`."""
        self._is_paused = True

    def calls(self, pace: float | None) -> int:
        """Return how many calls to fetch ahead, if one takes `pace` seconds. A new listener has no pace."""
        if self._is_paused:
            return 0

        usual = self._usual_calls if self._looks_across else calls_ahead(self._usual_calls, self._concurrency, pace)
        if not pace:
            return usual

        within_horizon = int(QUICK_HORIZON * self._concurrency / pace)
        quick = min(within_horizon, self._quick_calls)
        self._has_grown |= quick > usual
        return max(usual, quick)

    def has_turned_slow(self, pace: float | None) -> bool:
        """Return whether a listener that has fetched more than usual is now slow. It says so once for each change."""
        if not self._has_grown or calls_ahead(self._usual_calls, self._concurrency, pace) == self._usual_calls:
            return False

        self._has_grown = False
        return True
