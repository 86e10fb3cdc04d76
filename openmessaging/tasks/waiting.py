"""Waits for a job from inside another, and keeps the worker informed so that it can detect a deadlock."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.context import Operation, WorkerLink
from openmessaging.tasks.job import Job

_INTERVAL = 1.0
"""Seconds between two reports. A shorter wait is never reported."""


async def wait_in_job(find: Callable[[float], Awaitable[Job[Any]]], timeout: float, link: WorkerLink) -> Job[Any]:
    """Return what `find(timeout)` would, and report the wait to the worker meanwhile."""
    now = asyncio.get_running_loop().time
    deadline = now() + timeout

    def is_over(job: Job[Any]) -> bool:
        return job.ended or job.state is JobState.UNKNOWN or now() >= deadline

    job = await find(min(timeout, _INTERVAL))
    if is_over(job):
        return job

    try:
        while not is_over(job):
            await _tell(link, "report_wait", job.id, job.queue, job.state is JobState.RUNNING)
            job = await find(min(max(deadline - now(), 0.0), _INTERVAL))
    finally:
        await _tell(link, "end_wait", job.id)
    return job


async def _tell(link: WorkerLink, operation: Operation, *arguments: Any) -> None:
    # The link fails in a job's own fork and in a thread that has outlived its job, but both may still wait.
    await asyncio.gather(link.acall(operation, *arguments), return_exceptions=True)
