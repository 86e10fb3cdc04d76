"""A process among the workers: its heartbeat, its claims on tasks, and the tasks that it runs.

To take a task, a member lists it in its heartbeat and reads the status table up to that heartbeat. If no other member
lists the task, it may run it: of two that try at once, the later one always sees the earlier.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING
from uuid import uuid4

from openmessaging.connectors.worker.assignment import conflicts
from openmessaging.connectors.worker.backlog import Backlogs
from openmessaging.connectors.worker.intervals import Intervals
from openmessaging.connectors.worker.store import Heartbeat, Report, Store, encode_entry
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.system import supervisor
from openmessaging.system.machine import pid_namespace

if TYPE_CHECKING:
    from openmessaging.connectors.worker.task import Task


class Member:
    """Runs the tasks that it claims. Its owner calls `beat` every `intervals.heartbeat`, or when `changed` is set."""

    def __init__(
        self,
        mq: AccessPoint,
        store: Store,
        name: str | None,
        *,
        assignable: bool,
        intervals: Intervals,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.id = f"{name or f'{socket.gethostname()}-{os.getpid()}'}-{uuid4().hex[:6]}"
        self.mq = mq
        self.store = store
        self.assignable = assignable
        self.intervals = intervals
        self.tasks: dict[str, Task] = {}
        self.others: dict[str, Heartbeat] = {}
        self.backlogs = Backlogs(store, intervals.backlog)
        self.changed = asyncio.Event()
        """Set when a task has ended."""
        self.preparing = asyncio.Lock()
        """Held by the task that creates queues and groups."""
        self._clock = clock
        self._seen: dict[str, tuple[int, float]] = {}
        self._reported: dict[str, bytes] = {}
        self._valid_until: float | None = None
        self._renewed = asyncio.Event()

    def rival(self, task: Task) -> str | None:
        """Another member whose claims keep a task from running here."""
        count = task.pipeline.tasks
        return next((name for name, other in self.others.items() if conflicts(task.key, count, other.claims)), None)

    async def beat(self, wanted: Iterable[list[Task]] = ()) -> None:
        """Write a heartbeat and the tasks' statuses, and start each wanted list of tasks of which nobody has any."""
        began = self._clock()
        evictions = await self.observe()
        if self.id not in self.store.heartbeats():
            self._abort(self.tasks.values())
        claims = {key: task.pipeline.tasks for key, task in self.tasks.items()}
        new = [
            tasks
            for tasks in wanted
            if not any(self.rival(task) or conflicts(task.key, task.pipeline.tasks, claims) for task in tasks)
        ]
        claims |= {task.key: task.pipeline.tasks for tasks in new for task in tasks}
        now_ms = time.time_ns() // 1_000_000
        heartbeat = Heartbeat(
            now_ms,
            claims,
            _MACHINE,
            os.getpid(),
            self.assignable,
            self.backlogs.latest,
            supervisor.problems(),
            supervisor.failure_counts(),
        )
        await self._write({**evictions, f"worker/{self.id}": encode_entry(heartbeat)})
        self.others = {name: other for name, other in self.store.heartbeats().items() if name != self.id}
        if self._has_lapsed():
            self._abort(task for task in self.tasks.values() if self.rival(task))
        self._valid_until = began + self.intervals.session
        self._renewed.set()
        for tasks in new:
            for task in () if any(map(self.rival, tasks)) else tasks:
                self.tasks[task.key] = task
                task.start()
        for table in (self.store.statuses, self.store.offsets, self.store.configs):
            await table.compact()

    async def confirm(self) -> None:
        """Wait while the last heartbeat is so old that others may have taken the tasks. If they have, those are
        cancelled. A task calls this before each write."""
        if self._has_lapsed():
            self._renewed.clear()
            await self._renewed.wait()

    async def wait(self, seconds: float, stop: asyncio.Event) -> None:
        """Sleep, but not beyond the end of a task or the moment at which `stop` is set."""
        events = [self.changed] if stop.is_set() else [self.changed, stop]
        waits = [asyncio.create_task(event.wait()) for event in events]
        try:
            await asyncio.wait(waits, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.changed.clear()
            for each in waits:
                each.cancel()

    async def leave(self) -> None:
        """Cancel the tasks that still run, and give up all claims."""
        await self.backlogs.close()
        for task in self.tasks.values():
            task.cancel()
        for task in self.tasks.values():
            await task.join()
        with suppress(OMSRuntimeException, TimeoutError):  # then the others evict this member
            async with asyncio.timeout(self.intervals.session):
                if self.store.statuses.values:
                    await self._write({f"worker/{self.id}": b""})

    async def observe(self) -> dict[str, bytes]:
        """Update `others`, and return the tombstones that evict the dead. No clocks of two machines are compared."""
        now = self._clock()
        await self.store.statuses.refresh()
        if self._has_lapsed():  # if the broker was down, nobody could write
            self._seen = {}
        before, self._seen, self.others, evictions = self._seen, {}, {}, {}
        for name, other in self.store.heartbeats().items():
            seen_ms, since = before.get(name, (0, now))
            if seen_ms != other.seen_ms:
                since = self._clock()
            if name == self.id:
                continue
            self._seen[name] = other.seen_ms, since
            if now - since > self.intervals.session or has_exited(other):
                evictions[f"worker/{name}"] = b""
            else:
                self.others[name] = other
        return evictions

    async def _write(self, entries: dict[str, bytes]) -> None:
        reports = {
            f"task/{key}": encode_entry(Report(task.revision, task.current_status(), task.unused))
            for key, task in self.tasks.items()
            if not task.fenced
        }
        changed = {key: report for key, report in reports.items() if report != self._reported.get(key)}
        await self.store.statuses.put(changed | entries)
        self._reported = reports

    def _has_lapsed(self) -> bool:
        return self._valid_until is not None and self._clock() > self._valid_until

    def _abort(self, tasks: Iterable[Task]) -> None:
        for task in tasks:
            task.fenced = True
            task.cancel()


def has_exited(heartbeat: Heartbeat) -> bool:
    """Whether a member was a process of this machine that is gone, so that nobody need wait for its session to end."""
    if heartbeat.machine != _MACHINE or os.name != "posix":
        return False
    try:
        os.kill(heartbeat.pid, 0)
    except OSError as failure:
        return isinstance(failure, ProcessLookupError)
    return False


_MACHINE = pid_namespace()
