"""Schedules that need no `emulate=`, for a system that has none of its own."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from openmessaging.drivers.partial import PartialDriver, closed

if TYPE_CHECKING:
    from openmessaging.drivers.emulation.schedules import ScheduleLayer
    from openmessaging.model.driver.schedule import ScheduleInfo, ScheduleSpec
    from openmessaging.model.spi import Delivery, Driver


class SchedulingDriver(PartialDriver):
    """A driver that provides SCHEDULE with the scheduler of `emulation/schedules.py`.

    The scheduler is loaded by the first call about a schedule, and starts with the first change of one or in a worker.
    """

    clients_send_schedules = True
    _scheduler: ScheduleLayer | None = None

    async def create_schedule(self, spec: ScheduleSpec, replace: bool) -> ScheduleInfo:
        """Create a schedule, or with `replace` change the one of its name. Raises 1404, 1405, 1413, 1418."""
        return await self.scheduler().create_schedule(spec, replace)

    async def list_schedules(self) -> list[ScheduleInfo]:
        """Describe all schedules, sorted by name."""
        return await self.scheduler().list_schedules()

    async def read_schedule(self, name: str) -> ScheduleSpec:
        """Return a schedule's definition, with its message. Raises 1404."""
        return await self.scheduler().read_schedule(name)

    async def pause_schedule(self, name: str, paused: bool) -> ScheduleInfo:
        """Pause a schedule, or resume it with the next occurrence from now. Raises 1404."""
        return await self.scheduler().pause_schedule(name, paused)

    async def delete_schedule(self, name: str) -> None:
        """Delete a schedule, but not the messages it has sent. Raises 1404."""
        await self.scheduler().delete_schedule(name)

    async def tail(self, queue: str, offset: int, max_messages: int, wait: float) -> list[Delivery]:
        """Read a queue's first partition, and wait cheaply at its end. A driver whose `read` polls overrides this."""
        return await cast("Driver", self).read(queue, 0, offset, max_messages, wait)

    async def close(self) -> None:
        """Stop the scheduler, wait for pending sends, and disconnect."""
        try:
            if self._scheduler is not None:
                await self._scheduler.stop()
        finally:
            await super().close()

    def scheduler(self) -> ScheduleLayer:
        """Return the scheduler, which is loaded but not started."""
        if self._closed:
            raise closed()

        if self._scheduler is None:
            from openmessaging.drivers.emulation.schedules import ScheduleLayer  # Most programs have no schedule.

            self._scheduler = ScheduleLayer(cast("Driver", self), frozenset())
        return self._scheduler
