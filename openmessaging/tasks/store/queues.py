"""The queues in which a group's jobs leave their states, cancellations and notes: their settings, and finding them."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from openmessaging.model.destination import split_name
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    error,
    unless_exists,
)
from openmessaging.model.jobs.call import DEFAULT_QUEUE, id_prefix, task_name_of
from openmessaging.model.jobs.records import CANCELLATIONS, DROPS, NOTES, STATES
from openmessaging.model.queue_content import holds_work
from openmessaging.model.spi import Backoff, Capability, Driver, QueueInfo, Traits
from openmessaging.runtime.positions import messages_of
from openmessaging.tasks.store.interface import JobQueue

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")

PARTITIONS = 16
"""Partitions of the states and the notes on our own broker, if a client emulates the job store there."""
CANCELLATION_AGE = 30 * 86_400.0
"""Seconds that a request to cancel lasts without tables, unless its job is delayed for longer."""
_ABILITIES = {
    Capability.ADMIN: "create queues",
    Capability.BROWSE: "read messages without consuming them",
    Capability.KEEP: "keep messages for later consumers",
}
NEEDED = frozenset(_ABILITIES)
_FOR_SIDE_QUEUES = frozenset((Capability.ADMIN, Capability.KEEP, Capability.EXTEND_LEASE))
"""The capabilities with which `driver_for_jobs` emulates delays in side queues."""


def stem_of(queue: JobQueue) -> str:
    """How the names of a group's queues begin."""
    return f"{queue.name}.{queue.group_name}"


def retention_for(keep_results: float | None, retry: Backoff, lease: float) -> float:
    """Return `JobQueue.retention`. A job writes no record between two attempts, so records must outlast that pause."""
    if keep_results is None:
        return 0.0

    longest_pause = retry.maximum * (1 + retry.jitter)
    return max(keep_results, longest_pause + 2 * lease)


def has_job_store(access_point: AccessPoint, driver: Driver) -> bool:
    """Whether a driver offers the `JobOperations` of our own broker."""
    return access_point.is_own and hasattr(driver, "finish_jobs")


def needs_job_store(feature: str, subject: str = "") -> OMSUnsupportException:
    """Return the error for `limit`, `debounce` or `checkpoint` where the job store is emulated."""
    text = f"{subject or feature} needs a native job store, but here jobs are kept as plain messages"
    step = "Use a directory, `oms serve` 0.5.0 or later, PostgreSQL or Redis, with one consumer group on the queue"
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field=feature)


def driver_for_jobs(access_point: AccessPoint, driver: Driver) -> Driver:
    """Return a driver that finds every job of a queue, also those whose sender has emulated a delay or a priority."""
    if access_point.is_own:
        return driver

    from openmessaging.drivers.emulation.adapting import adapted  # Our own broker needs none of it.

    return adapted(driver)


def expect_jobs(driver: Driver, queue: str, *, has_records: bool = False) -> None:
    """Tell a driver that a queue holds the jobs of tasks, before the queue is used. Only Kafka's needs to know.

    With `has_records`, this process runs the jobs, and compares each redelivered one with its record.
    """
    native = getattr(driver, "native", driver)
    if (expect := getattr(native, "expect_jobs", None)) is not None:
        expect(queue, has_records)


def require_support(access_point: AccessPoint) -> None:
    """Raise OMSUnsupportException if the system cannot keep the state of jobs."""
    if reason := _missing_abilities(access_point.capabilities):
        text = f"keep_results is not supported, because {reason}"
        step = f"Write keep_results=None, or {_cure_for_results(access_point)}"
        raise OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field="keep_results")


def task_capabilities(
    capabilities: frozenset[Capability], traits: Traits, *, has_job_table: bool
) -> frozenset[Capability]:
    """Return what a system can do with the jobs of tasks, given what it can do with messages."""
    if has_job_table:
        return capabilities | {Capability.DELAY, Capability.PRIORITY}

    has_lasting_side_queues = capabilities >= _FOR_SIDE_QUEUES and traits.retention != "limited"
    if has_lasting_side_queues:
        return capabilities | {Capability.DELAY}
    return capabilities


def why_no_results(traits: Traits, capabilities: frozenset[Capability]) -> str | None:
    """Return a clause that says why tasks cannot keep results on a system; None if they can."""
    if reason := _missing_abilities(capabilities):
        return reason
    if traits.retention == "limited":
        return "this system deletes a job's records after some days, even if the job is still waiting"
    return None


def _missing_abilities(capabilities: frozenset[Capability]) -> str | None:
    missing = [ability for capability, ability in _ABILITIES.items() if capability not in capabilities]
    if not missing:
        return None
    return f"this system cannot {' or '.join(missing)}"


def obstacle_to_tasks(access_point: AccessPoint) -> OMSUnsupportException | None:
    """Return the error for tasks that keep results, if the system cannot."""
    if access_point._opened().state_driver is not None:
        return None

    why = why_no_results(access_point.traits, access_point.capabilities)
    if why is None:
        return None

    other = _cure_for_results(access_point)
    step = f'Write App(…, tasks={{"keep_results": None}}) and do without results, unique and steps; or {other}'
    text = f"tasks keep results by default, but {why}"
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field="keep_results")


def _cure_for_results(access_point: AccessPoint) -> str:
    cure = 'keep them in another system, with App(…, state_url="redis://…") or, for a command, OMS_STATE_URL'
    if option := access_point._opened().enabled_by.get(Capability.BROWSE):
        return f"add {option} to the URL, or {cure}"
    return cure


def needed_queues(access_point: AccessPoint, driver: Driver, queue: JobQueue) -> dict[str, tuple[int, dict[str, Any]]]:
    """Return the partitions and settings of a group's queues, by full name."""
    stem = stem_of(queue)
    partitions = PARTITIONS if access_point.is_own and not has_job_store(access_point, driver) else 1

    cancellations = _kept_for(CANCELLATION_AGE)
    if Capability.TABLE in access_point.capabilities:
        cancellations = {"compact": True}

    needed = {stem + CANCELLATIONS: (1, cancellations), stem + STATES: (partitions, _kept_for(queue.retention))}
    if queue.has_tasks:
        needed[stem + NOTES] = partitions, lasting_settings(driver)  # A job may wait for any time.
    return needed


def _kept_for(seconds: float) -> dict[str, Any]:
    return {"retention": "keep", "retention_age": seconds}


def lasting_settings(driver: Driver) -> dict[str, Any]:
    """Return the settings of a queue that keeps at least the newest message of each key, without an age limit."""
    if driver.traits.log_settings is not None:
        return dict(driver.traits.log_settings)
    if Capability.TABLE in driver.capabilities or driver.compacts:
        return {"compact": True}
    return {"retention": "keep"}


class Fallback(NamedTuple):
    """The settings of a queue on a service that refuses the usual ones, and what follows from them."""

    settings: dict[str, Any]
    effect: str


def fallback_for(name: str, settings: dict[str, Any]) -> Fallback | None:
    """Return the fallback for a queue of `needed_queues`, or None if it cannot do without its settings."""
    if name.endswith(CANCELLATIONS):
        return Fallback(_kept_for(7 * 86_400.0), "a request to cancel a job lasts only 7 days")
    if name.endswith(NOTES) and settings.get("compact"):
        return Fallback({"retention": "keep"}, "the locks and steps of jobs that have ended stay on the disk")
    return None


async def create_queues(access_point: AccessPoint, driver: Driver, queue: JobQueue, *, update: bool) -> None:
    """Create a group's queues, and with `update` correct their settings. Raises OMSUnsupportException."""
    if queue.has_tasks and (obstacle := obstacle_to_tasks(access_point)):
        raise obstacle
    require_support(access_point)

    for name, (partitions, wanted) in needed_queues(access_point, driver, queue).items():
        found = await _create_if_missing(access_point, driver, name, partitions, wanted)
        if not update:
            continue

        was_made_by_a_send = wanted.get("compact") and not found.get("compact")
        if name.endswith(STATES):
            await _update_retention(driver, queue, found.get("retention_age") or 0.0)
        elif was_made_by_a_send and access_point.is_own and queue.has_tasks:
            await driver.update_queue(name, {**wanted, "retention_age": None, "retention_bytes": None})


async def _create_if_missing(
    access_point: AccessPoint, driver: Driver, name: str, partitions: int, settings: dict[str, Any]
) -> dict[str, Any]:
    """Return a queue's settings. It is looked up first, because that needs no `manage` permission."""
    with suppress(OMSDestinationException):
        return (await driver.describe_queue(name)).config

    try:
        with unless_exists():
            await _create(driver, name, partitions, settings)
    except OMSSecurityException as refusal:
        step = "Grant that right, or first start a worker that has it, which creates the queue"
        if not access_point.is_own:  # A worker with more rights may use a job table, and create no such queue.
            step = f"{refusal.next_step}. Or do without results, with keep_results=None"
        raise error(refusal.code, refusal.reason, next_step=step) from refusal
    return settings


async def _create(driver: Driver, name: str, partitions: int, settings: dict[str, Any]) -> None:
    try:
        await driver.create_queue(name, partitions, settings)
    except OMSRuntimeException as refusal:
        fallback = fallback_for(name, settings)
        if fallback is None or refusal.code not in (Code.BAD_REQUEST, Code.BAD_PARAMETER):
            raise

        await driver.create_queue(name, partitions, fallback.settings)
        logger.warning("%s: %s", fallback.effect, refusal.reason)


async def _update_retention(driver: Driver, queue: JobQueue, current: float) -> None:
    if current == queue.retention:
        return

    if current > queue.retention:  # It may have been extended for a retry.
        with suppress(OMSDestinationException, OMSSecurityException):
            group = await driver.describe_group(queue.name, queue.group_name)
            if group.retrying:
                return

    try:
        await driver.update_queue(stem_of(queue) + STATES, _kept_for(queue.retention))
    except OMSUnsupportException as refusal:
        logger.warning("keep_results does not apply to %s, whose retention cannot be changed: %s", queue.name, refusal)


async def extend_retention(driver: Driver, queue: JobQueue, seconds: float) -> None:
    """Keep a group's records for at least so long, because a job's next attempt is far away. A failure is logged."""
    if seconds <= queue.retention:
        return

    states = stem_of(queue) + STATES
    try:
        current = (await driver.describe_queue(states)).config.get("retention_age") or 0.0
        if current < seconds:
            await driver.update_queue(states, _kept_for(2 * seconds))
    except OMSRuntimeException as failure:
        logger.warning("a job of %s may seem `waiting` before its next attempt: %s", queue.name, failure)


async def outline(driver: Driver, name: str) -> QueueInfo:
    """Describe a queue of states or notes, without its groups and side queues where those cost requests."""
    describe = getattr(driver, "outline_native", getattr(driver, "outline_queue", driver.describe_queue))
    info: QueueInfo = await describe(name)
    return info


async def find_queues(
    driver: Driver, wanted: str | None, job_id: str, with_rows: Collection[JobQueue] = ()
) -> list[JobQueue]:
    """See `JobStore.queues`. A group is known by the name of its queue of states, or from a job table."""
    names = await _queue_names(driver, wanted)
    stems = [name.removesuffix(STATES) for name in sorted(names) if name.endswith(STATES)]
    found = [queue for stem in stems if (queue := await _split_stem(driver, stem, names))]

    found += [queue for queue in with_rows if queue.group and queue not in found]
    served = {queue.name for queue in found}

    candidates = {wanted} if wanted else {name for name in names | served if job_id.startswith(id_prefix(name))}
    if candidates:
        found = [queue for queue in found if queue.name in candidates]
    else:
        candidates = {name for name in names if name.rpartition("://")[2] == DEFAULT_QUEUE}
        if not job_id:  # The search for one job must stay cheap, and must not take a copy elsewhere for the job.
            candidates |= {queue.name for queue in with_rows}
            candidates |= await _queues_without_group(driver, names - served)

    for name in sorted(candidates - served):
        may_have_dropped_it = bool(job_id) and name + DROPS in names
        is_known = may_have_dropped_it or JobQueue(name, None) in with_rows
        if is_known or await _holds_tasks(driver, name, is_named=name == wanted):
            found.append(JobQueue(name, None))
    return found


async def _queues_without_group(driver: Driver, names: set[str]) -> set[str]:
    """Select the queues of our own broker whose messages no group has come for."""
    if not hasattr(driver, "finish_jobs"):  # Other brokers would need several requests for each queue.
        return set()

    names = set(filter(holds_work, names))
    found = set()
    for namespace in {split_name(name)[0] for name in names}:
        with suppress(OMSDestinationException, OMSSecurityException):
            described = await driver.describe_queues(namespace)
            found |= {each.name for each in described if _waits_for_group(each)}
    return found & names


def _waits_for_group(queue: QueueInfo) -> bool:
    """Return whether a queue's messages wait for its first group. A log or a table, such as an archive, needs none."""
    is_kept = queue.config.get("compact") or queue.config.get("retention") == "keep"
    return bool(queue.messages) and not queue.groups and not is_kept


async def _queue_names(driver: Driver, wanted: str | None) -> set[str]:
    """A job table has `queue_names` if listing its system's queues takes longer with every job."""
    shortcut = getattr(driver.job_table, "queue_names", None)
    if shortcut is not None and (names := await shortcut(wanted)):
        return set(names)

    namespaces = [split_name(wanted)[0]] if wanted else await driver.list_namespaces()
    return {name for namespace in namespaces for name in await driver.list_queues(namespace)}


def splits_of(stem: str) -> list[JobQueue]:
    """Return the ways to split `<queue>.<group>`, both of which may have dots. The shortest group comes first."""
    dots = [at for at in range(len(stem) - 2, stem.index("://") + 3, -1) if stem[at] == "."]
    return [JobQueue(stem[:at], stem[at + 1 :]) for at in dots]


async def _split_stem(driver: Driver, stem: str, names: Collection[str]) -> JobQueue | None:
    possible = splits_of(stem)
    likely = [queue for queue in possible if queue.name in names]
    if len(likely) > 1:
        certain = [queue for queue in likely if queue.group in (await driver.describe_queue(queue.name)).groups]
        likely = certain or likely
    return next(iter(likely or possible), None)


async def _holds_tasks(driver: Driver, name: str, *, is_named: bool) -> bool:
    try:
        info = await driver.describe_queue(name)
        for partition, (start, end) in enumerate(info.offsets):
            if start < end and (last := await driver.read_before(name, partition, end)):
                return any(map(task_name_of, messages_of([last])))
    except OMSSecurityException:
        if is_named:
            raise
    return False
