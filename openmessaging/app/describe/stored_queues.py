"""The problems that an app's existing queues show: what other clients and earlier releases have left beside them."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from openmessaging.app.declare.listener import Listener
from openmessaging.drivers.checking import not_checked
from openmessaging.drivers.emulation.adapting import missing_emulations
from openmessaging.model.destination import is_pattern
from openmessaging.model.driver.checking import Advice, Problem
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Capability, Driver
from openmessaging.tasks.store.emulated.streams import has_optional_streams, missing_stream
from openmessaging.tasks.store.native.upgrading import FINISH, old_state_queues

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

_EFFECTS = {
    Capability.DELAY: "gets delayed messages early or never",
    Capability.PRIORITY: "gets only the messages of the default priority",
}


async def problems_of(listener: Listener, access_point: AccessPoint, *, is_asked: bool) -> list[Problem]:
    """List the problems of a listener's queues, none of which is fatal. Those of tasks need `is_asked`."""
    driver = await access_point.get_driver()
    queues = [access_point.full(name) for name in listener.queues if not is_pattern(name)]

    found = []
    for queue in queues:
        with suppress(OMSRuntimeException):  # The driver's own checks report missing queues and rights.
            if not listener.has_tasks:
                found += await _of_emulations(listener, queue, driver)
            elif is_asked and listener.keep_results is not None:
                found += await _of_stream(queue, driver)
                found += await _of_leftovers(queue, driver)
    return found


async def of_results_in_streams(driver: Driver) -> list[Problem]:
    """List what follows if the results of jobs are kept in RabbitMQ's streams."""
    uses_streams = has_optional_streams(driver) and Capability.BROWSE in driver.capabilities
    if not uses_streams or driver.state_driver is not None:
        return []

    text = (
        "during a memory or disk alarm of RabbitMQ no job starts, since its state cannot be written to a stream, "
        "so workers cannot work off the backlog that has raised the alarm"
    )
    step = 'Keep the results in another system, with App(…, state_url="redis://…"), and leave out streams=true'
    found = [Problem(text, step, fatal=False)]

    try:
        await driver.list_namespaces()
    except OMSUnsupportException as refusal:
        found.append(Advice("`oms job` without --app, and the dashboard, cannot find the queues", refusal.next_step))
    except OMSRuntimeException as failure:
        found.append(not_checked(["whether `oms job` can find the queues"], failure))
    return found


async def _of_emulations(listener: Listener, queue: str, driver: Driver) -> list[Problem]:
    found = []
    for capability in sorted(await missing_emulations(driver, queue)):
        option = f"emulate={capability}"
        if capability in driver.capabilities:  # The system's own delays would be preferred.
            option = f"native_delays=false&{option}"

        text = f"a sender to {queue} has emulated {capability}, so {listener.name} {_EFFECTS[capability]}"
        found.append(Problem(text, f"Add {option} to the URL", fatal=False))
    return found


async def _of_stream(queue: str, driver: Driver) -> list[Problem]:
    if driver.state_driver is not None or not has_optional_streams(driver):
        return []

    if Capability.BROWSE not in driver.enabled_by:  # This server does not support streams.
        return []

    lack = missing_stream(driver, await driver.describe_queue(queue))
    if lack is None:
        return []
    return [Problem(lack.reason, lack.next_step, fatal=False)]


async def _of_leftovers(queue: str, driver: Driver) -> list[Problem]:
    if driver.job_table is None:
        return []

    leftovers = await old_state_queues(driver, queue)
    if not leftovers:
        return []

    text = f"each change of a job in {queue} is also copied to the queues that 0.4.0 reads"
    step = f"Once no process of 0.4.0 is left and you will not go back, `{FINISH}` deletes them: {', '.join(leftovers)}"
    return [Problem(text, step, fatal=False)]
