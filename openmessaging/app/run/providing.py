"""Creates the queues, schedules and routes of an app.

A schedule that it no longer declares is reported, not deleted: during a rolling deploy, a worker of the old version
would delete those of the new one.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from openmessaging.app.declare.listener import CRON_PREFIX
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSSecurityException,
    OMSUnsupportException,
    error,
    unless_exists,
)
from openmessaging.model.formats.stored import SCHEDULE_OWNERS
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.admin.replay import between
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.tasks.store.queues import expect_jobs, lasting_settings, outline

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.app.run.postponing import PostponedSteps
    from openmessaging.app.schedule_methods import ScheduleDefinition
    from openmessaging.model.driver.schedule import ScheduleInfo
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")
OWNERS = "app.schedule-owners"
"""A compacted queue that maps each schedule's name to the title of the app that declared it."""


def allow_ordered_runs(app: Declared, access_point: AccessPoint) -> AccessPoint:
    """Let an access point that is not open yet emulate the order that `skip_if_running` needs, and return it."""
    if any(listener.skips for listener in app.listeners):
        needed = frozenset({Capability.KEY_ORDER})
        access_point._requirements = replace(access_point._requirements, for_cron=needed)
    return access_point


async def provide(app: Declared, access_point: AccessPoint, postponed: PostponedSteps | None = None) -> None:
    """Create the declared queues, schedules and routes, and publish the queues of the tasks.

    With `postponed`, the schedules that a full store refuses are created later.
    """
    await create_queues(app, access_point)
    if postponed is None:
        await _provide_schedules(app, access_point)
    else:
        await postponed.run("the schedules", partial(_provide_schedules, app, access_point))

    if not access_point._is_test_kit:
        from openmessaging.tasks.directory import publish_queues  # Only workers need it.

        await publish_queues(app.title, app.tasks, access_point)
    for route in app.routes:
        await route.provide(access_point)


async def name_task_queues(app: Declared, access_point: AccessPoint) -> None:
    """Tell the driver which queues hold an app's jobs, before a schedule or a check uses one."""
    for queue in app.tasks.queues:
        expect_jobs(await access_point.get_driver(), access_point.full(queue))


async def create_queues(app: Declared, access_point: AccessPoint) -> None:
    """Create the declared queues, or update their settings."""
    await name_task_queues(app, access_point)
    for name, (partitions, settings) in list(app.queues.items()):
        await create_queue(name, partitions, settings, access_point)


async def create_queue(name: str, partitions: int, settings: dict[str, Any], access_point: AccessPoint) -> None:
    """Create a queue, or update its settings."""
    manager = access_point.resource_manager()
    with unless_exists():
        await manager.create_queue(name, partitions, **settings)
        return

    if settings:
        await manager.update_queue(name, **settings)


async def store_schedule(name: str, schedule: ScheduleDefinition, access_point: AccessPoint) -> ScheduleInfo:
    """Create or replace a schedule that no app owns, so that no start reports it as no longer declared."""
    manager = access_point.resource_manager()
    info = await manager.create_schedule(name, schedule.queue, schedule.body, replace=True, **schedule.settings)

    driver = await access_point.get_driver()
    if driver.clients_send_schedules:
        from openmessaging.app.run.scheduler import tell_workers  # Our own broker needs none of it.

        await tell_workers(driver, info.queue)

    with suppress(OMSSecurityException, OMSUnsupportException):
        owners = await schedule_owners(access_point)
        if owners.get(name):  # An earlier version of the app has declared it.
            await access_point._for_state().send(OWNERS, b"", key=name)
    return info


async def _provide_schedules(app: Declared, access_point: AccessPoint) -> None:
    """Create or update the declared schedules. Raises the errors of `create_schedule`."""
    manager = access_point.resource_manager()
    targets = {each.name: each.queue for each in await _visible_schedules(access_point)} if app.schedules else {}
    declared = []
    for name, (queue, body, settings) in app.schedules.items():
        # Schedules have no namespace, but functions of one name in two namespaces need one each.
        apart = name == queue and name.startswith(CRON_PREFIX) and access_point.namespace != DEFAULT_NAMESPACE
        declared.append(f"{access_point.namespace}.{name}" if apart else name)
        if declared[-1] in targets:
            await _check_not_taken(declared[-1], targets[declared[-1]], queue, access_point)

        try:
            await manager.create_schedule(declared[-1], queue, body, replace=True, **settings)
        except OMSSecurityException as refusal:
            step = f"{refusal.next_step}. If that is another team's queue, rename the schedule: all share the names"
            raise error(refusal.code, f"the schedule {declared[-1]}: {refusal.reason}", next_step=step) from refusal

    driver = await access_point.get_driver()
    always_compares = {Capability.SCHEDULE, Capability.TABLE} <= driver.capabilities
    if always_compares or (declared and driver.clients_send_schedules):
        try:
            await _compare(app.title, declared, access_point)
        except (OMSSecurityException, OMSUnsupportException) as refusal:
            if declared:
                logger.warning("a schedule that is renamed or removed will not be noticed: %s", refusal)


async def _visible_schedules(access_point: AccessPoint) -> list[ScheduleInfo]:
    try:
        return await access_point.resource_manager().list_schedules()
    except OMSSecurityException, OMSUnsupportException:  # Creating them gives the better error, or works anyway.
        return []


async def _check_not_taken(name: str, present_queue: str, queue: str, access_point: AccessPoint) -> None:
    """Raise `ErrorKind.ALREADY_EXISTS` if a declared schedule would replace one of an app in another namespace."""
    namespace, _ = split_name(present_queue)
    if namespace in (access_point.namespace, split_name(access_point.full(queue))[0]):
        return

    with suppress(OMSSecurityException, OMSUnsupportException):
        if (await schedule_owners(access_point)).get(name):  # An app of this namespace has declared it.
            return

    reason = f"the schedule {name} belongs to the namespace {namespace}, where it sends to {present_queue}"
    step = f"Give this app's schedule another name. If the other is no longer needed: oms schedule delete {name}"
    raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step=step, field="name")


async def schedule_owners(access_point: AccessPoint) -> dict[str, str]:
    """Return the title of the app that has declared each schedule. Deleting a schedule leaves its entry."""
    driver = await access_point._for_state().get_driver()
    try:
        info = await outline(driver, access_point.full(OWNERS))
    except OMSDestinationException:
        return {}

    # Browsing would need `streams=true` on RabbitMQ, although this queue has a stream without that.
    newest: dict[str, Message] = {}
    for partition, (start, end) in enumerate(info.offsets):
        async for messages in between(Reader(driver, info.name, partition), start, end):
            newest.update((each.key or "", each) for each in messages)

    for message in newest.values():
        SCHEDULE_OWNERS.check_message(message.record, OWNERS)

    return {name: message.text for name, message in newest.items()}


async def _compare(title: str, declared: list[str], access_point: AccessPoint) -> None:
    manager = access_point.resource_manager()
    owners = await schedule_owners(access_point)
    if declared and not owners:
        driver = await access_point._for_state().get_driver()
        with unless_exists():
            await driver.create_queue(access_point.full(OWNERS), 1, lasting_settings(driver))
    for name in declared:
        if owners.get(name) != title:
            await access_point._for_state().send(OWNERS, title, key=name)
            if owners.get(name):
                text = "the schedule %s was declared by the app %r. If both apps still run, give it another name in one"
                logger.warning(text, name, owners[name])
    left = {name for name, owner in owners.items() if owner == title and name not in declared}
    if not left:
        return
    for info in await manager.list_schedules():
        if info.name in left and info.next_ms is not None:
            logger.warning(
                "the schedule %s still sends to %s, but the app %r no longer declares it. Stop it with "
                "`oms schedule delete %s`; or, if it is another app's, give each app a title= of its own",
                *(info.name, info.queue, title, info.name),
            )
        left.discard(info.name)
    for name in left:  # deleted since
        await access_point._for_state().send(OWNERS, b"", key=name)
