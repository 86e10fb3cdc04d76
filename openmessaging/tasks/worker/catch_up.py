"""Applies a schedule's `catch_up` to the jobs that it has sent while no worker ran."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from openmessaging.model.batch import SEQUENCE_BITS
from openmessaging.model.driver.schedule import BORN_HOST, DEFAULT_CATCH_UP, NAME_PROPERTY, TIME_PROPERTY, ScheduleInfo
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.worker.claimed import ClaimedJob

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")


class CatchUp:
    """Finds the scheduled jobs that a worker skips.

    Only jobs that were due before the worker started are skipped. Otherwise a queue that is always behind by more than
    a schedule's interval would never run any of its jobs.
    """

    def __init__(self, access_point: AccessPoint) -> None:
        self._access_point = access_point
        self._started_ms = now_ms()
        self._schedules: dict[str, ScheduleInfo] | None = None
        self._reading = asyncio.Lock()
        self._logged: set[str] = set()

    async def skips(self, job: ClaimedJob) -> bool:
        """Return whether a job was missed, and its schedule has sent at least `catch_up` newer ones."""
        if not self._was_missed(job):
            return False

        schedule = await self._find(str(job.message.properties.get(NAME_PROPERTY)))
        if schedule is None or schedule.queue != job.message.destination:
            return False
        if schedule.catch_up == DEFAULT_CATCH_UP:  # Nobody has asked for stored jobs to be dropped.
            return False

        try:
            earlier = int(job.id, 16) % (1 << SEQUENCE_BITS)
        except ValueError:  # The schedule gives its jobs an id of its own.
            return False

        newer = schedule.sent - earlier - 1
        if newer < schedule.catch_up:
            return False

        if schedule.name not in self._logged:
            self._logged.add(schedule.name)
            text = "the schedule %s has catch_up=%d, so the older jobs that it sent before this start are cancelled"
            logger.warning(text, schedule.name, schedule.catch_up)
        return True

    def _was_missed(self, job: ClaimedJob) -> bool:
        due_ms = (job.message.record.properties or {}).get(TIME_PROPERTY)
        if not isinstance(due_ms, int) or due_ms >= self._started_ms:
            return False

        is_occurrence = job.message.get_header("bornHost") == BORN_HOST
        return is_occurrence and job.attempt == 1 and not job.was_redriven

    async def _find(self, name: str) -> ScheduleInfo | None:
        async with self._reading:
            if self._schedules is None:
                self._schedules = await self._read_schedules()
        return self._schedules.get(name)

    async def _read_schedules(self) -> dict[str, ScheduleInfo]:
        try:
            schedules = await self._access_point.resource_manager().list_schedules()
        except OMSRuntimeException as failure:
            logger.warning("all missed jobs of schedules will run, because their catch_up cannot be read: %s", failure)
            return {}

        return {schedule.name: schedule for schedule in schedules}
