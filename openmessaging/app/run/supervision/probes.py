"""The endpoints of `oms run --health`, which the supervisor answers for all its workers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from openmessaging.app.asgi import JSON, SCRAPE_SECONDS, Answer, with_process_metrics
from openmessaging.app.run.health import Health
from openmessaging.app.run.supervision.supervised import Supervised
from openmessaging.system import supervisor
from openmessaging.tasks.worker.metrics import JobTotals

PROBE_SECONDS = 2.0
"""Seconds that a health check waits for a worker."""


async def get(workers: Sequence[Supervised | None], totals: JobTotals, path: str) -> Answer:
    """The response to a GET request. None stands for a worker that is about to be started again."""
    if (probe := path.rstrip("/")) in ("/health", "/health/live", "/health/ready"):
        found = await asyncio.gather(*map(_health, workers))
        reasons = [
            f"worker {number}: {reason}" if len(found) > 1 else reason
            for number, each in enumerate(found, 1)
            for reason in each.reasons
        ]
        if own := supervisor.problems():  # This process may own the workers' store.
            health = Health(live=False, ready=False, reasons=reasons + own)
        else:
            health = Health(all(each.live for each in found), all(each.ready for each in found), reasons)

        is_well = health.live if probe == "/health/live" else health.ready
        return 200 if is_well else 503, JSON, msgspec.json.encode(health)
    # Any worker has the app's documents, and reports the whole of each window job.
    for worker in sorted(filter(None, workers), key=lambda each: not each.is_responsive()):
        if (answer := await worker.get(path, SCRAPE_SECONDS + PROBE_SECONDS)) is not None:
            return with_process_metrics(answer, totals.stats)
    return 503, JSON, b'{"error":"no worker answers; see /health/ready"}'


async def _health(worker: Supervised | None) -> Health:
    if worker is not None and (answer := await worker.get("/health", PROBE_SECONDS)) is not None:
        return msgspec.json.decode(answer[2], type=Health)
    if worker is not None and worker.is_working:
        return Health(live=not worker.is_stuck(), ready=False, reasons=[worker.watchdog.stall()])
    return Health(live=True, ready=False, reasons=["the app is starting, stopping or stopped"])
