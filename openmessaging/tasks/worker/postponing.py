"""How a job postpones itself where the broker's count of deliveries is the count of its attempts.

Most stores simply hold the job's message back. Here that would use up an attempt, so the worker replaces the message:

1. A waiting copy says until when the job waits. Whoever gets it earlier returns it with the rest of the delay.
2. Whoever gets it later replaces it with a fresh copy, whose deliveries count from 1.

Both copies say how many attempts the job had used. `spec/tasks.md` describes the two properties.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING

from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.jobs.types import ClaimStatus
from openmessaging.model.message import Message
from openmessaging.model.timing import MAX_SECONDS
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.worker.claimed import ClaimedJob

if TYPE_CHECKING:
    from openmessaging.tasks.worker.services import WorkerServices

POSTPONED_UNTIL = "task.postponed-until"
"""The property of a waiting copy, in milliseconds since 1970."""
USED_ATTEMPTS = "task.used-attempts"
"""The property `REDRIVES:ATTEMPTS`. The attempts count only until the job is next retried by hand."""
_COPY_PAUSE = 1.0
"""Seconds before a waiting copy is replaced, so that a broker that allows just one delivery causes no tight loop."""


def needs_copy(job: ClaimedJob, delay: float, services: WorkerServices) -> bool:
    """Return whether a job cannot wait for `delay` seconds as its own message."""
    if services.can_delay_uncounted:
        return False

    is_counted_by_broker = not job.has_run or job.message.lease.settler.delivery_limit is not None
    return is_counted_by_broker or delay > _longest_delay(services)


async def replace_with_copy(job: ClaimedJob, delay: float, services: WorkerServices) -> ClaimStatus:
    """Replace the message of a job that has postponed itself with a waiting copy."""
    message = job.message
    message.data = job.body  # Middleware may have changed it for this run.
    message.properties[POSTPONED_UNTIL] = now_ms() + math.ceil(delay * 1000)
    message.properties[USED_ATTEMPTS] = f"{_redrives(message)}:{job.attempt - 1}"
    return await _requeue(job, services)


def is_waiting_copy(message: Message) -> bool:
    """Return whether a message only stands in for a postponed job."""
    return isinstance((message.record.properties or {}).get(POSTPONED_UNTIL), int)


async def pass_on(job: ClaimedJob, services: WorkerServices) -> None:
    """Return a waiting copy to the broker for the rest of its time, or replace it once that is over."""
    message = job.message
    seconds_left = (int(message.properties[POSTPONED_UNTIL]) - now_ms()) / 1000
    if seconds_left <= 0:
        del message.properties[POSTPONED_UNTIL]
        await _requeue(job, services)
        return

    limit = message.lease.settler.delivery_limit
    is_last_delivery = limit is not None and (message.delivery_count or 1) >= limit
    if is_last_delivery:
        await asyncio.sleep(min(seconds_left, _COPY_PAUSE))
        await _requeue(job, services)
        return

    await message.nack(min(seconds_left, _longest_delay(services)), "the job has postponed itself")


def used_attempts(message: Message) -> int:
    """Return how many attempts a job had used before its message was replaced."""
    noted = (message.record.properties or {}).get(USED_ATTEMPTS)
    if not isinstance(noted, str):
        return 0

    redrives, _, attempts = noted.partition(":")
    is_valid = redrives == str(_redrives(message)) and attempts.isdecimal() and len(attempts) < 10
    return int(attempts) if is_valid else 0


def _redrives(message: Message) -> object:
    return message.properties.get(REDRIVES, 0)


def _longest_delay(services: WorkerServices) -> float:
    return services.client.traits.max_lease or MAX_SECONDS


async def _requeue(job: ClaimedJob, services: WorkerServices) -> ClaimStatus:
    return await services.outages.retry(services.store.requeue, services.queue, job.message, job.claim())
