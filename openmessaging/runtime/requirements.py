"""Capability checks, including the `requires` and `emulate` arguments of `connect`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

import msgspec

from openmessaging.drivers.interface import complete_driver
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument
from openmessaging.model.spi import (
    EMULATIONS,
    Capability,
    Driver,
    DriverFactory,
    capabilities_of,
    missing_capability,
    next_step_for,
)
from openmessaging.runtime.advice import advice_for
from openmessaging.runtime.drivers import STATE_URL


class Requirements(msgspec.Struct, frozen=True):
    """The capabilities that are required (native or emulated), and those that may be emulated."""

    requires: frozenset[Capability] = frozenset()
    emulate: frozenset[Capability] = frozenset()
    named: frozenset[Capability] = frozenset()
    """Those of `emulate` that were named, and not only meant by `all`: opening fails if one is unsafe."""
    for_cron: frozenset[Capability] = frozenset()
    """Those that an app's cron functions need. They are emulated unasked where clients send schedules unasked."""
    with_schedules: bool = False
    """Whether schedules are emulated unasked where that is safe, as for an app and the tools that manage its own."""

    def also_emulating(self, names: Iterable[str]) -> Requirements:
        """Return these requirements with more emulations allowed. Raises as `requirements_of`."""
        more = requirements_of((), names)
        return msgspec.structs.replace(self, emulate=self.emulate | more.emulate, named=self.named | more.named)

    def to_emulate(self, driver: Driver) -> frozenset[Capability]:
        """Return the capabilities for which a driver needs layers of emulation."""
        if not driver.clients_send_schedules:
            return self.emulate - driver.capabilities

        # The emulation of schedules still adds that consumers send them.
        native = driver.capabilities - {Capability.SCHEDULE}
        return (self.emulate | self.for_cron) - native

    def check(self, driver: Any) -> None:
        """Raises OMSUnsupportException listing the missing capabilities and the alternatives."""
        missing = sorted(self.requires - driver.capabilities)
        if missing:
            advice = (advice_for(driver, next_step_for(each, driver.enabled_by)) for each in missing)
            steps = ". ".join(dict.fromkeys(advice))
            names = ", ".join(missing)
            raise OMSUnsupportException(
                Code.BAD_REQUEST, f"{names}: required, but not available", next_step=steps, field="requires"
            )


NOTHING = Requirements()


class _HasRequirements(Protocol):
    _requirements: Requirements


def allow_schedules[Point: _HasRequirements](access_point: Point) -> Point:
    """Let an asyncio or blocking access point that is not open yet have schedules without `emulate=`, and return it."""
    access_point._requirements = msgspec.structs.replace(access_point._requirements, with_schedules=True)
    return access_point


def requirements_of(requires: Iterable[str], emulate: Iterable[str]) -> Requirements:
    """Parse `requires` and `emulate`.

    Raises `Code.BAD_PARAMETER` for a name that is unknown or cannot be emulated.
    """
    names = emulate.replace(",", " ").split() if isinstance(emulate, str) else list(emulate)
    named = capabilities_of([name for name in names if name != "all"], "emulate")
    for name in sorted(named - EMULATIONS):
        step = f"What can be emulated: {', '.join(sorted(EMULATIONS))}"
        raise bad_argument(
            f"emulate: {name.value!r} cannot be emulated with the same guarantees", next_step=step, field="emulate"
        )
    return Requirements(capabilities_of(requires, "requires"), EMULATIONS if "all" in names else named, named)


class CheckedFactory:
    """A driver factory that adds the allowed emulations and checks the required capabilities."""

    def __init__(self, inner: DriverFactory, requirements: Requirements) -> None:
        self._inner = inner
        self._requirements = requirements

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Open the driver. Raises its errors, and OMSUnsupportException."""
        driver = complete_driver(await self._inner.open(access_point, attributes))
        try:
            if attributes.get(STATE_URL):
                from openmessaging.runtime.state_url import with_external_state

                driver = await with_external_state(driver, attributes)

            if self._requirements.with_schedules and Capability.SCHEDULE not in driver.capabilities:
                from openmessaging.drivers.emulation.app_schedules import with_schedules

                driver = with_schedules(driver)

            allowed = self._requirements.to_emulate(driver)
            if allowed or driver.state_driver is not None:
                from openmessaging.drivers.emulation.stack import stacked  # most programs need none

                driver = stacked(driver, allowed, self._requirements.named)
            self._requirements.check(driver)
        except BaseException:
            await driver.close()
            raise
        return driver


def require(capabilities: frozenset[Capability], wanted: Capability) -> None:
    """Raises OMSUnsupportException when a driver lacks a capability."""
    if wanted not in capabilities:
        raise missing_capability(wanted, wanted.value)
