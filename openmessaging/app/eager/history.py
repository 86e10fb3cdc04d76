"""`JobHistory`: the state of an app's eager jobs, which their handles read."""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from openmessaging.model.jobs.operations import id_in_use
from openmessaging.model.jobs.types import ENDED, JobRecord, JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.listener import ListenerContext
from openmessaging.tasks.store.interface import JobQueue

MAX_JOBS = 10_000
MAX_BYTES = 32 << 20
"""Beyond either limit, the jobs that have ended first are forgotten."""
_POLL_INTERVAL = 0.02


@dataclass
class EagerJob:
    """A job in the history."""

    queue: JobQueue
    record: JobRecord
    unique: str = ""
    workflow: Sequence[str] = ()
    """The ids of all jobs in its chain or group, if it has one."""
    is_cancelled: bool = False
    context: ListenerContext | None = None
    """That of its running attempt."""
    size: int = 0
    """The bytes of its record, once it has ended."""

    def cancel(self) -> None:
        """Keep the job from beginning, and stop its running attempt."""
        self.is_cancelled = True
        if context := self.context:
            context.cancel()


class JobHistory:
    """The jobs that wait or run, and the latest that have ended. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._live: dict[str, EagerJob] = {}
        self._ended: OrderedDict[str, EagerJob] = OrderedDict()
        self._bytes = 0

    def get(self, job_id: str) -> EagerJob | None:
        """Return a job, or None if it is unknown or forgotten."""
        with self._lock:
            return self._live.get(job_id) or self._ended.get(job_id)

    def add(self, jobs: list[EagerJob]) -> str | None:
        """Add jobs, or return the id of the one that holds their unique key. Raises for the id of a live job.

        The id of an ended job is free again, so that two tests can choose the same.
        """
        with self._lock:
            for job in jobs:
                if holder := self._holder_of(job.unique):
                    return holder
                if other := self._live.get(job.record.id):
                    raise id_in_use(other.record.id, other.record.state)

            for job in jobs:
                self._forget(job.record.id)
                self._live[job.record.id] = job
        return None

    def end(self, job: EagerJob, state: JobState) -> None:
        """Give a job its final state, and forget the oldest ones that no longer fit."""
        job.record.ended_ms = now_ms()
        job.record.state = state
        job.context = None
        job.size = len(msgspec.msgpack.encode(job.record))

        with self._lock:
            self._ended[job.record.id] = self._live.pop(job.record.id)
            self._bytes += job.size
            while len(self._ended) > MAX_JOBS or (self._bytes > MAX_BYTES and len(self._ended) > 1):
                self._forget(next(iter(self._ended)))

    async def find(self, job_id: str, wait: float) -> tuple[JobQueue | None, JobRecord]:
        """Return as `JobClient.find`. It waits only for a job that another thread or coroutine still runs."""
        job = self.get(job_id)
        if job is None:
            return None, JobRecord(job_id, JobState.UNKNOWN)

        while wait > 0 and job.record.state not in ENDED:
            await asyncio.sleep(_POLL_INTERVAL)
            wait -= _POLL_INTERVAL
        return job.queue, job.record

    def cancel(self, job_id: str) -> bool:
        """Ask a job or a whole workflow to stop, or not to begin. Returns False if it is done, failed or unknown."""
        job = self.get(job_id)
        if job is None or job.record.state in (JobState.DONE, JobState.FAILED):
            return False

        is_whole_workflow = bool(job.workflow) and job.workflow[-1] == job_id
        for each in map(self.get, job.workflow if is_whole_workflow else [job_id]):
            if each is not None:
                each.cancel()

        return True

    def _holder_of(self, unique: str) -> str | None:
        if not unique:
            return None

        holders = (job_id for job_id, job in self._live.items() if job.unique == unique and not job.is_cancelled)
        return next(holders, None)

    def _forget(self, job_id: str) -> None:
        if job := self._ended.pop(job_id, None):
            self._bytes -= job.size
