"""Tells readers that a pipeline is about to start or was deleted, and removes the manifests that nobody needs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from openmessaging.connectors.manifest import NOT_CURRENT, NoticeKind
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.pipeline.copies import CDC
from openmessaging.connectors.recopy import SNAPSHOT
from openmessaging.connectors.worker.dead_rows import DeadRows
from openmessaging.connectors.worker.manifests.store import ManifestStore
from openmessaging.connectors.worker.store import Store
from openmessaging.model.destination import is_pattern
from openmessaging.model.errors import OMSDestinationException, OMSSecurityException
from openmessaging.records.record import Record
from openmessaging.runtime.aio.access_point import AccessPoint


def is_capture(pipeline: Pipeline) -> bool:
    """Return whether a pipeline's source reads a database's log."""
    return pipeline.source is not None and pipeline.source.type in CDC


async def announce(
    store: ManifestStore,
    pipeline: Pipeline,
    offsets: Mapping[str, Any],
    forecast: Callable[[Record], list[Record]] | None = None,
) -> None:
    """Post a `STARTING` notice for each queue that a capture's new tables will go to, so that readers wait for them.

    The queues are taken from the pipeline's definition, and from `forecast`, which applies the transforms to a record.
    """
    queues: set[str] = set()
    for truncate in _new_tables(pipeline, offsets):
        queues.update(pipeline.queues)
        if forecast is not None:
            queues.update(each.queue for each in forecast(truncate) if each.queue)

    names = {store.mq.full(queue) for queue in queues if not is_pattern(queue)}
    await store.open(*pipeline.queues, *names)
    await store.post(NoticeKind.STARTING, names)
    await store.withdraw(NoticeKind.STARTING, keep=names)
    await store.withdraw(NoticeKind.DELETED)


async def retire(store: ManifestStore) -> None:
    """Tell readers not to wait for a pipeline that is deleted."""
    await store.withdraw(NoticeKind.STARTING)
    if store.manifests():
        await store.post(NoticeKind.DELETED)


async def settle_dead_letters(store: ManifestStore, rows: DeadRows) -> None:
    """Withdraw the `DEAD_LETTERS` notice of each table in which no row's last change is a dead letter any more."""
    noticed = store.subjects(NoticeKind.DEAD_LETTERS)
    await store.withdraw(NoticeKind.DEAD_LETTERS, keep={name for name in noticed if rows.has_table(name)})


async def prune(store: ManifestStore, state: Store) -> None:
    """Remove the manifests of deleted queues, if their pipeline is deleted too, or was started by `run` and stopped."""
    running = {key.partition("/")[0] for heartbeat in state.heartbeats().values() for key in heartbeat.claims}
    stopped = {name for name, config in state.pipelines().items() if config.standalone and name not in running}

    for name in stopped | store.deleted_pipelines():
        await _prune_pipeline(store.of_pipeline(name))


async def _prune_pipeline(store: ManifestStore) -> None:
    manifests = store.manifests()
    queues = {each.queue for each in manifests} | store.subjects(NoticeKind.STARTING)
    existing = {queue for queue in queues if not await _is_deleted(store.mq, queue)}
    await store.withdraw(NoticeKind.STARTING, keep=existing)

    if orphans := [each for each in manifests if each.queue not in existing]:
        await store.post(NoticeKind.PRUNED)
        await store.remove(orphans)
    if len(orphans) == len(manifests):
        for kind in (*NOT_CURRENT, NoticeKind.DEAD_LETTERS, NoticeKind.DELETED):
            await store.withdraw(kind)


def _new_tables(pipeline: Pipeline, offsets: Mapping[str, Any]) -> list[Record]:
    """Return a truncate record for each table that a capture lists but has not started to copy."""
    listed = pipeline.source.settings.get("tables") if pipeline.source and is_capture(pipeline) else None
    begun = {name.removeprefix(SNAPSHOT).lower() for name in map(str, offsets) if name.startswith(SNAPSHOT)}
    begun |= {name.partition(".")[2] for name in begun}

    truncates = []
    for name in listed if isinstance(listed, list) else ():
        unquoted = str(name).replace('"', "").replace("`", "")
        if unquoted.lower() not in begun:
            # Only the database knows the default schema. A wrong guess names a queue that nobody reads.
            schema, _, table = unquoted.rpartition(".")
            names = {"schema": schema or "public", "table": table}
            truncates.append(Record({}, extensions=names, operation="truncate", queue=pipeline.queues[0]))
    return truncates


async def _is_deleted(mq: AccessPoint, queue: str) -> bool:
    try:
        await mq.resource_manager().describe_queue(queue)
    except (OMSDestinationException, OMSSecurityException) as failure:
        return isinstance(failure, OMSDestinationException)
    return False
