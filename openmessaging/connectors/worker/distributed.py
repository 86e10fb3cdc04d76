"""The worker, which runs its share of the applied pipelines."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.validation import InvalidPipeline
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.assignment import assign
from openmessaging.connectors.worker.errors import describe, is_outage, logger
from openmessaging.connectors.worker.intervals import DEFAULT_INTERVALS, Intervals
from openmessaging.connectors.worker.member import Member
from openmessaging.connectors.worker.sink_task import SinkTask
from openmessaging.connectors.worker.source_task import SourceTask
from openmessaging.connectors.worker.status import State
from openmessaging.connectors.worker.store import Config, Store
from openmessaging.connectors.worker.task import SourceProgress, Task
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.aio.access_point import AccessPoint


class Worker:
    """Runs the pipelines that were stored with `Connect.apply`.

    All workers on the same messaging system and namespace share the tasks between them.

    ```python
    stop = asyncio.Event()
    await Worker(mq).run(stop)
    ```

    Args:
        mq: The messaging system that has the pipelines' queues.
        name: The start of the worker's id. Default: the host name and the process id.
        state: The messaging system that keeps pipelines, offsets and statuses. Default: `mq`.
    """

    def __init__(
        self,
        mq: AccessPoint,
        *,
        name: str | None = None,
        state: AccessPoint | None = None,
        _intervals: Intervals = DEFAULT_INTERVALS,
    ) -> None:
        self._store = Store(state or mq)
        self._member = Member(mq, self._store, name, assignable=True, intervals=_intervals)
        self._unreadable: set[str] = set()
        self.id = self._member.id

    async def run(self, stop: asyncio.Event | None = None) -> None:
        """Run tasks until the worker is stopped or the call is cancelled.

        A task that fails does not end this call. Its error appears in its status.

        Args:
            stop: An event that stops the worker. When it is set, the tasks finish their batches and the call returns.
                Default: none.

        Raises:
            OMSUnsupportException: The messaging system cannot keep pipelines and offsets. Pass another one as `state`.
        """
        member, stop = self._member, stop or asyncio.Event()
        await member.mq.startup()
        await self._store.check()
        try:
            while not (stop.is_set() and all(task.has_ended for task in member.tasks.values())):
                try:
                    if stop.is_set():
                        member.assignable = False
                        for task in member.tasks.values():
                            task.stop()
                        await member.beat()
                    else:
                        await self._rebalance()
                except OMSRuntimeException as failure:
                    if not is_outage(failure):
                        raise
                    logger.warning("waiting for the broker: %s", describe(failure))
                await member.wait(member.intervals.heartbeat, stop)
        finally:
            await member.leave()

    async def _rebalance(self) -> None:
        """Stop the tasks that no longer belong here, and claim those that do."""
        member = self._member
        await self._store.configs.refresh()
        if ended := [key for key, task in member.tasks.items() if task.has_ended and not task.failure]:
            await member.beat()  # reports a task as finished before its claim goes
            for key in ended:
                del member.tasks[key]
        await member.observe()
        wanted = self._wanted()
        running = {name: list(other.claims) for name, other in member.others.items() if other.assignable}
        mine = {key: wanted[key] for key in assign(wanted, {**running, self.id: list(member.tasks)})[self.id]}
        for key, task in list(member.tasks.items()):
            if key not in mine or mine[key].revisions[task.status.id] != task.revision:
                task.stop()
            if task.has_ended and task.failure and task.stopping.is_set():
                del member.tasks[key]
        new = [self._create(key, config) for key, config in mine.items() if key not in member.tasks]
        await member.beat([task] for task in new if task)
        member.backlogs.watch(self._measured())

    def _measured(self) -> dict[str, Pipeline]:
        """The pipelines whose source runs here, and for the first of the workers those that are paused."""
        member, pipelines = self._member, {}
        is_first = all(self.id < name for name, other in member.others.items() if other.assignable)
        for name, config in self._store.pipelines().items():
            key = f"{name}/{queues.SOURCE}-0"
            if key in member.tasks:
                pipelines[name] = member.tasks[key].pipeline
            elif is_first and config.paused:
                with suppress(InvalidPipeline):
                    pipelines[name] = Pipeline.from_dict(config.definition)
        return pipelines

    def _wanted(self) -> dict[str, Config]:
        """The tasks that should run, each with its pipeline."""
        wanted = {}
        for name, config in self._store.pipelines().items():
            for task, revision in () if config.paused or config.standalone else config.revisions.items():
                report = self._store.report(f"{name}/{task}", revision)
                if report is None or report.status.state is not State.FINISHED:
                    wanted[f"{name}/{task}"] = config
        return wanted

    def _create(self, key: str, config: Config) -> Task | None:
        task = key.partition("/")[2]
        try:
            return create_task(self._member, Pipeline.from_dict(config.definition), task, config.revisions[task])
        except InvalidPipeline as invalid:
            if key not in self._unreadable:
                self._unreadable.add(key)
                logger.error("%s cannot be read; a newer release may have applied it: %s", key, describe(invalid))
            return None


def create_task(
    member: Member, pipeline: Pipeline, task: str, revision: str = "", production: SourceProgress | None = None
) -> Task:
    """The source or sink task with an id."""
    kind = SourceTask if queues.is_source(task) else SinkTask
    return kind(member, pipeline, task, revision, production)
