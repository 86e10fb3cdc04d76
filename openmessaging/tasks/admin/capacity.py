"""Compares the jobs that could start in each queue with the slots of its workers."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.jobs.types import Intervals, JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.presence import WorkerInfo, are_workers_listed
from openmessaging.tasks.store.interface import JobFilter, JobQueue

_MINUTE_MS = 60_000
_RETRIES = 200
"""How many retrying jobs of a queue are read to tell how many are due."""


class QueueCapacity(msgspec.Struct, rename="camel"):
    """The work of one queue, and the workers that there are for it."""

    queue: str
    """The queue's full name."""
    group: str | None
    """The workers' consumer group, or null until a worker has started."""
    workers: int | None
    """The number of connected workers, or null if the system cannot tell."""
    slots: int | None
    """How many jobs they can run at once, or null unless all of them say so. Workers of 0.5.0 do not."""
    used_slots: int
    """How many of those slots have a job, also one of another queue that shares them."""
    ready: int | None = None
    """The jobs that neither run nor wait for a delay or a back-off. Null if you may not see the group. Of more than 200
    retrying jobs, the share that is due is an estimate."""
    paused: bool = False
    """Whether the group is paused."""
    ended_last_minute: int | None = None
    """The jobs that have become done or failed within the last minute, or null if the system cannot count them."""


async def capacity_by_queue(catalog: Catalog, workers: Sequence[WorkerInfo]) -> list[QueueCapacity]:
    """Describe each queue with jobs. `workers` are those of `list_workers`. Raises as `Catalog.queues`."""
    are_listed = await are_workers_listed(catalog)

    found = []
    for queue in await catalog.queues():
        capacity = _of_workers(queue, workers, are_listed=are_listed)
        with suppress(OMSDestinationException, OMSSecurityException, OMSUnsupportException):
            await _add_backlog(catalog, queue, capacity)
        with suppress(OMSDestinationException, OMSSecurityException, OMSUnsupportException):
            capacity.ended_last_minute = await _count_ended(catalog, queue)
        found.append(capacity)

    return sorted(found, key=lambda each: (each.queue, each.group or ""))


def _of_workers(queue: JobQueue, workers: Sequence[WorkerInfo], *, are_listed: bool) -> QueueCapacity:
    serving = [worker for worker in workers if queue in worker.reports]
    reports = [report for worker in serving if (report := worker.reports[queue])]
    running = sum(worker.jobs_in(queue) for worker in workers)

    # A listener does not announce itself, and neither does a worker whose account may not.
    has_unlisted_worker = not are_listed or running > sum(worker.jobs_in(queue) for worker in serving)
    if has_unlisted_worker and not serving:
        return QueueCapacity(queue.name, queue.group, None, None, running)
    if len(reports) < len(serving):
        return QueueCapacity(queue.name, queue.group, len(serving), None, running)

    slots = sum(report.slots for report in reports)
    used_slots = sum(worker.used_slots_of(queue) for worker in serving)
    return QueueCapacity(queue.name, queue.group, len(serving), slots, used_slots)


async def _add_backlog(catalog: Catalog, queue: JobQueue, capacity: QueueCapacity) -> None:
    driver = await catalog.access_point.get_driver()
    try:
        group = await driver.describe_group(queue.name, queue.group_name)
    except OMSDestinationException:  # No worker has ever run.
        capacity.ready = (await driver.describe_queue(queue.name)).messages
        return

    capacity.ready = max(group.lag - group.in_flight - group.retrying, 0)
    capacity.paused = group.paused
    if capacity.slots:  # A short job may end before it is listed as running, but it is in flight meanwhile.
        capacity.used_slots = max(capacity.used_slots, min(group.in_flight, capacity.slots))

    if group.retrying and await are_workers_listed(catalog):  # Other systems do not tell when a retry is due.
        capacity.ready += await _count_due_retries(catalog, queue, group.retrying)


async def _count_due_retries(catalog: Catalog, queue: JobQueue, retrying: int) -> int:
    """Count the jobs whose back-off is over. A group's figures do not tell them from those that still wait."""
    store = await catalog.store()
    page = await store.page(queue, JobFilter(JobState.RETRYING, limit=_RETRIES))

    now = now_ms()
    are_due = [row.retry_ms <= now for row in page.jobs]
    if not page.more or not are_due:
        return sum(are_due)

    # The unread jobs have failed before all of these, so they are most like the older half.
    older_half = are_due[len(are_due) // 2 :]
    unread = max(retrying - len(are_due), 0)
    return sum(are_due) + unread * sum(older_half) // len(older_half)


async def _count_ended(catalog: Catalog, queue: JobQueue) -> int:
    last_minute = Intervals(now_ms() - _MINUTE_MS, _MINUTE_MS, 1)
    store = await catalog.store()
    return sum(each.count for each in await store.timeline(queue, last_minute))
