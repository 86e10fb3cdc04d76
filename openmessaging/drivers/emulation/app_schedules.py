"""Schedules for apps on a broker that has none. They need no `emulate=`, and cost nothing until one is used."""

from __future__ import annotations

from types import MethodType
from typing import TYPE_CHECKING, Any, cast

from openmessaging.drivers.emulation.state import offers_browsing, state_obstacle
from openmessaging.drivers.partial import closed
from openmessaging.model.spi import Capability, Driver

if TYPE_CHECKING:
    from openmessaging.drivers.emulation.schedules import ScheduleLayer

_OF_SCHEDULES = frozenset(("create_schedule", "list_schedules", "read_schedule", "pause_schedule", "delete_schedule"))


def with_schedules(driver: Driver) -> Driver:
    """Return a driver with schedules, or the same one if its system cannot be trusted with their queue."""
    if state_obstacle(driver) or not offers_browsing(driver):
        return driver
    return cast("Driver", AppSchedules(driver))


class AppSchedules:
    """A driver proxy that adds schedules, and loads their scheduler with the first call about one.

    It is no `Layer`, since a layer would hide the optional members of the driver from an app that asked for nothing.
    """

    clients_send_schedules = True

    def __init__(self, inner: Driver) -> None:
        self.inner = inner
        self.capabilities = inner.capabilities | {Capability.SCHEDULE}
        self.emulated = inner.emulated | {Capability.SCHEDULE}
        self._scheduler: ScheduleLayer | None = None
        self._is_closed = False

    def __getattr__(self, name: str) -> Any:
        if name in _OF_SCHEDULES:
            return getattr(self.scheduler(), name)

        member = getattr(self.inner, name)
        if isinstance(member, MethodType):
            setattr(self, name, member)  # Later calls skip this method.
        return member

    def scheduler(self) -> ScheduleLayer:
        """Return the scheduler, which is loaded but not started."""
        if self._is_closed:
            raise closed()

        if self._scheduler is None:
            from openmessaging.drivers.emulation.schedules import ScheduleLayer  # Most apps have no schedule.

            self._scheduler = ScheduleLayer(cast("Driver", self), frozenset())
        return self._scheduler

    async def close(self) -> None:
        """Stop the scheduler, and close the driver."""
        self._is_closed = True
        try:
            if self._scheduler is not None:
                await self._scheduler.stop()
        finally:
            await self.inner.close()
