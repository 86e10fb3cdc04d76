"""An app's window jobs while it runs. Each has a thread and a connection of its own, so that no listener waits."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, Any

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.runtime.failures import text_of
from openmessaging.system.threads import in_thread

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.streaming.windows.definition import Definition
    from openmessaging.streaming.windows.job import Job


async def open_job(app: Declared, access_point: AccessPoint, definition: Definition, schemas: object) -> Job:
    """Check a job and take it over. `schemas` is as for `App`. Raises OMSRuntimeException."""
    from openmessaging.runtime.threads.access_point import connect
    from openmessaging.streaming.windows.job import Job  # most apps need neither DuckDB nor Arrow

    loop = asyncio.get_running_loop()

    async def awaited(result: Awaitable[Any]) -> Any:
        return await result

    def finish(result: Any) -> Any:
        if not inspect.isawaitable(result):
            return result
        return asyncio.run_coroutine_threadsafe(awaited(result), loop).result()

    mq = connect(access_point.url, access_point.attributes, namespace=access_point.namespace, emulate=app.emulate)
    job = Job(mq, definition, schemas if isinstance(schemas, str) else None, finish)
    await in_thread(job.open)
    return job


def have_caught_up(jobs: Sequence[Job], since: float) -> bool:
    """Whether each job has found nothing to do after a monotonic time. Raises the failure of one that cannot go on."""
    for job in jobs:
        failure = job.failure
        if failure is not None and not isinstance(failure, OMSRuntimeException):
            step = "Correct its function; the next run begins with the same window"
            raise bad_argument(f"window {job.definition.name} failed: {text_of(failure)}", next_step=step) from failure
        if failure is not None and not failure.retryable:
            raise failure
    return all(job.caught_up_at >= since for job in jobs)
