"""The order of the emulations, and the choice of those that a system needs."""

from __future__ import annotations

from openmessaging.drivers.emulation.deduplication import DeduplicationLayer
from openmessaging.drivers.emulation.driver import EmulatingDriver
from openmessaging.drivers.emulation.layer import Layer
from openmessaging.drivers.emulation.order import OrderLayer
from openmessaging.drivers.emulation.priority import PriorityLayer
from openmessaging.drivers.emulation.routes import RoutingLayer
from openmessaging.drivers.emulation.schedules import ScheduleLayer
from openmessaging.drivers.emulation.table import TableLayer
from openmessaging.drivers.emulation.transactions import TransactionLayer
from openmessaging.model.errors import Code, OMSUnsupportException
from openmessaging.model.spi import Capability, Driver, next_step_for

LAYERS: tuple[type[Layer], ...] = (
    # The lowest comes first. Each sees the capabilities of those before it.
    TransactionLayer,
    TableLayer,
    OrderLayer,
    PriorityLayer,
    EmulatingDriver,
    DeduplicationLayer,
    ScheduleLayer,
    RoutingLayer,
)


def stacked(driver: Driver, allowed: frozenset[Capability], named: frozenset[Capability]) -> Driver:
    """Wrap a driver in the emulations of the allowed capabilities that it lacks, leaving out those that are unsafe.

    Raises OMSUnsupportException if an unsafe one is among `named`.
    """
    refused: dict[Capability, str] = {}
    for layer in LAYERS:
        if layer is ScheduleLayer and driver.clients_send_schedules:
            # The driver's own scheduler would bypass the layers below.
            driver = layer(driver, layer.provides & allowed).as_driver()
            continue

        wanted = (layer.provides & allowed) - driver.capabilities
        obstacles = {each: reason for each in wanted if (reason := layer.obstacle(driver, each)) is not None}
        refused |= obstacles
        if adds := wanted.difference(obstacles):
            driver = layer(driver, adds).as_driver()
    if unsafe := sorted(named.intersection(refused) - driver.capabilities):
        reason = "; ".join(f"{each.value!r} cannot be emulated on this system: {refused[each]}" for each in unsafe)
        own = [next_step_for(each, driver.enabled_by) for each in unsafe if each in driver.enabled_by]
        step = ". ".join(["Leave it out, or write emulate='all' for every emulation that is safe on this system", *own])
        raise OMSUnsupportException(Code.BAD_REQUEST, f"emulate: {reason}", next_step=step, field="emulate")
    return driver
