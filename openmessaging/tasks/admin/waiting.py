"""Says what a job is waiting for. The reasons are looked up when someone asks, and nothing is stored for them."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

import msgspec

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.call import GROUP, MAX_AFTER, JobAddress, TaskCall, read_call_or_empty
from openmessaging.model.jobs.drops import is_dropped
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.model.spi import GroupInfo
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.job import shown_due_ms
from openmessaging.tasks.presence import connected_workers
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.interface import JobQueue

WaitKind = Literal["time", "debounce", "retry", "postponed", "step", "task", "limit", "pause", "worker", "turn"]

_CANNOT_TELL = (OMSDestinationException, OMSSecurityException, OMSUnsupportException)
"""A job is still shown if its account or its system cannot answer one of the questions here."""
_UNFINISHED = (JobState.WAITING, JobState.RUNNING, JobState.RETRYING)


class WaitReason(msgspec.Struct, frozen=True):
    """One thing that a job is waiting for."""

    kind: WaitKind
    text: str
    """The words that follow "waiting for"."""
    until_ms: int | None = None
    job: JobAddress | None = None
    """The job that has to end first."""


async def wait_reasons(catalog: Catalog, queue: JobQueue, job: JobRecord) -> list[WaitReason]:
    """Return all that keeps a job from starting now. The list is empty unless it is waiting or retrying."""
    if job.state not in (JobState.WAITING, JobState.RETRYING):
        return []

    call = read_call_or_empty(job.call)
    reasons = await _earlier_steps(catalog, queue, call) + _own_reasons(job, call)
    if not reasons and job.task == GROUP:
        reasons.append(WaitReason("step", "the members of its group"))
    if not reasons:
        with suppress(*_CANNOT_TELL):
            reasons += await _previous_run(catalog, queue, job, call)
        with suppress(*_CANNOT_TELL):
            reasons += await _limit(catalog, queue, job, call)

    group = await _describe_group(catalog, queue)
    if group is not None and group.paused:
        reasons.append(WaitReason("pause", f"its paused group {group.name} to be resumed"))
    with suppress(*_CANNOT_TELL):
        if await _lacks_worker(catalog, queue, job, group):
            reasons.append(WaitReason("worker", "a worker: none is known to serve its queue"))

    return reasons or [_turn(group)]


async def task_of_a_member(catalog: Catalog, queue: JobQueue, group_call: bytes) -> str | None:
    """Return the task of one of the jobs that a group waits for, or None if none of them can be found."""
    addresses = list(read_call_or_empty(group_call).after)
    seen = set()
    while addresses:
        address = addresses.pop()
        if address in seen:
            continue
        seen.add(address)

        member = await _find_step(catalog, queue, address)
        if member is None:
            continue
        if member.task != GROUP:
            return member.task
        addresses += read_call_or_empty(member.call).after

    return None


def _own_reasons(job: JobRecord, call: TaskCall) -> list[WaitReason]:
    if job.state is JobState.RETRYING:
        is_due = 0 < job.retry_ms <= now_ms()
        return [] if is_due else [WaitReason("retry", f"attempt {job.attempt + 1}", job.retry_ms or None)]

    if job.error:  # A worker has put it off, and said why.
        return [WaitReason("task", f"a worker that can run it. The last one said: {job.error}")]
    if job.retry_ms > now_ms():
        return [WaitReason("postponed", "the time to which it has postponed itself", job.retry_ms)]

    due_ms = shown_due_ms(job)
    if due_ms <= now_ms():
        return []
    if call.burst is not None:
        return [WaitReason("debounce", "its debounce: a further enqueue delays it again", due_ms)]
    return [WaitReason("time", "the time to which it was delayed", due_ms)]


async def _find_step(catalog: Catalog, queue: JobQueue, address: JobAddress) -> JobRecord | None:
    store = await catalog.store()
    try:
        found = await store.get([queue.sibling(address.queue)], address.id)
    except _CANNOT_TELL:
        return None
    return next((job for job in found.values() if not is_dropped(job)), None)


async def _earlier_steps(catalog: Catalog, queue: JobQueue, call: TaskCall) -> list[WaitReason]:
    reasons = []
    for address in call.after[:MAX_AFTER]:
        step = await _find_step(catalog, queue, address)
        if step is None:
            reasons.append(WaitReason("step", "an earlier step that cannot be found", job=address))
        elif step.state in _UNFINISHED:
            reasons.append(WaitReason("step", f"the step {step.task}, which is {step.state}", job=address))
    return reasons


async def _previous_run(catalog: Catalog, queue: JobQueue, job: JobRecord, call: TaskCall) -> list[WaitReason]:
    if call.burst is None or queue.group is None:
        return []

    store = await catalog.store()
    holder = await store.enqueue(queue, Changes(), JobConditions(call.burst.run_key))  # This only looks.
    if holder is None or holder == job.id:
        return []
    return [WaitReason("debounce", "the end of the previous job with its key", job=JobAddress(holder, queue.name))]


async def _limit(catalog: Catalog, queue: JobQueue, job: JobRecord, call: TaskCall) -> list[WaitReason]:
    if job.task is None or queue.group is None:
        return []

    store = await catalog.store()
    usage = await store.limit_usage(queue, job.task, call.key)
    if usage is None:
        return []

    limit = usage.limit
    owner = f"its key {call.key}" if limit.by_key else "its task"
    reasons = []
    if 0 < limit.concurrency <= usage.running:
        reasons.append(WaitReason("limit", f"the limit of {owner}: {usage.running} of {limit.concurrency} running"))
    if usage.next_start_ms:
        text = f"the rate limit of {owner}: {limit.starts} in {limit.period_ms / 1000:g} s"
        reasons.append(WaitReason("limit", text, usage.next_start_ms))
    return reasons


async def _describe_group(catalog: Catalog, queue: JobQueue) -> GroupInfo | None:
    driver = await catalog.access_point.get_driver()
    try:
        return await driver.describe_group(queue.name, queue.group_name)
    except _CANNOT_TELL:
        return None


async def _lacks_worker(catalog: Catalog, queue: JobQueue, job: JobRecord, group: GroupInfo | None) -> bool:
    if queue.group is None:
        return True

    # Listeners, and older workers on PostgreSQL and Redis, do not announce themselves.
    is_being_served = group is not None and group.in_flight > 0
    if job.call is None or is_being_served:
        return False
    return await connected_workers(catalog, [queue]) == []


def _turn(group: GroupInfo | None) -> WaitReason:
    if group is None:
        return WaitReason("turn", "its turn")

    text = f"its turn: the queue has {group.lag:,} unfinished, of which {group.in_flight:,} running"
    if group.rate_limit is not None:
        text += f", and is limited to {group.rate_limit:g} a second"
    return WaitReason("turn", text)
