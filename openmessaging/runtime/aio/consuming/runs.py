"""Runs: a worker whose listener is quick and runs in a thread takes one waiting message after another.

Within a run, the worker wakes neither the event loop nor the fetcher, and the finished messages are acknowledged
together. Each call still has its own time limit, context and interceptors.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, by_lease
from openmessaging.runtime.aio.consuming.workers import Unit, Worker
from openmessaging.runtime.aio.primitives import Alarm
from openmessaging.runtime.interceptor import logger

RUN_SECONDS = 0.005
"""The time after which a run takes no more messages, and those that it has finished are acknowledged."""


class Runs:
    """The runs of one dispatcher. When `alarm` rings, it calls `end`, so that no message waits for a slow call."""

    def __init__(self, alarm: Alarm) -> None:
        self._alarm = alarm
        self.finished: deque[ReceivedMessage] = deque()
        """The messages that wait for their acknowledgement. Any thread may append to it."""
        self._acknowledging = threading.Lock()

    def begin(self, worker: Worker, time_limit: float) -> None:
        """Begin a run with the unit that a worker has just taken. Called under the dispatcher's mutex."""
        # A thread cannot set the alarm, so it must ring before any call of the run can reach its time limit.
        worker.run_until = worker.since + min(RUN_SECONDS, time_limit)
        worker.visitor.may_stay = True
        self._alarm.ring_by(worker.run_until)

    def end(self, workers: Iterable[Worker]) -> None:
        """End the runs of workers, whose current calls go on, and acknowledge what is finished."""
        for worker in workers:
            if worker.run_until is not None:
                worker.visitor.recall()
                worker.run_until = None

        with self._acknowledging:  # Whoever flushes next must not overtake another thread that is here.
            if count := len(self.finished):
                acknowledge([self.finished.popleft() for _ in range(count)])


def is_quick(pace: float | None) -> bool:
    """Return whether several calls fit into a run, if one takes `pace` seconds. A new listener has no pace."""
    return pace is not None and pace < RUN_SECONDS


def acknowledge(unit: Unit) -> None:
    """Acknowledge the messages that the listener has not settled itself. A failure is only logged."""
    for lease, offsets in by_lease(unit):
        try:
            if len(offsets) == 1:
                if offsets[0] in lease.pending:
                    lease.ack_one(offsets[0])
            elif unsettled := [offset for offset in offsets if offset in lease.pending]:
                # With none, a listener that has settled the last may hold the lease's lock and wait for the event loop.
                lease.ack(unsettled)
        except OMSRuntimeException as failure:
            logger.warning("a message will be delivered again: %s", failure)
