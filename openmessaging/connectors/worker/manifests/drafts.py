"""Holds a task's manifests in memory, and stores those that have changed."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from openmessaging.connectors.captured import TEXT_TYPES
from openmessaging.connectors.manifest import (
    CopyState,
    Manifest,
    Start,
    manifest_queue,
)
from openmessaging.connectors.migrations import note_of
from openmessaging.connectors.worker.manifests import notices
from openmessaging.connectors.worker.manifests.store import ManifestStore
from openmessaging.connectors.worker.task import Task
from openmessaging.model.errors import (
    OMSDestinationException,
    OMSSecurityException,
)
from openmessaging.records.record import Record
from openmessaging.records.schema_text import write_schema
from openmessaging.runtime.aio.consuming.reader import Reader


class Target(NamedTuple):
    """The key of a manifest: the queue, the table's name in that queue, and its name in the source database."""

    queue: str
    table: str
    source_table: str


class Drafts:
    """The manifests of a source task. Readers see a change only after `save`."""

    def __init__(self, task: Task, store: ManifestStore) -> None:
        self._task = task
        self._store = store
        self._namespaces: set[str] = set()
        self._unsaved: set[Target] = set()
        self.manifests: dict[Target, Manifest] = {}

    async def load(self, queue: str) -> None:
        """Read the stored manifests in a queue's namespace, unless they are loaded already."""
        namespace = manifest_queue(self._task.mq.full(queue))
        if namespace in self._namespaces:
            return

        await self._store.refresh()  # the announcement was made before this task had fenced its predecessor
        await self._store.open(queue)
        await notices.prune(self._store, self._task.member.store)
        for manifest in self._store.manifests():
            self.manifests.setdefault(Target(manifest.queue, manifest.table, manifest.source_table), manifest)
        self._namespaces.add(namespace)

    async def save(self) -> None:
        """Store the manifests that have changed."""
        for target in list(self._unsaved):
            if not (self.manifests[target].starts or self.manifests[target].origin):
                await self.pin_origin(target)

        if self._unsaved:
            await self._task.member.confirm()
            await self._store.save([self.manifests[target] for target in self._unsaved])
            self._unsaved.clear()

    def targets_of(self, *source_tables: str) -> list[Target]:
        """Return the keys of the manifests that belong to some source tables."""
        return [each for each in self.manifests if each.source_table in source_tables]

    def create(self, target: Target, state: CopyState, *, is_adopted: bool) -> None:
        """Create a manifest, replacing any earlier one with the same key."""
        pipeline = self._task.pipeline.name
        self.manifests[target] = Manifest(**target._asdict(), pipeline=pipeline, state=state, is_adopted=is_adopted)
        self._unsaved.add(target)

    def update(self, target: Target, **fields: Any) -> None:
        """Set some fields of a manifest."""
        updated = replace(self.manifests[target], **fields)
        if updated != self.manifests[target]:
            self.manifests[target] = updated
            self._unsaved.add(target)

    def describe(self, target: Target, change: Record) -> None:
        """Take a table's key and columns from one of its changes."""
        if change.schema is None or not change.schema.fields:
            return
        key = tuple(each.name for each in change.key_schema.fields) if change.key_schema else ()
        text_types = (change.extensions or {}).get(TEXT_TYPES)
        self.update(target, key=key, columns=write_schema(change.schema), text_types=text_types)
        self.update(target, migrations=note_of(change))

    async def pin_origin(self, target: Target) -> None:
        """Record where a table's queue ends now. That distinguishes it from a later queue of the same name."""
        reader = Reader(await self._task.mq.get_driver(), target.queue, 0)
        end = 0
        with suppress(OMSDestinationException, OMSSecurityException):
            end = await self.end_of(target.queue, 0)
            await reader.check(end)
        self.update(target, origin=Start(end, history=reader.history))

    async def end_of(self, queue: str, partition: int) -> int:
        """Return the offset at which a partition ends, or 0 if it does not exist."""
        ranges = await self.ranges_of(queue)
        return ranges[partition][1] if partition < len(ranges) else 0

    async def ranges_of(self, queue: str) -> list[tuple[int, int]]:
        """Return the first and the end offset of each partition of a queue. A missing queue has no partitions."""
        try:
            return (await self._task.mq.resource_manager().describe_queue(queue)).offsets
        except OMSDestinationException:
            return []
