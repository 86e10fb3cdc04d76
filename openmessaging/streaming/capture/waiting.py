"""How readers wait for a table that is being copied."""

from __future__ import annotations

import logging
import time

from openmessaging.connectors.manifest import NoticeKind
from openmessaging.model.errors import bad_argument
from openmessaging.streaming.capture.completeness import Problem, pending_copy
from openmessaging.streaming.capture.manifests import Manifests

logger = logging.getLogger("openmessaging.streaming")

PATIENCE = 15.0
"""Seconds without progress after which a copy counts as stalled."""
CATCH_UP_PATIENCE = 300.0
"""Seconds for which a window waits for a capture that is catching up."""
_LIMITS = {NoticeKind.STOPPED: PATIENCE, NoticeKind.CATCHING_UP: CATCH_UP_PATIENCE}
_POLL = 0.2


class CopyPending(Exception):
    """A table cannot be read before its copy has ended."""

    def __init__(self, queue: str, table: str, problem: Problem, *, is_stalled: bool = False) -> None:
        super().__init__(f"the copy of {table or 'a table'} to {queue}")
        self.table = table
        self.cure = problem.cure
        self.is_stalled = is_stalled


class BacklogPending(CopyPending):
    """A table lacks changes that its capture is expected to deliver soon."""

    def __init__(self, queue: str, pipeline: str) -> None:
        super().__init__(queue, "", pending_copy(pipeline))
        self.args = (f"the pipeline {pipeline} to bring {queue} up to date",)


class BacklogTimer:
    """Limits the wait for the captures of a queue. One that is stopped may be about to start, as in a deploy."""

    def __init__(self, queue: str, manifests: Manifests) -> None:
        self._queue = queue
        self._manifests = manifests
        self._deadlines: dict[tuple[str, NoticeKind], float] = {}

    def check(self, now: float) -> set[str]:
        """Raise BacklogPending while a capture has time to catch up. Return the pipelines whose time is over."""
        behind = [(pipeline, kind) for kind in _LIMITS for pipeline in self._manifests.pipelines_with(kind)]
        if not behind:  # not sooner, or a capture that keeps restarting would be waited for without end
            self._deadlines.clear()

        for pipeline, kind in behind:
            if now < self._deadlines.setdefault((pipeline, kind), now + _LIMITS[kind]):
                raise BacklogPending(self._queue, pipeline)
        return {pipeline for pipeline, _ in behind}


class StallTimer:
    """Tells when a value has stayed the same for `patience` seconds."""

    def __init__(self, patience: float = PATIENCE) -> None:
        self._patience = patience
        self._progress: object = object()
        self._since = 0.0

    def is_stalled(self, progress: object, now: float) -> bool:
        """Note the value at a monotonic time, and return whether it has stalled."""
        if progress != self._progress:
            self._progress, self._since = progress, now
        return now - self._since >= self._patience


def check_has_started(queue: str, manifests: Manifests, timer: StallTimer, now: float) -> None:
    """Raise CopyPending if a pipeline has announced a copy to a queue, and has not begun it."""
    if pipeline := manifests.starting:
        raise CopyPending(queue, "", pending_copy(pipeline), is_stalled=timer.is_stalled(pipeline, now))


def wait_for_copy(pending: CopyPending, manifests: Manifests, patience: float) -> None:
    """Block until a copy has ended.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) after `patience` seconds without progress.
    """
    manifests.refresh()
    if manifests.starting or manifests.copying:
        logger.warning("Waiting for %s to end", pending)

    timer = StallTimer(patience)
    while manifests.starting or any(each.table == pending.table for each in manifests.copying):
        if timer.is_stalled(manifests.progress, time.monotonic()):
            text = f"{pending} has not ended, and has made no progress for {patience:g} s"
            raise bad_argument(text, next_step=pending.cure) from None

        time.sleep(_POLL)
        manifests.refresh()
