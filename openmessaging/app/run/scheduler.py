"""Has a worker send the schedules that other processes add, on the systems where clients send them.

On PostgreSQL, Redis and at a state URL, a worker polls for the queue of schedules. On another broker that would cost
every idle worker a request. But workers there already watch for the side queues of their tasks, so whoever adds a
schedule creates an empty one, `QUEUE.oms-scheduled`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from functools import partial

from openmessaging.app.run.polling import QueuePoller
from openmessaging.drivers.emulation.holding import create_missing
from openmessaging.drivers.emulation.layer import outline
from openmessaging.drivers.emulation.side_queues import SCHEDULED, side_queues_of
from openmessaging.drivers.emulation.state import STATE_QUEUE
from openmessaging.model.destination import full_name
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.spi import Capability, Driver
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.app")

_LOOK_EVERY = 10.0
"""The longest time between two looks for the side queue, in seconds. Delays need as many looks."""


async def tell_workers(driver: Driver, queue: str) -> None:
    """Let the running workers of a queue know that it has a schedule, where they do not look for one themselves."""
    if Capability.SCHEDULE not in driver.emulated:
        return

    make = partial(create_missing, driver, queue + SCHEDULED, 1, {})
    try:
        await side_queues_of(driver).provide(queue, SCHEDULED, make)
    except OMSSecurityException as refusal:
        logger.warning("the workers of %s may not send this schedule until they are restarted: %s", queue, refusal)


@asynccontextmanager
async def sending_schedules(driver: Driver, queues: Collection[str], interval: float) -> AsyncIterator[None]:
    """Start a driver's scheduler once it has work. `queues` are those of the tasks, and `interval` is for polling."""
    task = supervise("first-schedule", partial(_start_when_needed, driver, queues, interval))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def _start_when_needed(driver: Driver, queues: Collection[str], interval: float) -> None:
    try:
        if Capability.SCHEDULE not in driver.emulated:
            await _wait_for_state_queue(driver, interval)
        elif not await _has_schedule(driver, queues, interval):
            await _wait_to_be_told(driver, queues)
    except OMSSecurityException as refusal:
        logger.info("this worker will not send schedules that are added later: %s", refusal.reason)
        return

    from openmessaging.drivers.emulation.schedules import start_scheduler  # Most stores have no schedule.

    start_scheduler(driver)


async def _wait_for_state_queue(driver: Driver, interval: float) -> None:
    poller = QueuePoller(driver, STATE_QUEUE)
    while True:
        try:
            await outline(driver.state_driver or driver, full_name(STATE_QUEUE))
            return
        except OMSSecurityException:
            raise
        except OMSRuntimeException:  # There is no schedule yet, or the store is away.
            await poller.wait_for_change(interval)


async def _has_schedule(driver: Driver, queues: Collection[str], interval: float) -> bool:
    """Return whether a schedule sends to one of the queues. Those of 0.5.0 and earlier have no side queue."""
    while True:
        try:
            await outline(driver, full_name(STATE_QUEUE))  # This spares most workers from loading the scheduler.
            return any(schedule.queue in queues for schedule in await driver.list_schedules())
        except OMSDestinationException, OMSSecurityException:
            return False
        except OMSRuntimeException:  # The broker is away.
            await asyncio.sleep(interval)


async def _wait_to_be_told(driver: Driver, queues: Collection[str]) -> None:
    is_told = asyncio.Event()

    def look(suffixes: frozenset[str]) -> None:
        if SCHEDULED in suffixes:
            is_told.set()

    sides = side_queues_of(driver)
    sides.register(frozenset(), _LOOK_EVERY)
    for queue in queues:
        sides.watch(queue, look)

    try:
        await is_told.wait()
    finally:
        for queue in queues:
            sides.unwatch(queue, look)
