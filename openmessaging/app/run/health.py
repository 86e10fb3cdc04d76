"""What `App.health` returns."""

from __future__ import annotations

import msgspec


class Health(msgspec.Struct, frozen=True):
    """The result of liveness and readiness checks."""

    live: bool
    """False if a restart may help. It stays True while only the broker is down.

    A restart may help if a listener, service or route has stopped receiving, if a call cannot be stopped, or if a
    background task keeps failing.
    """
    ready: bool
    """Whether all listeners, services and routes are receiving, and can store their results and dead letters,
    and all schedules have started."""
    reasons: list[str]
    """The current problems; empty when healthy."""
