"""A worker's side of debouncing: it ends the burst of a job, and gives the job its newest arguments.

A waiting job holds the unique key of its burst, so further enqueues only replace its call. Before it runs, it exchanges
that key for a second one. The next enqueue then makes a new job, which waits until the second key is free.
"""

from __future__ import annotations

from msgspec.structs import replace

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.jobs.call import Burst, read_debounced_call
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.changes import Changes
from openmessaging.tasks.store.interface import JobQueue, JobStore
from openmessaging.tasks.worker.claimed import ClaimedJob

_SHORTEST_PAUSE = 0.25
_LONGEST_PAUSE = 30.0
"""A job whose predecessor has not ended asks again after a tenth of its wait so far, within these seconds."""


async def end_burst(store: JobStore, queue: JobQueue, job: ClaimedJob, burst: Burst) -> float:
    """Make a job with its newest call ready to run, and return 0. If it has to wait, return for how many seconds."""
    time_left = seconds_until_due(job, burst)
    if time_left > 0:
        return time_left

    if not await _exchange_keys(store, queue, job.id, burst):
        overdue = -time_left
        return min(max(overdue / 10, _SHORTEST_PAUSE), _LONGEST_PAUSE)

    await take_newest_call(store, queue, job)  # An enqueue may have come just before the exchange.
    return 0.0


def seconds_until_due(job: ClaimedJob, burst: Burst) -> float:
    """Return how long a burst goes on without another enqueue, which is negative once it is over."""
    return (min(job.call.due_ms, burst.until_ms) - now_ms()) / 1000


async def take_newest_call(store: JobStore, queue: JobQueue, job: ClaimedJob) -> None:
    """Give a debounced job the arguments and options of its newest enqueue."""
    first = job.call
    record = (await store.get([queue], job.id)).get(queue)
    if record is None or not record.call:
        return

    if newest := read_debounced_call(record.call):
        job.set_call(replace(newest, notes=first.notes, burst=first.burst, key=first.key))


async def _exchange_keys(store: JobStore, queue: JobQueue, job_id: str, burst: Burst) -> bool:
    """Take the key of the run and free that of the burst. Returns False if that is not possible yet."""
    changes = Changes(
        locks=[(queue.name, unique_lock_key(burst.run_key, job_id))],
        freed=[(queue.name, unique_lock_key(burst.key, job_id))],
    )
    try:
        holder = await store.enqueue(queue, changes, JobConditions(burst.run_key))
    except OMSRuntimeException as failure:
        if failure.kind != ErrorKind.BUSY:  # An open transaction is adding to the burst.
            raise
        return False

    return holder in (None, job_id)
