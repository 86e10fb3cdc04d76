"""The stored manifests of a pipeline, in the system that has its queues."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

import msgspec

from openmessaging.connectors.manifest import Manifest, Notice, NoticeKind, manifest_queue, read_manifests, read_notices
from openmessaging.connectors.worker.store import can_hold_state
from openmessaging.connectors.worker.table import Table
from openmessaging.model.errors import Code, ErrorKind, OMSDestinationException, OMSRuntimeException, unsupported
from openmessaging.runtime.aio.access_point import AccessPoint


class ManifestStore:
    """Reads and writes the manifests and notices of one pipeline.

    Its methods raise OMSUnsupportException if the system cannot keep manifests, and OMSSecurityException if the account
    lacks the permission.
    """

    def __init__(self, mq: AccessPoint, pipeline: str) -> None:
        self.mq = mq
        self._pipeline = pipeline
        self._tables: dict[str, Table] = {}

    def of_pipeline(self, pipeline: str) -> ManifestStore:
        """Return the store of another pipeline, with the same open namespaces."""
        other = ManifestStore(self.mq, pipeline)
        other._tables = self._tables
        return other

    async def open(self, *queues: str) -> None:
        """Load the manifests in the namespaces of some queues. The other methods see only the loaded namespaces."""
        if not await can_hold_state(self.mq):
            raise unsupported("keeping manifests in this system", next_step="Use one that can read a message twice")

        for name in {manifest_queue(self.mq.full(queue)) for queue in queues} - self._tables.keys():
            table = Table(self.mq, name, must_last=False)
            await table.refresh()
            self._tables[name] = table

    async def refresh(self) -> None:
        """Read what other processes have written."""
        for table in self._tables.values():
            await table.refresh()

    def manifests(self) -> list[Manifest]:
        """Return the pipeline's manifests."""
        return [each for each in read_manifests(self._bodies()) if each.pipeline == self._pipeline]

    def subjects(self, kind: NoticeKind) -> set[str]:
        """Return the queues or tables that the pipeline's notices of one kind are about."""
        notices = read_notices(self._bodies())
        return {each.subject for each in notices if each.notice is kind and each.pipeline == self._pipeline}

    def deleted_pipelines(self) -> set[str]:
        """Return the names of all deleted pipelines that have manifests left."""
        return {each.pipeline for each in read_notices(self._bodies()) if each.notice is NoticeKind.DELETED}

    async def save(self, manifests: Iterable[Manifest]) -> None:
        """Store manifests, each in the namespace of its queue."""
        entries: dict[str, dict[str, bytes]] = defaultdict(dict)
        for manifest in manifests:
            entries[manifest_queue(manifest.queue)][manifest.message_key] = msgspec.json.encode(manifest)

        for name, changes in entries.items():
            await self._put(name, changes)

    async def post(self, kind: NoticeKind, subjects: Iterable[str] = ("",)) -> None:
        """Store notices in every open namespace that lacks them."""
        notices = [Notice(kind, self._pipeline, subject) for subject in subjects]
        entries = {each.message_key: msgspec.json.encode(each) for each in notices}
        for name, table in self._tables.items():
            await self._put(name, {key: body for key, body in entries.items() if key not in table.values})

    async def withdraw(self, kind: NoticeKind, *, keep: Iterable[str] = ()) -> None:
        """Remove the pipeline's notices of one kind, except those about the queues or tables in `keep`."""
        await self.remove(Notice(kind, self._pipeline, subject) for subject in self.subjects(kind).difference(keep))

    async def remove(self, entries: Iterable[Manifest | Notice]) -> None:
        """Remove manifests or notices."""
        keys = [each.message_key for each in entries]
        for name, table in self._tables.items():
            await self._put(name, {key: b"" for key in keys if key in table.values})

    def _bodies(self) -> list[bytes]:
        return [body for table in self._tables.values() for body in table.values.values()]

    async def _put(self, name: str, changes: dict[str, bytes]) -> None:
        if changes:
            await self._create(name)
            await self._tables[name].put(changes)

    async def _create(self, name: str) -> None:
        # A `Table` would settle for a queue that needs a running worker to keep its entries.
        manager = self.mq.resource_manager()
        try:
            await manager.describe_queue(name)
        except OMSDestinationException:
            with suppress(OMSDestinationException):  # another process was faster
                await manager.create_queue(name, 1, compact=True)


def is_unavailable(failure: OMSRuntimeException) -> bool:
    """Return whether a failure means that this system or account can never keep manifests. A full disk does not."""
    is_passing = failure.retryable or failure.code == Code.STORAGE_SERVICE_ERROR
    return not is_passing and failure.kind is not ErrorKind.FENCED


@contextmanager
def where_available() -> Iterator[None]:
    """Skip the rest of a block if manifests cannot be kept."""
    try:
        yield
    except OMSRuntimeException as failure:
        if not is_unavailable(failure):
            raise
