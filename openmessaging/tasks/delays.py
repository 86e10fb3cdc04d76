"""Delayed jobs on a broker that has no delays, for a client that was not given `emulate=delay`.

The job store sends them through the emulation, to which every worker since 0.5.0 adapts. This module keeps them from
the workers that would not, and refuses them if the account could not let them wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.drivers.emulation.waiting import waiting_layer_of
from openmessaging.model.jobs.call import GroupStep, Steps, TaskStep
from openmessaging.model.spi import Driver
from openmessaging.tasks.request import EnqueueRequest, delay_of, task_steps
from openmessaging.tasks.store.queues import driver_for_jobs, expect_jobs

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

_VERSION = 2
"""The format of such a job's call. A worker of 0.4.0 would run it early, but leaves this format to a newer worker."""


class SideQueueDelays:
    """Prepares the delayed jobs of one connection."""

    def __init__(self, access_point: AccessPoint, driver: Driver) -> None:
        self._full_name = access_point.full
        self._driver = driver
        self._layer = waiting_layer_of(driver_for_jobs(access_point, driver))

    async def prepare(self, request: EnqueueRequest) -> EnqueueRequest:
        """Create the side queues for all steps of a request, and return the request to send.

        Raises OMSSecurityException with the rights to grant.
        """
        delayed = [step for step in task_steps(request.steps) if delay_of(step)]
        if not delayed or self._layer is None:
            return request

        for step in delayed:
            queue = self._full_name(step.queue)
            expect_jobs(self._driver, queue)
            await self._layer.provide(queue, delay_of(step))
        return replace(request, steps=_marked(request.steps))


def _marked(steps: Steps) -> Steps:
    marked: Steps = []
    for step in steps:
        if isinstance(step, GroupStep):
            marked.append(replace(step, members=[_marked(member) for member in step.members]))
        elif isinstance(step, TaskStep) and delay_of(step):
            marked.append(replace(step, call=replace(step.call, version=max(step.call.version, _VERSION))))
        else:
            marked.append(step)
    return marked
