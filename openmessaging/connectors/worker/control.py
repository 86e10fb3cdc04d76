"""The client that manages pipelines. It talks to the queues of the state, never to a worker."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from openmessaging.connectors import recopy
from openmessaging.connectors.interface import Backlog, ConnectException
from openmessaging.connectors.manifest import HAS_DEAD_LETTERS, NoticeKind
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.validation import InvalidPipeline, unknown
from openmessaging.connectors.worker import member, queues
from openmessaging.connectors.worker.backlog import measure
from openmessaging.connectors.worker.intervals import DEFAULT_INTERVALS, Intervals
from openmessaging.connectors.worker.manifests import notices
from openmessaging.connectors.worker.manifests.store import ManifestStore, where_available
from openmessaging.connectors.worker.replay import Replay, Replayed
from openmessaging.connectors.worker.status import Offsets, PipelineStatus, State, TaskStatus, WorkerStatus
from openmessaging.connectors.worker.store import (
    Config,
    Heartbeat,
    Store,
    encode_entry,
    offset_entries,
    standalone_store,
)
from openmessaging.connectors.worker.task import GRACE
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
    error,
    unsupported,
)
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.system.attempts import Attempts

_FIRST_SOURCE = f"{queues.SOURCE}-0"


class Connect:
    """Manages the pipelines that workers run.

    It works through the stored state and never talks to a worker. Workers notice a change within a second or two.
    Methods that only read create nothing.

    ```python
    connect = Connect(mq)
    await connect.apply(Pipeline.load("orders.yaml"))
    print(await connect.status("orders"))
    ```

    A method raises `OMSDestinationException` if a pipeline, task or sink is unknown (`ErrorKind.NOT_FOUND`), or if the
    pipeline's state does not allow the call (`ErrorKind.ALREADY_EXISTS`).

    Args:
        mq: The messaging system that has the pipelines' queues.
        state: The messaging system that keeps pipelines, offsets and statuses. Default: `mq`.
    """

    def __init__(
        self, mq: AccessPoint, *, state: AccessPoint | None = None, _intervals: Intervals = DEFAULT_INTERVALS
    ) -> None:
        self._intervals = _intervals
        self._mq = mq
        self._state = state
        self._store = Store(state or mq)

    async def apply(self, pipeline: Pipeline) -> Pipeline | None:
        """Store a pipeline for the workers to run, or replace the stored pipeline of that name.

        Only the tasks that the change affects are restarted. The connectors' settings are not checked here: call
        `lint(pipeline, stored=True)` first to find wrong settings and secrets in plain text.

        Args:
            pipeline: The pipeline to store.

        Returns:
            The pipeline that was replaced, or None if there was none.

        Raises:
            OMSRuntimeException: The pipeline is invalid or cannot be stored (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The pipeline has a source and a sink, but the messaging system does not keep messages
                for a sink that is not ready.
        """
        await self._refresh(self._store)
        try:
            # As the workers will read it. One that was not made by `load` or `from_dict` has not been checked.
            stored = encode_entry(Config(pipeline.to_dict(), {}))
            Pipeline.from_dict(msgspec.json.decode(stored, type=Config).definition)
            queues.check(self._mq, pipeline)
        except (ConnectException, InvalidPipeline) as fault:
            raise bad_argument(str(fault)) from None
        if pipeline.source and pipeline.sinks and Capability.KEEP not in self._mq.capabilities:
            step = (
                "This system drops the messages that a sink is not ready for. Use `oms connect run`, or another system"
            )
            raise unsupported("applying a pipeline with a source and a sink", next_step=step)
        config = Config(pipeline.to_dict(), _revised(queues.task_ids(self._mq, pipeline)))
        old, before = self._store.pipelines().get(pipeline.name), None
        if old is not None and not old.standalone:
            before = Pipeline.from_dict(old.definition)
            same = [task for task in config.revisions if _part(before, task) == _part(pipeline, task)]
            kept = {task: old.revisions[task] for task in same}
            config = Config(config.definition, config.revisions | kept, old.paused)
        if before is None or _part(before, _FIRST_SOURCE) != _part(pipeline, _FIRST_SOURCE):
            await self._announce(pipeline, before)
        await self._save(pipeline.name, config)
        return before

    async def get(self, name: str) -> Pipeline:
        """Return a pipeline that is applied or running. Its references are not resolved.

        A pipeline that was started with `run` is returned without its settings, which are not stored.

        Raises:
            OMSDestinationException: No pipeline of that name is applied or running (`ErrorKind.NOT_FOUND`).
        """
        await self._refresh(self._store)
        return Pipeline.from_dict(_find(self._listed(), name).definition)

    async def applied(self, name: str) -> Pipeline:
        """Return an applied pipeline. Its references are not resolved.

        Raises:
            OMSDestinationException: The pipeline is unknown (`ErrorKind.NOT_FOUND`), or it was only started with `run`
                (`ErrorKind.ALREADY_EXISTS`).
        """
        return Pipeline.from_dict((await self._applied(name)).definition)

    async def pipelines(self) -> list[PipelineStatus]:
        """Return the status of every pipeline that is applied or running, sorted by name."""
        await self._refresh(self._store)
        owners = self._owners(self._store)
        return [await self._status(config, owners) for _, config in sorted(self._listed().items())]

    async def status(self, name: str) -> PipelineStatus:
        """Return the status of a pipeline. Its counters are up to a second old.

        This also works for a pipeline that was started with `run`.

        Raises:
            OMSDestinationException: The pipeline is unknown (`ErrorKind.NOT_FOUND`).
        """
        await self._refresh(self._store)
        config = _find(self._store.pipelines(), name)
        status = await self._status(config, self._owners(self._store))
        status.incomplete_tables = await self._incomplete_tables(Pipeline.from_dict(config.definition))
        return status

    async def backlog(self, pipeline: str | Pipeline) -> Backlog | None:
        """Ask the database of a pipeline's source how far behind the pipeline is.

        The query runs in this process, so it needs no worker. Exceptions of the source are passed on.

        Args:
            pipeline: The pipeline, or the name of an applied one.

        Returns:
            The backlog, or None if the source cannot measure it.
        """
        if isinstance(pipeline, str):
            pipeline = await self.applied(pipeline)
        async with self._open(pipeline, create=False) as (store, _):
            await store.offsets.refresh()
            return await measure(pipeline, store.source_offsets(pipeline.name))

    async def workers(self) -> list[WorkerStatus]:
        """Return the running workers, sorted by id."""
        await self._refresh(self._store)
        return [
            WorkerStatus(name, each.seen_ms, sorted(each.claims), each.problems, each.background_failures)
            for name, each in sorted(self._alive(self._store).items())
            if each.assignable
        ]

    async def pause(self, name: str) -> None:
        """Pause an applied pipeline. Its tasks stop after their current batches, and this call does not wait for them.

        Raises:
            OMSDestinationException: The pipeline is unknown (`ErrorKind.NOT_FOUND`) or not applied
                (`ErrorKind.ALREADY_EXISTS`).
        """
        await self._save(name, replace(await self._applied(name), paused=True))

    async def resume(self, name: str) -> None:
        """Resume a paused pipeline from its offsets.

        Raises:
            OMSDestinationException: The pipeline is unknown (`ErrorKind.NOT_FOUND`) or not applied
                (`ErrorKind.ALREADY_EXISTS`).
        """
        await self._save(name, replace(await self._applied(name), paused=False))

    async def restart(self, name: str, task: str | None = None, *, only_failed: bool = False) -> list[str]:
        """Restart tasks from their offsets, including tasks that have finished.

        Args:
            name: The name of an applied pipeline.
            task: The id of one task, such as `source-0`. Default: all tasks.
            only_failed: Whether to restart only tasks that have failed. Default: False.

        Returns:
            The ids of the tasks that restart.

        Raises:
            OMSDestinationException: The pipeline or the task is unknown (`ErrorKind.NOT_FOUND`), or the pipeline is not
                applied (`ErrorKind.ALREADY_EXISTS`).
        """
        config = await self._applied(name)
        tasks = {each.id: each for each in (await self.status(name)).tasks}
        if task is not None and task not in tasks:
            raise error(Code.DESTINATION_NOT_FOUND, unknown("task", task, tasks))
        named = list(tasks) if task is None else [task]
        chosen = [key for key in named if tasks[key].state is State.FAILED or not only_failed]
        await self._save(name, replace(config, revisions=config.revisions | _revised(chosen)))
        return chosen

    async def delete(self, name: str) -> None:
        """Stop and remove an applied pipeline. Its queues, consumer groups and offsets are kept.

        Raises:
            OMSDestinationException: The pipeline is unknown (`ErrorKind.NOT_FOUND`) or not applied
                (`ErrorKind.ALREADY_EXISTS`).
        """
        pipeline = await self.applied(name)
        await self._store.configs.put({name: b""})
        if reports := [key for key in self._store.statuses.values if key.startswith(f"task/{name}/")]:
            await self._store.statuses.put(dict.fromkeys(reports, b""))
        if pipeline.source is None:
            return

        manifests = ManifestStore(self._mq, name)
        with where_available():
            await manifests.open(*pipeline.queues)
            await notices.retire(manifests)
            await notices.prune(manifests, self._store)

    async def offsets(self, pipeline: str | Pipeline) -> Offsets:
        """Return the offsets from which a pipeline resumes.

        On a messaging system that cannot seek, the sinks have no offsets.

        Args:
            pipeline: The pipeline or its name.

        Raises:
            OMSDestinationException: The name is unknown (`ErrorKind.NOT_FOUND`).
        """
        async with self._open(pipeline, create=False) as (store, found):
            await store.offsets.refresh()
            return Offsets(store.source_offsets(found.name), await self._sink_offsets(found))

    async def set_offsets(self, pipeline: str | Pipeline, offsets: Offsets) -> None:
        """Change offsets of a pipeline that is paused or not running.

        Args:
            pipeline: The pipeline or its name.
            offsets: The offsets to change. All others stay as they are. A source offset of None is removed.

        Raises:
            OMSDestinationException: The pipeline, its source or a sink is unknown (`ErrorKind.NOT_FOUND`), or the
                pipeline is neither paused nor stopped (`ErrorKind.ALREADY_EXISTS`).
            OMSRuntimeException: An offset, queue or partition is invalid (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: A sink's offset is given, but the messaging system cannot seek.
        """
        async with self._open(pipeline, create=True) as (store, found):
            _check_parts(found, [*offsets.sinks, *([queues.SOURCE] if offsets.source else [])])
            try:
                offset_entries(found.name, offsets.source)  # before any sink is moved
            except ConnectException as fault:
                raise bad_argument(str(fault), field="offsets") from None
            await self._require_stopped(store, found.name)
            known = await self._sink_offsets(found)
            moves = [(sink, queue, to) for sink, its in offsets.sinks.items() for queue, to in its.items()]
            for sink, queue, to in moves:
                self._require_seek()
                if not to.keys() <= known.get(sink, {}).get(queue, {}).keys() or min(to.values(), default=0) < 0:
                    step = "Use the queues and partitions that `oms connect offsets` shows, and offsets from 0"
                    raise bad_argument(f"the sink {sink} cannot move to {to} in {queue}", next_step=step)
            for sink, queue, to in moves:
                await self._mq.resource_manager().seek_group(queue, queues.group_of(found, sink), to)
            if offsets.source:
                await self._move_source(store, found.name, offsets.source)

    async def reset_offsets(self, pipeline: str | Pipeline, only: str | None = None) -> None:
        """Make a pipeline that is paused or not running start from the beginning.

        The source reads everything again, so the sinks skip what is in the queue now. If there is no source, or only a
        sink is reset, that sink returns to the oldest message that the queue has kept.

        Args:
            pipeline: The pipeline or its name.
            only: `source` or the name of a sink, to reset only that part. Default: the whole pipeline.

        Raises:
            OMSDestinationException: The pipeline or the part is unknown (`ErrorKind.NOT_FOUND`), or the pipeline is
                neither paused nor stopped (`ErrorKind.ALREADY_EXISTS`).
            OMSUnsupportException: A sink would have to go back, but the messaging system cannot seek.
        """
        async with self._open(pipeline, create=False) as (store, found):
            _check_parts(found, [] if only is None else [only])
            await self._require_stopped(store, found.name)
            rereads = found.source is not None and only in (None, queues.SOURCE)
            if rereads:
                await store.offsets.refresh()
                await self._move_source(store, found.name, dict.fromkeys(store.source_offsets(found.name)))
            else:
                self._require_seek()
            for sink, its in (await self._sink_offsets(found)).items():
                for queue in its if only in (None, sink) else ():
                    to = "latest" if rereads else "earliest"
                    await self._mq.resource_manager().seek_group(queue, queues.group_of(found, sink), to)

    async def recopy(self, pipeline: str | Pipeline, tables: Sequence[str] | None = None) -> list[str]:
        """Make a database source empty the copies of some tables, and copy those tables again.

        An applied pipeline is paused for a moment. A pipeline that was started with `run` must be stopped first.

        Args:
            pipeline: The pipeline or its name.
            tables: The tables to copy again. Default: all tables, which also gives up the position in the database's
                log.

        Returns:
            The full names of the tables that will be copied.

        Raises:
            OMSDestinationException: The pipeline or a table is unknown (`ErrorKind.NOT_FOUND`). Or the pipeline is
                still running, has not copied a table yet, or is given by name although its settings are needed
                (`ErrorKind.ALREADY_EXISTS`).
            OMSRuntimeException: The source does not read a database, or the copies cannot be emptied safely
                (`ErrorKind.BAD_ARGUMENT`).
        """
        async with self._open(pipeline, create=False) as (store, found):
            config = store.pipelines().get(found.name)
            applied = config if config is not None and not config.standalone else None
            found = Pipeline.from_dict(applied.definition) if applied else found
            ordered, outline = await self._has_one_partition(found), not applied and isinstance(pipeline, str)
            await store.offsets.refresh()
            plan = partial(recopy.plan, found, tables=tables, ordered=ordered, outline=outline)
            plan(store.source_offsets(found.name))  # what is refused pauses nothing
            runs = applied is not None and not applied.paused
            try:
                if runs:
                    await self.pause(found.name)
                    await self._refresh(store)
                await self._require_stopped(store, found.name)
                await store.offsets.refresh()
                chosen, changes = plan(store.source_offsets(found.name))
                await self._move_source(store, found.name, changes)
            finally:
                if runs:
                    await self.resume(found.name)
        return chosen

    async def replay(self, pipeline: str | Pipeline, *, force: bool = False) -> Replayed:
        """Process a pipeline's dead letters again. Its transforms and sinks run in this process.

        The dead letter of a row that has changed again is dropped, so that it cannot undo the later change.

        Args:
            pipeline: The pipeline, or the name of an applied one.
            force: Whether to replay a change even if it is not known whether its row has changed again. Default: False,
                which keeps such a dead letter.

        Returns:
            How many dead letters went through, and how many remain.

        Raises:
            ConnectException: The target of a sink is down.
        """
        if isinstance(pipeline, str):
            pipeline = await self.applied(pipeline)
        async with self._open(pipeline, create=False) as (store, _):
            await self._mq.get_driver()
            return await Replay(self._mq, store, pipeline, self._intervals, force=force).run()

    async def _refresh(self, store: Store) -> None:
        await self._mq.startup()
        await store.check()
        await store.configs.refresh()
        await store.statuses.refresh()

    def _alive(self, store: Store) -> dict[str, Heartbeat]:
        # Workers evict each other, so this only matters for the last one. It leaves room for clocks that differ.
        oldest_ms = (time.time() - 3 * self._intervals.session) * 1000
        return {
            name: each
            for name, each in store.heartbeats().items()
            if each.seen_ms > oldest_ms and not member.has_exited(each)
        }

    def _owners(self, store: Store) -> dict[str, str]:
        return {task: name for name, heartbeat in self._alive(store).items() for task in heartbeat.claims}

    def _listed(self) -> dict[str, Config]:
        running = {key.partition("/")[0] for key in self._owners(self._store)}
        return {name: each for name, each in self._store.pipelines().items() if name in running or not each.standalone}

    async def _applied(self, name: str) -> Config:
        await self._refresh(self._store)
        config = _find(self._store.pipelines(), name)
        if config.standalone:
            step = "Pass the pipeline's file instead of its name, or hand it to the workers with `oms connect apply`"
            reason = f"{name} was started by `oms connect run`, and is not applied"
            raise error(Code.DESTINATION_ALREADY_EXISTS, reason, next_step=step)
        return config

    async def _save(self, name: str, config: Config) -> None:
        await self._store.configs.put({name: encode_entry(config)})

    async def _status(self, config: Config, owners: dict[str, str]) -> PipelineStatus:
        pipeline, tasks = Pipeline.from_dict(config.definition), []
        for task, revision in config.revisions.items():
            key = f"{pipeline.name}/{task}"
            report = self._store.report(key, revision)
            status = report.status if report else TaskStatus(task, "source" if queues.is_source(task) else "sink")
            is_final = status.state is State.FINISHED or (status.state is State.FAILED and not config.paused)
            if not is_final and (status.worker is None or status.worker != owners.get(key)):
                status.worker, status.error, status.behind_ms = owners.get(key), None, None
                is_paused = (config.paused or config.standalone) and status.worker is None
                status.state = State.PAUSED if is_paused else State.UNASSIGNED
            if report is None or not report.unused:
                tasks.append(status)
        result = PipelineStatus.of(pipeline.name, tasks)
        for heartbeat in self._alive(self._store).values():
            if backlog := heartbeat.backlogs.get(pipeline.name):
                result.behind_bytes, result.retained_bytes = backlog.behind_bytes, backlog.retained_bytes
        for sink in pipeline.sinks:
            try:
                result.lag[sink] = await queues.lag_of(self._mq, pipeline.queues, queues.group_of(pipeline, sink))
            except OMSSecurityException, OMSDestinationException:
                result.lag[sink] = None
        return result

    async def _announce(self, pipeline: Pipeline, before: Pipeline | None) -> None:
        """Have readers wait for a capture from now on, although no worker may run it yet."""
        if not any(each and notices.is_capture(each) for each in (pipeline, before)):
            return

        with where_available():
            await self._store.offsets.refresh()
            offsets = self._store.source_offsets(pipeline.name)
            await notices.announce(ManifestStore(self._mq, pipeline.name), pipeline, offsets)

    async def _incomplete_tables(self, pipeline: Pipeline) -> dict[str, str]:
        store = ManifestStore(self._mq, pipeline.name)
        with where_available():
            await store.open(*pipeline.queues)

        with_letters = dict.fromkeys(store.subjects(NoticeKind.DEAD_LETTERS), HAS_DEAD_LETTERS)
        return with_letters | {each.source_table: each.problem for each in store.manifests() if each.problem}

    @asynccontextmanager
    async def _open(self, pipeline: str | Pipeline, *, create: bool) -> AsyncIterator[tuple[Store, Pipeline]]:
        """The store that has a pipeline's offsets, which may be the local one of `run`."""
        async with standalone_store(self._mq, self._state, create=create) as store:
            await self._refresh(store)
            if isinstance(pipeline, str):
                pipeline = Pipeline.from_dict(_find(store.pipelines(), pipeline).definition)
            yield store, pipeline

    async def _require_stopped(self, store: Store, name: str) -> None:
        """Wait until the tasks of a paused pipeline have ended.

        Raises `Code.DESTINATION_ALREADY_EXISTS` if the pipeline is not paused, or keeps running.
        """
        config, attempts = store.pipelines().get(name), Attempts(2 * GRACE, longest=self._intervals.heartbeat / 10)
        if config is not None and not config.standalone and not config.paused:
            step = f"First run `oms connect pause {name}`"
            raise error(Code.DESTINATION_ALREADY_EXISTS, f"{name} is not paused", next_step=step)
        while owners := [worker for key, worker in self._owners(store).items() if key.startswith(f"{name}/")]:
            if (config is not None and config.standalone) or not await attempts.pause():
                step = "Stop it first"
                raise error(Code.DESTINATION_ALREADY_EXISTS, f"{name} is running in {owners[0]}", next_step=step)
            await store.statuses.refresh()

    async def _has_one_partition(self, pipeline: Pipeline) -> bool:
        count = 0
        for queue in await queues.expand(self._mq, pipeline.queues):
            try:
                count += (await self._mq.resource_manager().describe_queue(queue)).partitions
            except OMSDestinationException, OMSUnsupportException:
                count += pipeline.tasks
        return count <= 1

    def _require_seek(self) -> None:
        if Capability.SEEK not in self._mq.capabilities:
            raise unsupported("moving a sink", next_step="This system deletes what a sink has read. Reset the source")

    async def _sink_offsets(self, pipeline: Pipeline) -> dict[str, dict[str, dict[int, int]]]:
        offsets: dict[str, dict[str, dict[int, int]]] = {}
        for sink in pipeline.sinks if Capability.SEEK in self._mq.capabilities else ():
            for queue in await queues.expand(self._mq, pipeline.queues):
                if info := await queues.describe_group(self._mq, queue, queues.group_of(pipeline, sink)):
                    name = queue.removeprefix(f"{self._mq.namespace}://")
                    offsets.setdefault(sink, {})[name] = dict(enumerate(info.committed_offsets))
        return offsets

    async def _move_source(self, store: Store, name: str, offsets: dict[str, Any]) -> None:
        if offsets:
            await store.offsets.put(offset_entries(name, offsets))
        config = store.pipelines().get(name)
        if config is not None and not config.standalone:  # a source that had finished has input again
            sources = filter(queues.is_source, config.revisions)
            await self._save(name, replace(config, revisions=config.revisions | _revised(sources)))


def _find(configs: dict[str, Config], name: str) -> Config:
    if name not in configs:
        step = "`oms connect list` shows the pipelines"
        raise error(Code.DESTINATION_NOT_FOUND, f"there is no pipeline {name!r}", next_step=step)
    return configs[name]


def _check_parts(pipeline: Pipeline, names: list[str]) -> None:
    known = [*([queues.SOURCE] if pipeline.source else []), *pipeline.sinks]
    for name in names:
        if name not in known:
            step = f"It has: {', '.join(known)}"
            raise error(Code.DESTINATION_NOT_FOUND, f"{pipeline.name} has no {name!r}", next_step=step)


def _revised(tasks: Iterable[str]) -> dict[str, str]:
    return dict.fromkeys(tasks, uuid4().hex[:12])


def _part(pipeline: Pipeline, task: str) -> bytes:
    """The parts of a pipeline whose change restarts a task, as JSON."""
    if queues.is_source(task):
        own: object = (pipeline.source, pipeline.transforms, pipeline.queue)
    else:
        shared = () if pipeline.source else pipeline.transforms
        own = (pipeline.sinks.get(task.rpartition("-")[0]), shared, pipeline.queues)
    return msgspec.json.encode((own, pipeline.converter, pipeline.errors, pipeline.tasks, pipeline.directory))
