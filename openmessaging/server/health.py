"""Checks of a node: readiness, certificates that expire, and event-loop lag."""

from __future__ import annotations

import asyncio
import shutil
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime

import msgspec

from openmessaging.broker.maintenance.disk_log import is_full
from openmessaging.broker.runner import Runner
from openmessaging.system import supervisor

BEAT = 0.5
"""Seconds between lag samples."""
_KEPT = 20
"""Samples kept: ten seconds' worth."""
EXPIRY_WARNING = 14 * 86400.0
EXPIRY_URGENT = 600.0
"""Seconds before its expiry from which a certificate is not relied on: it may not outlast a restart."""
_CERTIFICATES = {
    "certificate": "its certificate (tls.certificate)",
    "authority": "the authority of the nodes (authority_file)",
    "client_authority": "the authority of the clients (tls.client_authority)",
}


class HealthSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Thresholds beyond which `/readyz` returns 503."""

    disk_free_bytes: int = 64 << 20
    """The minimum free space on the store's disk, in bytes."""
    loop_lag: float = 2.0
    """The maximum lag of the event loop, in seconds, measured over the last ten seconds."""


class LagMonitor:
    """A task that measures event-loop lag, and calls `on_beat` after each sample."""

    def __init__(self, on_beat: Callable[[], object]) -> None:
        self._on_beat = on_beat
        self._lags: deque[float] = deque([0.0], maxlen=_KEPT)
        self._task: asyncio.Task[None] | None = None

    @property
    def lag(self) -> float:
        """Maximum lag in the last ten seconds, in seconds."""
        return max(tuple(self._lags))  # copied, because another thread may call this

    def start(self) -> None:
        """Start measuring."""
        self._task = supervisor.supervise("loop-lag", self._run)

    def stop(self) -> None:
        """Stop measuring."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            due = clock() + BEAT
            await asyncio.sleep(BEAT)
            self._lags.append(max(clock() - due, 0.0))
            self._on_beat()


class Health(msgspec.Struct, frozen=True):
    """The result of a readiness probe."""

    ready: bool
    reasons: list[str]
    """Why the node is not ready; empty if it is."""


def problems(
    section: HealthSection, *, draining: bool, runner: Runner | None, path: str, lag: float, stalled: float = 0.0
) -> dict[str, str]:
    """Return the reasons why a node is not ready, keyed by short name.

    Args:
        section: the thresholds.
        draining: whether the node is shutting down.
        runner: the store's runner; None if this node serves no store.
        path: the store's directory; empty if it is in memory.
        lag: event-loop lag, seconds.
        stalled: seconds for which the disk has not responded.
    """
    found = {"stopping": "it is stopping"} if draining else {}
    if runner is not None and runner.closed and not draining:
        found["closed"] = "the store is closed"
    failure = runner.failure if runner is not None else None
    if failure is not None:
        found["failed"] = f"the store is read-only until it is opened again: {failure.reason}"
    if stalled:
        found["stalled"] = f"the disk has not answered for {stalled:.0f} s"
    elif path:
        try:
            free = shutil.disk_usage(path).free
        except OSError as cause:
            found["gone"] = f"the directory of the store cannot be read: {cause.strerror}"
        else:
            if free < section.disk_free_bytes:
                found["low"] = f"the disk has {free:,} bytes left, the minimum is {section.disk_free_bytes:,}"
            if is_full(free, runner):
                found["full"] = f"the disk is full ({free:,} bytes left): sends may be refused until space is freed"
    if failing := supervisor.problems():
        found["background"] = "; ".join(failing)
    if lag >= section.loop_lag:
        found["late"] = f"the event loop was late by {lag:.1f} s"
    return found


class Expiring(msgspec.Struct, frozen=True):
    """A certificate that has expired or soon will. It makes no node unready, since all may have the same."""

    text: str
    urgent: bool
    next_step: str = "Replace the file; it is read again without a restart"


def expiring(expiries: Mapping[str, float], now: float) -> Iterator[Expiring]:
    """Yield the certificates to renew, given when each expires. Times are in seconds since 1970."""
    for use, expiry in expiries.items():
        if (left := expiry - now) < EXPIRY_WARNING:
            days = int(left // 86400)
            when = "has expired" if left <= 0 else f"expires in less than {f'{days + 1} days' if days else 'a day'}"
            at = datetime.fromtimestamp(expiry, UTC)
            yield Expiring(f"{_CERTIFICATES.get(use, use)} {when}, at {at:%Y-%m-%d %H:%M} UTC", left < EXPIRY_URGENT)
