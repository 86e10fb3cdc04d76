"""Finds a job among several groups, waits for its end, and cancels it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from openmessaging.app.jobs.group import GroupJobs, await_commits
from openmessaging.app.jobs.state import Job, JobState
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.system.attempts import Attempts, no_jitter


async def find(
    driver: Driver, groups: Sequence[GroupJobs], job_id: str, kind: Any = Any, wait: float = 0.0
) -> Job[Any]:
    """Look a job up, for up to `wait` seconds until it has ended.

    Raises OMSRuntimeException 1418 if several groups have it, and as `GroupJobs.find`.
    """
    return (await find_with_group(driver, groups, job_id, kind, wait))[1]


async def find_with_group(
    driver: Driver, groups: Sequence[GroupJobs], job_id: str, kind: Any = Any, wait: float = 0.0
) -> tuple[GroupJobs | None, Job[Any]]:
    """As `find`, with the group that has the job unless it is unknown."""
    attempts = Attempts(wait, first=0.005, draw=no_jitter)
    while found := await locate(driver, groups, job_id, kind):
        if len(found) > 1:
            names = " and ".join(each.group for each, _ in found)
            raise bad_argument(f"the groups {names} each run the job {job_id}", next_step="Name one", field="group")
        [(group, job)] = found
        if job.ended or not await attempts.pause():
            return group, await group.with_details(job)
        groups = [group]
    return None, Job(job_id, JobState.UNKNOWN)


async def cancel(driver: Driver, producer: Producer, groups: Sequence[GroupJobs], job_id: str) -> bool:
    """Cancel a job in each group where it has not ended; return whether any group has it cancelled."""
    cancelled = False
    for group, job in await locate(driver, groups, job_id, bytes):
        if not job.ended:
            await group.cancel(producer, job_id)
            job = await group.find(job_id, bytes)
        cancelled |= job.state in (JobState.CANCELLED, JobState.RUNNING)
    return cancelled


async def locate(
    driver: Driver, groups: Sequence[GroupJobs], job_id: str, kind: Any
) -> list[tuple[GroupJobs, Job[Any]]]:
    """The groups that know a job, with its state in each."""
    if len({each.queue for each in groups}) > 1:  # spare the backlogs of the other queues
        queues = {each.queue for each in groups if await each.has_record(job_id)}
        groups = [each for each in groups if each.queue in queues] or groups
    if found := await _known(groups, job_id, kind):
        return found
    # A job moves from the delayed messages to its queue, and on to the records or the dead letters. It may have moved
    # between two reads, or its new place may not be readable yet: an empty commit waits for that.
    await await_commits(driver)
    return await _known(groups, job_id, kind)


async def _known(groups: Sequence[GroupJobs], job_id: str, kind: Any) -> list[tuple[GroupJobs, Job[Any]]]:
    found = {}
    for group in groups:
        job = await group.find(job_id, kind)
        if job.state is JobState.UNKNOWN and (target := await group.moved_to(job_id)):
            group = target
            job = await target.find(job_id, kind)

        if job.state is not JobState.UNKNOWN:
            found[group.stem] = group, job
    return list(found.values())
