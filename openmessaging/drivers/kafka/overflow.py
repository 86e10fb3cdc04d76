"""The part of a group's progress that does not fit into the metadata of its offsets.

When thousands of messages wait for a retry while later ones are settled, a member stores the partition's whole state as
a snapshot in the topic `QUEUE.GROUP.oms-progress`. Its commits then point to the snapshot, and list only what has
changed since. So no restart repeats a settled message, and a snapshot that no commit points to has no effect.

The topic is compacted, which leaves the newest snapshot of each partition.
"""

from __future__ import annotations

import asyncio
import logging
import time
import zlib
from collections.abc import Awaitable, Callable, Collection, Coroutine
from concurrent.futures import CancelledError
from functools import partial
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from msgspec.structs import replace

from openmessaging.drivers.kafka.catalog import Catalog
from openmessaging.drivers.kafka.census import Census
from openmessaging.drivers.kafka.failures import UNANSWERED
from openmessaging.drivers.kafka.offsets import Commit, OffsetTracker
from openmessaging.drivers.kafka.progress import Pointer, Progress, decode_snapshot, encode_snapshot
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.topics import Topic
from openmessaging.model import dead_letter
from openmessaging.model.batch import encode_own
from openmessaging.model.destination import split_name
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, Placement

logger = logging.getLogger("openmessaging.driver.kafka")

SUFFIX = ".oms-progress"
_HOUR_MS = 3_600_000
_SETTINGS = {"compact": True, "kafka": {"min.compaction.lag.ms": _HOUR_MS, "segment.ms": _HOUR_MS}}
"""A snapshot outlasts the next one by an hour, since that one's commit may have failed."""
_RECORD_BYTES = 500_000
"""A larger snapshot is split into several records."""
_ANSWER_WITHIN = 20.0
"""Seconds for which a thread waits for the event loop to store or read a snapshot."""
_ATTEMPTS_EVERY = 5.0
"""The least number of seconds between a partition's snapshots, if only attempts and due times need a new one."""
_TRY_AGAIN_AFTER = 60.0
"""Seconds after a refusal until the next snapshot is tried."""
_EARLIER_MEMBERS = (
    "the group has members of release 0.5.0 or earlier or of another client, or its members cannot be listed. "
    "Upgrade all its consumers"
)

Send = Callable[[Topic, OutgoingBatch], Awaitable[Placement]]


class Snapshots:
    """Stores and reads the snapshots of all groups, in the event loop."""

    def __init__(self, catalog: Catalog, reader: Reader, send: Send) -> None:
        self._catalog = catalog
        self._reader = reader
        self._send = send

    async def store(self, queue: str, partition: int, data: bytes) -> Pointer:
        """Store a partition's snapshot in a queue, which is created if it is missing. Raises OMSRuntimeException."""
        topic = self._catalog.known.get(queue) or await self._create(queue)
        if not topic.allows("READ"):
            self._catalog.forget(queue)  # The right may be granted before the next try.
            raise error(Code.FORBIDDEN, f"the account may not read {topic.native}", next_step="Grant READ on it")

        # A listener of an earlier release whose `*` matches the topic skips messages that are for another group.
        for_nobody = {dead_letter.ONLY_FOR: SUFFIX, dead_letter.ONLY_IN: queue}

        offsets = []
        for part, start in enumerate(range(0, len(data), _RECORD_BYTES)):
            now_ms = time.time_ns() // 1_000_000
            headers = {"messageId": "", "bornTimestamp": now_ms}
            record = Record(data[start : start + _RECORD_BYTES], f"{partition}/{part}", {**for_nobody}, headers)
            placement = await self._send(topic, OutgoingBatch(queue, 0, encode_own([record], now_ms)))
            offsets.append(placement.base_offset)
        return Pointer(zlib.crc32(data), tuple(offsets))

    async def _create(self, queue: str) -> Topic:
        try:
            return await self._catalog.use(queue, 1, _SETTINGS)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.BAD_PARAMETER, Code.BAD_REQUEST):
                raise
        return await self._catalog.use(queue, 1)  # Without compaction, the brokers' retention limits its size.

    async def complete(self, queue: str, progress: Progress) -> Progress:
        """Add its snapshot to a committed state. One that is gone or forbidden is logged and left out.

        Raises `Code.SERVICE_NOT_AVAILABLE` or `Code.REQUEST_TIMEOUT`.
        """
        if progress.snapshot is None:
            return progress

        try:
            return progress.after(await self._read(queue, progress.snapshot))
        except OMSRuntimeException as failure:
            if failure.code in UNANSWERED:
                raise
            logger.warning("%s cannot be read, so acknowledged messages may be delivered again: %s", queue, failure)
            return progress

    async def _read(self, queue: str, pointer: Pointer) -> Progress:
        topic = await self._catalog.find(queue)

        data = b""
        for offset in pointer.offsets:
            found = await self._reader.records(topic, 0, offset, 1)
            data += found[offset].data if offset in found else b""

        if not data or zlib.crc32(data) != pointer.checksum:
            step = "Keep this topic for as long as its group has waiting retries"
            raise error(Code.DESTINATION_NOT_FOUND, "the snapshot of the group was deleted", next_step=step)
        return decode_snapshot(data)


def queue_of(queue: str, group: str) -> str:
    """The full name of the queue with a group's snapshots; `queue` is a full name."""
    return f"{queue}.{group}{SUFFIX}"


class Overflow:
    """The snapshots of one group and queue, for the threads that commit. It is created in the event loop.

    Its methods raise a retriable KafkaException while the brokers do not answer.
    """

    def __init__(self, snapshots: Snapshots, queue: str, census: Census) -> None:
        self.census = census
        self.obstacle: str | None = None
        """Why no snapshot can be used at present, with the next step. Commits then keep only what fits."""
        self._loop = asyncio.get_running_loop()
        self._snapshots = snapshots
        self._queue = queue
        self._refused_until = 0.0

    def wants_commit(self, tracker: OffsetTracker) -> bool:
        """Whether a tracker's last commit has left something out, and it is time for another try."""
        return tracker.is_cut_short and time.monotonic() > tracker.snapshot_at + _ATTEMPTS_EVERY

    def to_commit(self, tracker: OffsetTracker, also: Collection[int] = ()) -> Commit | None:
        """Return `OffsetTracker.to_commit`, after storing a snapshot if the state does not fit."""
        commit = tracker.to_commit(also)
        if commit is None:
            return None

        fits = not commit.is_cut_short
        if fits and not tracker.has_snapshot:
            return commit

        # An earlier release would deliver again what only a snapshot has as settled.
        if self._wait_for(self.census.has_earlier_members()):
            tracker.snapshot_at = time.monotonic()
            self._note(_EARLIER_MEMBERS)
            return tracker.to_commit(also, lists_all=True)

        is_recent = tracker.has_snapshot and time.monotonic() < tracker.snapshot_at + _ATTEMPTS_EVERY
        can_wait = commit.is_whole and is_recent
        if fits or can_wait or not self._store(tracker):
            return commit

        later = tracker.to_commit(also)
        if later is not None and not later.is_whole:  # Of what was settled meanwhile, some waits for the next commit.
            return replace(later, version=commit.version)
        return later

    def to_hand_over(self, tracker: OffsetTracker) -> Commit | None:
        """Return the last commit of a partition's owner, which keeps all attempts and due times.

        The next owner may be of an earlier release, so the metadata also repeats as much of the snapshot as fits.
        """
        commit = tracker.to_commit(lists_all=True)
        if commit is None or not commit.is_cut_short or not self._store(tracker):
            return commit

        last = tracker.to_commit(lists_all=True)
        if last is not None and last.version == commit.version:
            return last
        return self.to_commit(tracker)  # What was settled meanwhile must not be among what is left out.

    def complete(self, progress: Progress) -> Progress:
        """Return `Snapshots.complete`."""
        if progress.snapshot is None:
            return progress
        return self._wait_for(self._snapshots.complete(self._queue, progress))

    def _store(self, tracker: OffsetTracker) -> bool:
        """Store a snapshot of a tracker. Returns False if the brokers refuse that."""
        tracker.snapshot_at = time.monotonic()
        if time.monotonic() < self._refused_until:
            return False

        try:
            tracker.store_snapshot(partial(self._store_progress, tracker.partition))
        except OMSRuntimeException as refusal:
            self._refused_until = time.monotonic() + _TRY_AGAIN_AFTER
            step = "Create that topic or grant CREATE on it, and grant READ and WRITE"
            self._note(f"it cannot be written ({refusal.reason}). {step}")
            return False

        self.obstacle = None
        return True

    def _note(self, obstacle: str) -> None:
        if obstacle != self.obstacle:
            text = "more messages wait than Kafka's offsets can record, so a restart may repeat acknowledged messages "
            text += "and bring retries early. The topic %s would prevent that, but %s"
            logger.warning(text, split_name(self._queue)[1], obstacle)
        self.obstacle = obstacle

    def _store_progress(self, partition: int, progress: Progress) -> Pointer:
        return self._wait_for(self._snapshots.store(self._queue, partition, encode_snapshot(progress)))

    def _wait_for[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the event loop, and return its result."""
        unanswered = KafkaError(KafkaError._TIMED_OUT, f"{self._queue} did not answer")
        if self._loop.is_closed():
            work.close()
            raise KafkaException(unanswered)

        answer = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return answer.result(_ANSWER_WITHIN)
        except (OMSRuntimeException, TimeoutError, CancelledError) as failure:
            if isinstance(failure, OMSRuntimeException) and failure.code not in UNANSWERED:
                raise
            answer.cancel()
        raise KafkaException(unanswered)
