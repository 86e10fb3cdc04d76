"""The queues and consumer groups of a pipeline, and how its tasks map to them on each system."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.worker.dead_letters import STAGES, queue_of
from openmessaging.model.destination import is_pattern
from openmessaging.model.driver.settings import Backoff
from openmessaging.model.errors import OMSDestinationException, OMSSecurityException, OMSUnsupportException
from openmessaging.model.spi import Capability, GroupInfo
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.runtime.aio.consuming.pull import PullConsumer

SOURCE = "source"
LEASE = 86_400.0
"""Seconds. No lease needs to expire: a task that starts takes back what its predecessor held."""
_SESSION = 10.0
"""Seconds after which the partitions of a silent connection are assigned to another."""
NEVER_DEAD = Backoff(initial=0.0, max_delivery=1_000_000_000)
"""Crashes and outages say nothing about a record, so the broker must not make a dead letter of it."""


def task_ids(mq: AccessPoint, pipeline: Pipeline) -> list[str]:
    """The ids of a pipeline's tasks."""
    sources = [f"{SOURCE}-{number}" for number in range(pipeline.tasks if pipeline.source else 0)]
    return sources + [f"{name}-{number}" for name in pipeline.sinks for number in range(sink_tasks(mq, pipeline))]


def is_source(task: str) -> bool:
    """Whether an id is that of a source task."""
    return task.rpartition("-")[0] == SOURCE


def sink_tasks(mq: AccessPoint, pipeline: Pipeline) -> int:
    """The number of tasks of each sink. It is 1 where two tasks would share a partition, and so lose its order."""
    return pipeline.tasks if reads_by_offset(mq, pipeline) or assigns_partitions(mq) else 1


def assigns_partitions(mq: AccessPoint) -> bool:
    """Whether a consumer group gives each partition to one connection, as Kafka's do."""
    return mq.traits.group_offsets == "assigned"


def reads_by_offset(mq: AccessPoint, pipeline: Pipeline) -> bool:
    """Whether sinks read partitions directly, and use their group only to store the position."""
    if not {Capability.BROWSE, Capability.SEEK, Capability.SHARE} <= mq.capabilities:
        return False
    if not (mq.traits.keeps_order and mq.traits.redelivers_in_order):
        return True

    seeks_by_partition = mq.traits.group_offsets == "independent"
    return pipeline.tasks > 1 and seeks_by_partition and Capability.ATOMIC_BATCH in mq.capabilities


def group_of(pipeline: Pipeline, sink: str) -> str:
    """The consumer group of a sink."""
    return f"connect-{pipeline.name}.{sink}"


def consumer_of(mq: AccessPoint, queues: Iterable[str], group: str, *, broadcast: bool = False) -> PullConsumer:
    """A consumer for a sink."""
    lease = _SESSION if assigns_partitions(mq) else mq.traits.lease_within(LEASE)
    return mq.create_pull_consumer(
        queues, group, invisible_time=lease, backoff=NEVER_DEAD, prefetch=0, broadcast=broadcast
    )


def check(mq: AccessPoint, pipeline: Pipeline) -> None:
    """Raise ConnectException for a pipeline whose names cannot work."""
    if SOURCE in pipeline.sinks:
        raise ConnectException(f"a sink cannot be named {SOURCE!r}. Give it another name")
    for stage in STAGES:
        dead = queue_of(pipeline, stage)
        is_read = any(matches(mq.full(queue), mq.full(dead)) for queue in pipeline.queues)
        if is_read and pipeline.errors.at(stage).tolerance == "all":
            step = "Set `errors.dead_letter_queue` to another queue"
            raise ConnectException(f"the pipeline would read its own dead letters from {dead}. {step}")


async def prepare(mq: AccessPoint, pipeline: Pipeline) -> None:
    """Create the missing queues and the groups of all sinks, so that a sink that starts late misses nothing."""
    if Capability.ADMIN not in mq.capabilities:
        return
    manager = mq.resource_manager()
    for queue in await expand(mq, pipeline.queues):
        try:
            await manager.describe_queue(queue)
        except OMSDestinationException:
            with suppress(OMSDestinationException, OMSSecurityException):  # the first use may still create it
                await manager.create_queue(queue, sink_tasks(mq, pipeline))
        for sink in () if assigns_partitions(mq) else pipeline.sinks:
            if await describe_group(mq, queue, group_of(pipeline, sink)) is None:
                async with consumer_of(mq, [queue], group_of(pipeline, sink)):
                    pass


async def expand(mq: AccessPoint, queues: Iterable[str]) -> list[str]:
    """The full names of queues, with each pattern replaced by the queues that match it."""
    found: list[str] = []
    for queue in map(mq.full, queues):
        if is_pattern(queue):
            existing = await mq.resource_manager().list_queues(queue.partition("://")[0])
            found += sorted(each for each in existing if matches(queue, each))
        else:
            found.append(queue)
    return list(dict.fromkeys(found))


async def describe_group(mq: AccessPoint, queue: str, group: str) -> GroupInfo | None:
    """The state of a group; None if it is missing or the system does not tell."""
    try:
        return await mq.resource_manager().describe_group(queue, group)
    except OMSDestinationException, OMSUnsupportException:
        return None


async def lag_of(mq: AccessPoint, queues: Iterable[str], group: str) -> int | None:
    """The number of messages that a group has not acknowledged; None if the system does not tell."""
    manager, lag = mq.resource_manager(), 0
    for queue in await expand(mq, queues):
        try:
            lag += (await manager.describe_group(queue, group)).lag
        except OMSDestinationException:
            with suppress(OMSDestinationException):
                lag += (await manager.describe_queue(queue)).messages
        except OMSUnsupportException:
            return None
    return lag


async def seem_empty(mq: AccessPoint, queues: Iterable[str], quiet: float) -> bool:
    """Whether queues that have delivered nothing for `quiet` seconds count as empty, where no lag is known."""
    if Capability.KEEP not in mq.capabilities or quiet > 20.0:
        return True
    # RabbitMQ counts the waiting messages of a queue's first group, which may be another one.
    return quiet > 2.0 and not any([(await mq.resource_manager().describe_queue(each)).messages for each in queues])
