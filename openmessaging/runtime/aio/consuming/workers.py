"""What a dispatcher keeps of its workers, and of the listener calls that wait for them."""

from __future__ import annotations

from collections import deque

from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.primitives import Interruptible, Task, Visitor
from openmessaging.runtime.calls import Call
from openmessaging.runtime.interceptor import InterceptContext
from openmessaging.system.user_threads import ThreadCall

Unit = list[ReceivedMessage]
"""The messages of one listener call."""


class WorkerQueue:
    """Pending listener calls in order, each with the time it was fetched, and the number of workers running them."""

    __slots__ = ("is_blocked", "units", "workers")

    def __init__(self) -> None:
        self.units: deque[tuple[Unit, float]] = deque()
        self.workers = 0
        self.is_blocked = False
        """Whether an earlier call is in quarantine, which these must not overtake."""

    def last_unit(self, partition: int) -> Unit | None:
        """The newest waiting unit of a partition, if there is one."""
        for unit, _ in reversed(self.units):
            if unit[0].arrival.delivery.partition == partition:
                return unit
        return None


class Worker:
    """A task or thread that works off a worker queue."""

    __slots__ = (
        "backlog",
        "call",
        "contexts",
        "has_made_way",
        "is_abandoned",
        "part",
        "run_until",
        "since",
        "task",
        "thread",
        "threads",
        "unit",
        "visitor",
        "waits",
    )

    def __init__(self, backlog: WorkerQueue) -> None:
        self.backlog = backlog
        self.unit: Unit = []
        self.since = 0.0
        """When it took the unit."""
        self.run_until: float | None = None
        """When its run ends, if it is in one."""
        self.visitor = Visitor()
        self.call: Call | None = None
        """Set while the listener runs."""
        self.part: Unit = []
        """The messages of the call: the unit, or a part of a batch that failed."""
        self.contexts: list[InterceptContext] = []
        """Those of `part`."""
        self.threads: list[ThreadCall] = []
        """The threads that a cancelled coroutine was waiting for."""
        self.is_abandoned = self.has_made_way = False
        self.task: Task
        self.thread: int
        self.waits: Interruptible
