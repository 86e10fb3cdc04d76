"""Logs a store's disk problems: once when they start and once when they end.

A disk call can block any thread indefinitely, so the checks have their own. `oms serve` has its own monitor, which also
reports to orchestrators (`openmessaging.server.disk_watch`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from openmessaging.broker import full_disk
from openmessaging.broker.maintenance.watch import describe
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system import Clock
from openmessaging.system.clock import Flag
from openmessaging.system.supervisor import SupervisedThread

_LOG = logging.getLogger("openmessaging.store")
CHECK_INTERVAL = 0.5
"""Seconds between checks."""
STALLED_AFTER = 1.0
"""Seconds without a response after which the disk counts as stalled."""
RECOVERED_AFTER = 10.0
"""Seconds without a problem before recovery is logged, so that intermittent stalls are logged once."""
FULL_BYTES = 8 << 20
"""With less free space than this, the next segment may not fit."""


class DiskLog:
    """The thread that monitors one store's disk.

    Args:
        directory: the store's, for the log.
        free_bytes: how much room its disk has. Raises OSError.
        runner: writes the log.
        clock: the time source.
    """

    def __init__(self, directory: str, free_bytes: Callable[[], int], runner: Runner, clock: Clock) -> None:
        self._directory = directory
        self._free_bytes = free_bytes
        self._runner = runner
        self._clock = clock
        self._failure: OMSRuntimeException | None = None
        self._turn: object | None = None
        self._since = 0.0
        """When the current flush was first seen."""
        self._logged: set[str] = set()
        self._seen = 0.0
        """When a problem was last seen."""
        self._wake = Flag()
        self._stopping = False
        self._thread = SupervisedThread("disk", self._run)

    def start(self) -> None:
        """Start the thread, unless it was started or stopped before."""
        if self._thread.ident is None and not self._stopping:
            self._thread.start()

    def stop(self) -> None:
        """Stop monitoring."""
        self._stopping = True
        self._thread.stop_restarting()
        self._wake.set()

    def _run(self) -> None:
        while not self._stopping:
            self.check()
            self._wake.wait(CHECK_INTERVAL)

    def check(self) -> None:
        """Check the disk and log any change."""
        self._runner.maintenance_watch.check()

        now = self._clock.monotonic()
        found = self._problems(now)
        for name, (level, text) in found.items():
            if name not in self._logged:
                _LOG.log(level, "%s", text)
                self._logged.add(name)
        if found:
            self._seen = now
        elif self._logged and now - self._seen >= RECOVERED_AFTER:
            _LOG.info("the disk of %s has recovered", self._directory)
            self._logged.clear()

    def _problems(self, now: float) -> dict[str, tuple[int, str]]:
        """Log level and text of the current problems, by name."""
        runner, where = self._runner, f"the disk of {self._directory}"
        before, self._failure = self._failure, runner.failure
        if before is not None and before is self._failure:  # a failure seen only once may be a rebuild in progress
            return {"failed": (logging.ERROR, describe(before))}
        turn = runner.current_flush
        if turn is None or turn != self._turn:
            self._turn, self._since = turn, now
        if now - self._since >= STALLED_AFTER:
            text = f"{where} has not answered for {now - self._since:.0f} s, and sends wait for it"
            return {"slow": (logging.WARNING, f"{text}. Check its health and what else uses it")}
        try:
            free = self._free_bytes()
        except OSError as cause:
            text = f"{where} cannot be read: {cause.strerror or cause}. Check the disk, then open the store again"
            return {"gone": (logging.ERROR, text)}
        if is_full(free, runner):
            text = f"{where} is full ({free:,} bytes left), and sends may be refused"
            return {"full": (logging.ERROR, f"{text}. Free space or let consumers catch up")}
        return {}


def is_full(free_bytes: int, runner: Runner | None) -> bool:
    """Whether a store with so much free space may refuse sends."""
    return free_bytes < FULL_BYTES + (full_disk.headroom(runner.local_log) if runner else 0)
