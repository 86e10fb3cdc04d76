"""Reports to the server which messages are being processed, so that their attempts count if this process dies.

Each delivery says how soon to report. Usually a few milliseconds later is enough, and one frame covers many messages.
At startup, after a crash and for redeliveries, each message is reported before the application gets it, since it might
crash the process immediately.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from openmessaging.model.driver.in_flight import LeaseProgress
from openmessaging.system.loops import runs_here
from openmessaging.transport.connection import MOMENT
from openmessaging.wire import Kind, Started
from openmessaging.wire.bodies import AT_ONCE, NEVER

if TYPE_CHECKING:
    from openmessaging.drivers.oms.channel import Channel

DONE = (1 << 63) - 1
"""A sentinel greater than any offset."""


class InFlightTracker:
    """Tracks a subscription's messages in flight; see `openmessaging.model.driver.in_flight`. Thread-safe.

    Args:
        channel: the channel to the server.
        settle: sends pending settlements. Called before each report, so finished messages do not count as in flight.
    """

    def __init__(self, channel: Channel, settle: Callable[[], object]) -> None:
        self.urgency = NEVER
        """How soon the server wants reports for the last fetch."""
        self._channel = channel
        self._settle = settle
        self._loop = asyncio.get_running_loop()
        self._unreported: dict[int, _Bounds] = {}
        self._reported: WeakValueDictionary[int, _Bounds] = WeakValueDictionary()
        """The reported leases, for as long as the consumer keeps their callbacks."""
        self._has_reported = False
        self._throttled = False
        """Whether a report was just sent, so that changes wait for the next one."""

    @property
    def reports_each(self) -> bool:
        """Whether each message must be reported before the application gets it."""
        return self.urgency == AT_ONCE

    def fetched(self, lease_id: int) -> Callable[[int, int], None] | None:
        """Register a new lease. Returns its progress callback, or None if the server wants no reports."""
        return None if self.urgency == NEVER else _Bounds(self, lease_id)

    def started(self) -> list[tuple[int, int, int]] | None:
        """The reports to repeat on a new connection; None if the consumer has never made one."""
        if not self._has_reported:
            return None
        return [(bounds.lease_id, bounds.first, bounds.end) for bounds in self._reported.values()]

    def repeat_gaps(self) -> None:
        """Report the skipped offsets again after a reconnect, because `started` returns only the ranges."""
        for bounds in list(self._reported.values()):
            if bounds.skipped:
                self.note(bounds)

    def note(self, bounds: _Bounds) -> None:
        """Schedule a report."""
        self._unreported[bounds.lease_id] = bounds
        if not self._throttled:
            self._throttled = True
            if runs_here(self._loop):
                self._report_periodically()
            else:
                self._loop.call_soon_threadsafe(self._report_periodically)

    def forget(self, bounds: _Bounds) -> None:
        """Stop tracking a finished lease. If it was reported, settle it now: the next message may crash the process."""
        self._unreported.pop(bounds.lease_id, None)
        if not bounds.reported:
            return
        if runs_here(self._loop):
            self._settle()
            if self._channel.link is not None:
                self._channel.link.flush()
        else:
            asyncio.run_coroutine_threadsafe(self.reported(), self._loop).result()

    async def reported(self) -> None:
        """Wait until all reports and settlements so far would reach the server even if this process died."""
        self._settle()
        self._report()
        link = self._channel.link or self._channel.draining
        if link is not None:
            await link.sent()

    def _report_periodically(self) -> None:
        self._throttled = False
        if self._unreported:  # checked after the reset: another thread may have added one
            self._throttled = True
            self._loop.call_later(MOMENT, self._report_periodically)  # First, so that a failure does not end the chain.
            self._report()

    def _report(self) -> None:
        """Send pending reports, or keep them for the next connection."""
        link = self._channel.link or self._channel.draining
        if link is None:
            return
        leases = []
        skipped = []
        while self._unreported:  # other threads may add to it
            _, bounds = self._unreported.popitem()
            if not bounds.reported:
                bounds.reported = True
                self._reported[bounds.lease_id] = bounds
            leases.append((bounds.lease_id, bounds.first, bounds.end))

            # Another thread sets the skipped offsets before it widens the range, so they must be read after the range.
            if offsets := bounds.skipped:
                skipped.append((bounds.lease_id, offsets))

        if leases:
            self._has_reported = True
            self._settle()
            link.put_first()  # RECEIVED must arrive first, so the server knows which client has these messages
            link.send_frame(Kind.STARTED, 0, Started(leases, skipped).encoded())
            link.flush()


class _Bounds(LeaseProgress):
    """The range of a lease's offsets that is in flight."""

    __slots__ = ("__weakref__", "end", "first", "lease_id", "reported", "skipped", "tracker")

    def __init__(self, tracker: InFlightTracker, lease_id: int) -> None:
        self.tracker = tracker
        self.lease_id = lease_id
        self.reported = False
        self.first = self.end = 0
        self.skipped: list[int] = []

    def skip(self, offsets: Collection[int]) -> None:
        """See `LeaseProgress.skip`."""
        self.skipped = sorted(offsets)

    def __call__(self, first: int, end: int) -> None:
        if first == DONE:
            self.tracker.forget(self)
        else:
            self.first, self.end = first, end
            self.tracker.note(self)
