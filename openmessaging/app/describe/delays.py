"""What limits the delays of an app's jobs: the system's longest delay, and the account's rights on side queues."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from openmessaging.app.describe.feature_calls import job_delays
from openmessaging.app.describe.own_queues import refusals_of
from openmessaging.drivers.emulation.waiting import WaitingLayer, waiting_layer_of
from openmessaging.model.driver.checking import Advice, Problem
from openmessaging.model.spi import Capability, Driver
from openmessaging.tasks.store.queues import driver_for_jobs

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.tasks.definition import TaskDefinition


async def problems_of(tasks: Sequence[TaskDefinition], access_point: AccessPoint, *, is_asked: bool) -> list[Problem]:
    """List the problems of delayed jobs. Any module may delay a job, so a limit is named even if no use is seen."""
    driver = await access_point.get_driver()
    if driver.job_table is not None:
        return []

    if driver.traits.max_delay is not None:
        return _of_longest_delay(tasks, driver.traits.max_delay, is_asked=is_asked)

    layer = waiting_layer_of(driver_for_jobs(access_point, driver))
    if layer is None:
        return []

    found = []
    for queue in dict.fromkeys(queue for task in tasks for queue in task.queues):
        its_tasks = [task for task in tasks if queue in task.queues]
        found += await _of_side_queues(access_point.full(queue), its_tasks, layer, driver)
    return found


def _of_longest_delay(tasks: Sequence[TaskDefinition], limit: float, *, is_asked: bool) -> list[Problem]:
    text = f"this system refuses using(delay=…) and deliver_at beyond {limit:g} s"
    step = "For a longer wait, let the job enqueue itself again until it is due, or use a system without this limit"

    if place := _first_delay_above(tasks, limit):
        return [Problem(f"{place} seems to delay a job, and {text}", step, fatal=False)]
    return [Advice(text, step)] if is_asked else []


async def _of_side_queues(
    queue: str, tasks: Sequence[TaskDefinition], layer: WaitingLayer, driver: Driver
) -> list[Problem]:
    refusals = await refusals_of(layer.uses_of(queue), driver)
    if not refusals:
        return []

    text = f"this account can neither send nor run the jobs of {queue} that have long delays, as {refusals[0].reason}"
    step = layer.what_to_grant(queue)

    # With `emulate=delay`, such a job waits in a worker instead.
    is_refused = Capability.DELAY not in driver.capabilities
    is_declared = any((task.options.delay or 0.0) >= layer.shortest_delay for task in tasks)
    if is_declared or _first_delay_above(tasks, layer.shortest_delay - 0.001):
        return [Problem(text, step, fatal=is_declared and is_refused)]
    return [Advice(text, step)]


def _first_delay_above(tasks: Sequence[TaskDefinition], seconds: float) -> str | None:
    """Return the first place in the tasks' modules that may delay a job for longer than so many seconds."""
    delays = job_delays(task.function for task in tasks)
    return next((place for place, delay in delays if delay is None or delay > seconds), None)
