"""Logs the work that a store has dropped, and the messages that its limits have refused."""

from __future__ import annotations

import logging
from collections import Counter

from openmessaging.broker.bookkeeping import QUEUE_DELETED, Loss
from openmessaging.broker.runner import Runner
from openmessaging.model.driver.accounting import DropReason

_LOG = logging.getLogger("openmessaging.store")
INTERVAL = 60.0
"""The minimum number of seconds between two log lines about the same queue, group and reason."""

_CAUSES: dict[str, tuple[int, str]] = {
    DropReason.EXPIRED: (logging.WARNING, "they expired"),
    DropReason.RETENTION: (
        logging.WARNING,
        "of retention_age or retention_bytes. To refuse new messages instead, set max_backlog or max_backlog_bytes",
    ),
    DropReason.PURGED: (logging.INFO, "they were purged"),
    DropReason.SKIPPED: (logging.INFO, "a group was moved past them, or started after them"),
    DropReason.GROUP_DELETED: (logging.INFO, "their group was deleted"),
    QUEUE_DELETED: (logging.INFO, "their queue was deleted"),
}
"""The level and the explanation for each reason. What someone has just asked for is no warning."""


class LossLog:
    """Writes the lines, outside the store's lock. Called by one thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._unlogged: Counter[Loss] = Counter()
        self._refusals_logged: dict[str, int] = {}
        """By the name of a queue or namespace, its count of refused messages at its last line."""
        self._quiet_until: dict[Loss | str, float] = {}

        runner.engine.losses.clear()  # They come from the replay, and were logged when they happened.

    def write(self, *, everything: bool = False) -> None:
        """Log what is due, or with `everything` all that is left."""
        runner = self._runner
        with runner.lock:
            losses, runner.engine.losses = runner.engine.losses, Counter()
            refusals = {name: gauge.refused for name, gauge in runner.engine.gauges.items() if gauge.refused}

        now = runner.clock.monotonic()
        self._quiet_until = {key: until for key, until in self._quiet_until.items() if until > now and not everything}

        self._unlogged.update(losses)
        for loss in [each for each in self._unlogged if each not in self._quiet_until]:
            _log_loss(loss, self._unlogged.pop(loss))
            self._quiet_until[loss] = now + INTERVAL

        self._write_refusals(refusals, now)

    def _write_refusals(self, refusals: dict[str, int], now: float) -> None:
        logged = {name: count for name, count in self._refusals_logged.items() if count <= refusals.get(name, 0)}
        for name, count in refusals.items():
            new = count - logged.get(name, 0)
            if new and name not in self._quiet_until:
                _LOG.warning("%s refused %s message(s), because its backlog had reached its limit", name, f"{new:,}")
                logged[name] = count
                self._quiet_until[name] = now + INTERVAL

        self._refusals_logged = logged


def _log_loss(loss: Loss, count: int) -> None:
    level, cause = _CAUSES.get(loss.reason, (logging.WARNING, f"of {loss.reason}"))
    whose = f" of the group {loss.group}" if loss.group else ""
    _LOG.log(level, "%s dropped %s unsettled message(s)%s, because %s", loss.queue, f"{count:,}", whose, cause)
