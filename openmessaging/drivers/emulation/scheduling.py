"""The emulation of schedules as a part of a driver, so that they need no `emulate=` on its system."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from openmessaging.drivers.partial import PartialDriver, closed

if TYPE_CHECKING:
    from openmessaging.drivers.emulation.schedules import ScheduleLayer
    from openmessaging.model.driver.schedule import ScheduleInfo, ScheduleSpec
    from openmessaging.model.spi import Delivery, Driver


class SchedulingDriver(PartialDriver):
    """A `PartialDriver` that keeps schedules in a queue, and sends their messages from the client.

    A subclass needs the capabilities `BROWSE` and `ADMIN`, and declares `SCHEDULE` itself. The scheduler is loaded by
    the first call about a schedule. It starts when a schedule is first changed, or in a worker.
    """

    clients_send_schedules = True
    _scheduler: ScheduleLayer | None = None

    async def create_schedule(self, spec: ScheduleSpec, replace: bool) -> ScheduleInfo:
        """Create a schedule. With `replace`, change the schedule of that name if there is one.

        Raises:
            OMSDestinationException: The queue or its namespace is missing (`ErrorKind.NOT_FOUND`).
            OMSMessageFormatException: The message is too large (`ErrorKind.TOO_LARGE`).
            OMSRuntimeException: The schedule is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        return await self.scheduler().create_schedule(spec, replace)

    async def list_schedules(self) -> list[ScheduleInfo]:
        """Describe all schedules, sorted by name."""
        return await self.scheduler().list_schedules()

    async def read_schedule(self, name: str) -> ScheduleSpec:
        """Return a schedule's definition, with its message.

        Raises:
            OMSDestinationException: There is no such schedule (`ErrorKind.NOT_FOUND`).
        """
        return await self.scheduler().read_schedule(name)

    async def pause_schedule(self, name: str, paused: bool) -> ScheduleInfo:
        """Pause a schedule, or resume it with the next occurrence from now.

        Raises:
            OMSDestinationException: There is no such schedule (`ErrorKind.NOT_FOUND`).
        """
        return await self.scheduler().pause_schedule(name, paused)

    async def delete_schedule(self, name: str) -> None:
        """Delete a schedule, but not the messages that it has sent.

        Raises:
            OMSDestinationException: There is no such schedule (`ErrorKind.NOT_FOUND`).
        """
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
