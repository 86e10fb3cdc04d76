"""Reads the manifests of a queue's captured tables, and compares them with the queue as it is now."""

from __future__ import annotations

import time
from collections.abc import Sequence

from msgspec.structs import replace

from openmessaging.connectors.captured import table_of
from openmessaging.connectors.manifest import (
    CopyState,
    Manifest,
    Notice,
    NoticeKind,
    Start,
    manifest_queue,
    read_manifests,
    read_notices,
    store_time,
)
from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, OMSSecurityException
from openmessaging.model.formats.stored import PIPELINE_STATE
from openmessaging.model.spi import QueueInfo
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming import chunks
from openmessaging.streaming.chunks import Range

_READ_MESSAGES = 1_000
_ASK_AGAIN = 60.0
"""Seconds after which a reader without the right tries again. A server may log each refusal."""


class Manifests:
    """The manifests of one queue, as of the last `refresh`. There are none without the right to read them."""

    def __init__(self, driver: BlockingDriver, queue: str) -> None:
        self._driver = driver
        self._queue = queue
        self._offsets: Range | None = None
        self._refused_until = 0.0
        self._in_namespace: list[Manifest] = []
        self._notices: list[Notice] = []
        self.starting: str | None = None
        """The pipeline that is about to copy tables to the queue, until that gets a manifest or a message."""
        self.valid: list[Manifest] = []
        self.outdated: list[Manifest] = []
        """Those that describe an earlier queue of the same name."""

    def refresh(self) -> None:
        """Read the manifests again if any has changed. Otherwise this is a single request, unless a copy is awaited."""
        if self.is_refused:
            return

        name = manifest_queue(self._queue)
        try:
            offsets = self._driver.describe_queue(name).offsets[0]
            if offsets != self._offsets:
                self._read(name, offsets[0])
            elif not (self.starting or self.copying):
                return
        except (OMSDestinationException, OMSSecurityException) as failure:
            if isinstance(failure, OMSSecurityException):
                self._refused_until = time.monotonic() + _ASK_AGAIN
            offsets, self._in_namespace, self._notices = None, [], []

        self._compare_with_queue()
        self._offsets = offsets

    @property
    def is_refused(self) -> bool:
        """Whether the account may not read manifests."""
        return time.monotonic() < self._refused_until

    @property
    def dead_letters(self) -> dict[str, str]:
        """By table, the pipeline that has made dead letters of the last changes of some rows."""
        noticed = {(each.pipeline, each.subject) for each in self._notices if each.notice is NoticeKind.DEAD_LETTERS}
        return {each.table: each.pipeline for each in self.valid if (each.pipeline, each.source_table) in noticed}

    def pipelines_with(self, kind: NoticeKind) -> set[str]:
        """Return the pipelines that capture tables to the queue and have a notice, unless they are deleted."""
        capturing = {each.pipeline for each in self.valid if each.state is not CopyState.POLLED}
        deleted = {each.pipeline for each in self._notices if each.notice is NoticeKind.DELETED}
        return {name for name in capturing - deleted if Notice(kind, name) in self._notices}

    @property
    def failed(self) -> set[str]:
        """The pipelines that have failed, and have not caught up since."""
        return self.pipelines_with(NoticeKind.FAILED)

    @property
    def copying(self) -> list[Manifest]:
        """Those whose table is being copied, or waits for its turn."""
        return [each for each in self.valid if each.state is CopyState.COPYING]

    @property
    def progress(self) -> object:
        """A value that changes while the pipelines of `copying` copy any table, to any queue of the namespace."""
        pipelines = {each.pipeline for each in self.copying}
        related = [each for each in self._in_namespace if each.pipeline in pipelines]
        return {each.message_key: each.progress for each in related if each.state is CopyState.COPYING}

    def _read(self, name: str, position: int) -> None:
        # There is no fixed end, because compaction may delete a manifest as soon as a newer one is stored.
        records = {}
        while found := chunks.read_next(self._driver, name, 0, position, _READ_MESSAGES, may_shrink=True):
            chunk, position = found
            records.update({record.message_key: record for record in chunk.records})

        for record in records.values():
            PIPELINE_STATE.check_message(record, name)

        bodies = [record.data for record in records.values()]
        self._notices = read_notices(bodies)
        self._in_namespace = [self._as_it_stands(each) for each in read_manifests(bodies)]

    def _as_it_stands(self, manifest: Manifest) -> Manifest:
        if manifest.state is CopyState.COPYING and Notice(NoticeKind.DELETED, manifest.pipeline) in self._notices:
            return replace(manifest, state=CopyState.ABANDONED)
        return manifest

    def _compare_with_queue(self) -> None:
        own = [each for each in self._in_namespace if each.queue == self._queue]
        starting = [each for each in self._notices if (each.notice, each.subject) == (NoticeKind.STARTING, self._queue)]
        if not (own or starting):
            self.valid, self.outdated, self.starting = [], [], None
            return

        info = self._driver.describe_queue(self._queue)
        own = [each for each in own if not self._is_of_other_queue(each, info.offsets)]
        self.outdated = [each for each in own if self._is_outdated(each, info.offsets)]
        self.valid = [each for each in own if each not in self.outdated]
        self.starting = starting[0].pipeline if starting and not self.valid and self._is_new(info) else None

    def _is_new(self, info: QueueInfo) -> bool:
        """Return whether the queue has never had a message, as far as its offsets tell."""
        begins_at = self._driver.traits.max_first_offset
        return not info.messages and (begins_at is None or all(end <= begins_at for _, end in info.offsets))

    def _is_of_other_queue(self, manifest: Manifest, ranges: Sequence[Range]) -> bool:
        """Return whether a manifest that names no message has outlived its queue, or that is put to another use."""
        origin, end = manifest.origin, ranges[0][1]
        if manifest.starts or origin is None:
            return False
        if origin.history and self._has_other_message(0, origin):
            return True
        if end <= origin.offset:
            return end < origin.offset

        newest = chunks.read_before(self._driver, self._queue, 0, end)
        if newest is not None:
            return not table_of(newest.records[0].properties)

        # A capture stores a start before it sends, so messages without one were not its own.
        has_sent = any(each.starts for each in self._in_namespace if each.queue == self._queue)
        return not has_sent and not manifest.is_adopted

    def _is_outdated(self, manifest: Manifest, ranges: Sequence[Range]) -> bool:
        for partition, start in manifest.starts.items():
            reached = max(start.offset + start.is_exact, manifest.ends.get(partition, 0))
            if partition >= len(ranges) or ranges[partition][1] < reached:
                return True
            if start.is_exact and self._has_other_message(partition, start):
                return True
        return False

    def _has_other_message(self, partition: int, start: Start) -> bool:
        try:
            found = Reader(self._driver, self._queue, partition, start.history).read(start.offset, 1)
        except OMSRuntimeException as failure:
            if not is_stale(failure):
                raise
            return "restored" not in failure.reason  # a restore brings back the manifest together with its queue

        stored_ms = store_time(found, start.offset)
        return bool(stored_ms and start.stored_ms) and stored_ms != start.stored_ms
