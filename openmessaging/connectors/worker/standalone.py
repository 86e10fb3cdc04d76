"""Runs one pipeline in this process, without applying it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from uuid import uuid4

from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.pipeline import Pipeline, Sink, Step
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.distributed import create_task
from openmessaging.connectors.worker.errors import describe, is_outage, logger
from openmessaging.connectors.worker.intervals import DEFAULT_INTERVALS, Intervals
from openmessaging.connectors.worker.member import Member
from openmessaging.connectors.worker.status import PipelineStatus, State
from openmessaging.connectors.worker.store import Config, Store, encode_entry, standalone_store
from openmessaging.connectors.worker.task import SourceProgress, Task
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.access_point import AccessPoint

_PROGRESS = 0.2


async def run(
    mq: AccessPoint,
    pipeline: Pipeline,
    *,
    progress: Callable[[PipelineStatus], object] | None = None,
    stop: asyncio.Event | None = None,
    state: AccessPoint | None = None,
    _intervals: Intervals = DEFAULT_INTERVALS,
) -> PipelineStatus:
    """Run a pipeline in this process, until its source has ended and its sinks have written everything.

    The pipeline resumes from its stored offsets. A pipeline without a source runs until it is stopped.

    ```python
    status = await run(mq, Pipeline.load("orders.yaml"))
    print(status.state)
    ```

    Args:
        mq: The messaging system that has the pipeline's queues.
        pipeline: The pipeline to run.
        progress: A function that gets the status a few times a second, and once at the end. Default: none.
        stop: An event that stops the run. When it is set, the tasks finish their batches and the call returns. Default:
            none.
        state: The messaging system that keeps the offsets. Default: `mq`, or a local directory if `mq` cannot keep
            them.

    Returns:
        The final status, with the counters of each task.

    Raises:
        ConnectException: The pipeline is already running elsewhere, or a task has failed. After a failure, the other
            sinks first write what is in the queue.
    """
    await mq.startup()
    queues.check(mq, pipeline)
    stop = stop or asyncio.Event()
    async with standalone_store(mq, state, create=True) as store:
        member = Member(mq, store, None, assignable=False, intervals=_intervals)
        production, revision = SourceProgress() if pipeline.source else None, uuid4().hex
        tasks = [create_task(member, pipeline, each, revision, production) for each in queues.task_ids(mq, pipeline)]

        def report() -> PipelineStatus:
            status = PipelineStatus.of(pipeline.name, [task.current_status() for task in tasks if not task.unused])
            if progress is not None:
                progress(status)
            return status

        try:
            if await _claim(member, tasks, stop):
                await _describe(store, pipeline, {task.status.id: revision for task in tasks})
                member.backlogs.watch({pipeline.name: pipeline})
                await _supervise(member, production, stop, report)
        finally:
            await member.leave()
    for task in tasks:
        if task.status.state not in (State.FINISHED, State.FAILED):
            task.status.state = State.PAUSED
    status = report()
    if failed := [task for task in tasks if task.failure is not None]:
        raise ConnectException("\n".join(f"{task.key}: {task.status.error}" for task in failed)) from failed[0].failure
    if any(task.fenced for task in tasks):
        step = "If no other process has taken it over, run it again"
        text = f"this process missed its heartbeats and had to give up {pipeline.name}, or the store was restored"
        raise ConnectException(f"{text}. {step}")
    return status


async def _claim(member: Member, tasks: list[Task], stop: asyncio.Event) -> bool:
    """Start all tasks once no other process has any. Raises ConnectException if that process is alive."""
    heartbeats: set[tuple[str, int]] = set()
    while not stop.is_set():
        await member.beat([tasks])
        if member.tasks:
            return True
        rival = next(filter(None, map(member.rival, tasks)), None)
        if rival is None:
            continue
        name = tasks[0].pipeline.name
        if not heartbeats:
            logger.warning("%s: waiting to see whether %s still runs it", name, rival)
        heartbeats.add((rival, member.others[rival].seen_ms))
        if len(heartbeats) > 2 + (member.id < rival):  # of two that start together, one gives up first
            raise ConnectException(f"{name} is already running in {rival}. Stop it there, or use another name")
        await member.beat()  # withdraws the claims, in case the rival has started at the same moment
        await member.wait(member.intervals.heartbeat * random.random(), stop)  # noqa: S311 - jitter
    return False


async def _describe(store: Store, pipeline: Pipeline, revisions: dict[str, str]) -> None:
    """Store the outline of a pipeline, unless one of its name is applied. Its settings may have secrets written out."""
    await store.configs.refresh()
    stored = store.pipelines().get(pipeline.name)
    if stored is None or stored.standalone:
        outline = Pipeline(
            name=pipeline.name,
            source=pipeline.source and Step(pipeline.source.type),
            queues=pipeline.queues,
            sinks={name: Sink(sink.type) for name, sink in pipeline.sinks.items()},
            tasks=pipeline.tasks,
        )
        await store.configs.put({pipeline.name: encode_entry(Config(outline.to_dict(), revisions, standalone=True))})


async def _supervise(
    member: Member, production: SourceProgress | None, stop: asyncio.Event, report: Callable[[], object]
) -> None:
    tasks = member.tasks.values()
    heartbeats = asyncio.create_task(_keep_beating(member))
    try:
        while not all(task.has_ended for task in tasks):
            if heartbeats.done():
                heartbeats.result()
            failed = any(task.failure is not None or task.fenced for task in tasks)
            for task in tasks:
                drains = production is not None and task.status.kind == "sink" and task.status.state is State.RUNNING
                if stop.is_set() or (failed and not drains):
                    task.stop()
            if production is not None:
                production.ended = all(task.has_ended for task in tasks if task.status.kind == "source")
            report()
            await member.wait(_PROGRESS, stop)
    finally:
        heartbeats.cancel()
        await asyncio.gather(heartbeats, return_exceptions=True)


async def _keep_beating(member: Member) -> None:
    while True:
        await asyncio.sleep(member.intervals.heartbeat)
        try:
            await member.beat()
        except OMSRuntimeException as failure:
            if not is_outage(failure):
                raise
            logger.warning("waiting for the broker: %s", describe(failure))
