"""Checks of the queues that an app needs without naming them: those of jobs, schedules and emulations."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from openmessaging.app.declare.listener import job_queue
from openmessaging.app.outbox.relay import checkpoint_settings
from openmessaging.app.run.providing import OWNERS
from openmessaging.drivers.checking import not_checked
from openmessaging.model.destination import full_name
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.spi import Capability, Driver
from openmessaging.tasks.store import queues as job_queues

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.app.declare.selection import Selection
    from openmessaging.runtime.aio.access_point import AccessPoint

_QueuePlans = dict[str, tuple[int, dict[str, Any]]]
"""The partitions and settings of queues, by full name."""


async def uses_of_relays(chosen: Selection, access_point: AccessPoint) -> tuple[list[Use], list[Problem]]:
    """Return the uses of the queues in which relays keep their checkpoints, and the warnings about them."""
    settings = checkpoint_settings(access_point.traits)
    return await _uses_of({access_point.full(relay.queue): (1, settings) for relay in chosen.relays}, access_point)


async def uses_of_state(app: Declared, chosen: Selection, access_point: AccessPoint) -> tuple[list[Use], list[Problem]]:
    """Return the uses of the queues that keep job states and schedules, and the warnings about them.

    If the app has a state URL, these queues are in its second system.
    """
    state_point = access_point._for_state()
    uses, warnings = await _uses_of(await _queues_of_jobs(chosen, state_point), state_point)
    return uses + await _uses_of_scheduler(app, access_point), warnings


async def _uses_of_scheduler(app: Declared, access_point: AccessPoint) -> list[Use]:
    """List the queue in which the driver keeps the app's schedules, if it does."""
    driver = await access_point.get_driver()
    is_emulated = Capability.SCHEDULE in driver.emulated  # `of_shared_state` checks that queue then.
    if not app.schedules or not driver.clients_send_schedules or is_emulated:
        return []

    from openmessaging.drivers.emulation.state import STATE_QUEUE  # Only apps with schedules need it.

    return [Use(full_name(STATE_QUEUE), sends=True, settings={"retention": "keep"})]


async def _queues_of_jobs(chosen: Selection, access_point: AccessPoint) -> _QueuePlans:
    driver = await access_point.get_driver()
    needed: _QueuePlans = {}
    for listener in chosen.listeners:
        if listener.has_tasks and (driver.job_table is not None or job_queues.obstacle_to_tasks(access_point)):
            continue
        for queue in listener.queues if listener.keep_results is not None else ():
            needed |= job_queues.needed_queues(access_point, driver, job_queue(listener, access_point.full(queue)))
    return needed


async def _uses_of(needed: _QueuePlans, access_point: AccessPoint) -> tuple[list[Use], list[Problem]]:
    """List the uses of the queues that keep the state of jobs and relays, and the warnings about them.

    Those that are missing will be created.
    """
    if not access_point.capabilities >= job_queues.NEEDED:  # reported as missing features
        return [], []
    driver = await access_point.get_driver()
    uses = []
    found: list[Problem] = []
    for queue, (partitions, settings) in needed.items():
        use = Use(queue, sends=True)
        try:
            await driver.describe_queue(queue)
        except OMSDestinationException:
            use, warnings = await _with_fallback(replace(use, settings=settings, partitions=partitions), driver)
            found += warnings
        except OMSSecurityException:
            pass  # `check_uses` names the missing right
        except OMSRuntimeException as failure:
            found.append(not_checked([f"whether {queue} exists"], failure))
        uses.append(use)
    return uses, found


async def _with_fallback(use: Use, driver: Driver) -> tuple[Use, list[Problem]]:
    """Return the use of a missing queue with the settings that it will get, and a warning if those are its fallback."""
    fallback = job_queues.fallback_for(use.queue, use.settings or {})
    if fallback is None or not (refusals := await refusals_of([use], driver)):
        return use, []

    modest = replace(use, settings=fallback.settings)
    if await refusals_of([modest], driver):
        return use, []

    step = "If that matters, use a system that accepts the setting"
    return modest, [Problem(f"{fallback.effect}, since with its usual settings {refusals[0].reason}", step, False)]


async def of_schedule_owners(app: Declared, access_point: AccessPoint) -> list[Problem]:
    """Warn if the app cannot note which schedules it has declared."""
    driver = await access_point.get_driver()
    notes_owners = driver.clients_send_schedules or {Capability.SCHEDULE, Capability.TABLE} <= driver.capabilities
    if not app.schedules or not notes_owners:
        return []

    state_point = access_point._for_state()
    use = Use(state_point.full(OWNERS), sends=True, settings={})
    refusals = await refusals_of([use], await state_point.get_driver())
    effect = "a schedule that is renamed or removed will not be noticed"
    return [Problem(f"{effect}: {each.reason}", each.next_step, fatal=False) for each in refusals]


async def of_shared_state(app: Declared, chosen: Selection, access_point: AccessPoint) -> list[Problem]:
    """List the problems of the queues in which emulations keep the app's schedules, routes and relays."""
    driver = await access_point.get_driver()
    if not driver.emulated:
        return []

    # Only apps with emulations need this module.
    from openmessaging.drivers.emulation.state import COMMITS_QUEUE, STATE_QUEUE, shared_state

    needs = [
        (app.schedules, Capability.SCHEDULE, STATE_QUEUE),
        (app.routes, Capability.ROUTING, STATE_QUEUE),
        (chosen.relays, Capability.UNIQUE, COMMITS_QUEUE),
        (chosen.relays, Capability.TRANSACTIONS, COMMITS_QUEUE),
    ]
    queues = {queue for is_used, capability, queue in needs if is_used and capability in driver.emulated}

    native = getattr(driver, "native", driver)
    found = []
    for queue in sorted(queues):
        try:
            found += await shared_state(native, queue).problems(native)
        except OMSRuntimeException as failure:
            found.append(not_checked([queue], failure))
    return found


async def refusals_of(uses: Sequence[Use], driver: Driver) -> list[Problem]:
    """Return the problems with which some uses certainly fail."""
    try:
        return [each for each in await driver.check_uses(uses) if each.fatal]
    except OMSRuntimeException:  # The check of the app's other uses reports an outage.
        return []
