"""A small key-value table in a queue, which any number of processes read and write.

Where the system has no compaction, writers do it: they append a copy of every entry and let the system delete what
came before. A copy carries the offset of its original, so it never replaces a value that was written meanwhile.

`AccessPoint.table` cannot hold these tables. It would take such a copy for the newest value, RocketMQ cannot provide
it, and its emulation keeps every message where the system does not compact.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from openmessaging.model.driver.replay import is_stale
from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, OMSUnsupportException, error
from openmessaging.model.formats.stored import PIPELINE_STATE, format_of_message
from openmessaging.model.message import Message
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.stream import StreamingIterator
from openmessaging.runtime.positions import stream_name
from openmessaging.system.attempts import Attempts

COMPACT_AFTER = 1_000
"""The number of outdated messages that starts a compaction."""
_COMPACT_BYTES = 8 << 20
_COMPACT_SECONDS = 3_600.0
"""RocketMQ deletes messages by age, whatever a queue's settings, so entries are also copied as time passes."""
_RELOAD_SECONDS = 120.0
"""A reader that was away for longer may have missed a tombstone."""
_READ_BACK_SECONDS = 120.0
"""Longer than the open transaction of a killed process blocks Kafka's readers."""
_RETENTIONS: tuple[dict[str, Any], ...] = (
    {"compact": True},
    {"retention_bytes": 8 * _COMPACT_BYTES},
    {"retention": "consumed"},
    {},
)
"""The settings of a new queue: the first that the system supports."""
_KEEPER = "connect-retention"
"""A consumer group that never consumes. Its position tells the system which messages are still needed."""
_ORIGINAL = "connect.original"
_START = "connect.start"
"""The offset from which the queue has every entry."""


class Table:
    """The newest body of each key in a queue. An empty body deletes its key; a missing queue is an empty table.

    With `must_last`, it is an error if the broker's retention has deleted entries.
    """

    def __init__(self, mq: AccessPoint, queue: str, *, must_last: bool = True) -> None:
        self._must_last = must_last
        self.queue = queue
        self.values: dict[str, bytes] = {}
        """The entries as of the last `refresh`."""
        self._mq = mq
        self._factory = mq.message_factory()
        self._copies = True
        """Whether compaction is up to the writers."""
        self._versions: dict[str, int] = {}
        self._later_formats: dict[str, int] = {}
        """The format number of each entry that this release cannot read, by key."""
        self._reader: StreamingIterator | None = None
        self._config: dict[str, Any] | None = None
        self._reading, self._maintaining = asyncio.Lock(), asyncio.Lock()
        self._start = self._last = self._named_start = -1
        self._count = self._bytes = 0
        self._read_at = self._compacted_at = 0.0

    async def refresh(self) -> None:
        """Read what was written since the last call.

        Raises `Code.STORAGE_SERVICE_ERROR` if entries have expired, or if one is in a later format.
        """
        async with self._reading:
            try:
                if time.time() - self._read_at > _RELOAD_SECONDS or not await self._read_on():
                    await self._load()
            except OMSDestinationException:
                self.values, self._reader, self._config = {}, None, None
                self._later_formats.clear()
            self._read_at = time.time()
            self._refuse_later_formats()

    async def put(self, changes: Mapping[str, bytes]) -> None:
        """Write entries, then read until they and everything written before them are in `values`."""
        await self.create()
        await self._append([self.message(key, value) for key, value in changes.items()])

    def message(self, key: str, value: bytes) -> Message:
        """The message that writes an entry, for a caller that sends it together with others. Call `create` first."""
        self._refuse_later_formats()
        message = self._factory.create_message(self.queue, value, key=key, partition=0)
        if self._start >= 0:
            message.properties[_START] = self._start
        return message

    async def create(self) -> None:
        """Create the queue unless it exists."""
        if self._config is not None:
            return
        async with self._maintaining:
            manager = self._mq.resource_manager()
            try:
                info = await manager.describe_queue(self.queue)
            except OMSDestinationException:
                for retention in _RETENTIONS:
                    with suppress(OMSUnsupportException):
                        with suppress(OMSDestinationException):  # another process was faster
                            await manager.create_queue(self.queue, 1, **retention)
                        break
                info = await manager.describe_queue(self.queue)
            if _needs_keeper(info.config) and _KEEPER not in info.groups:
                async with self._mq.create_pull_consumer(self.queue, _KEEPER):
                    pass
            await self.refresh()
            self._config = info.config

    async def compact(self) -> None:
        """Copy all entries to the end of the queue, if that is due."""
        if not self._copies:
            return
        await self.refresh()
        if not self._copies or not self._versions or not self._is_due():
            return
        await self.create()
        async with self._maintaining:
            start, copies = self._last, []
            for key, version in list(self._versions.items()):
                if key not in self.values and version < self._start:
                    del self._versions[key]
                else:
                    copies.append(self.message(key, self.values.get(key, b"")))
                    copies[-1].properties[_ORIGINAL] = version
            await self._append(copies)
            marker = self.message(_START, b"")
            marker.properties[_START] = start
            await self._append([marker])
            if _needs_keeper(self._config or {}):
                await self._mq.resource_manager().seek_group(self.queue, _KEEPER, {0: start})

    def _refuse_later_formats(self) -> None:
        for key, number in self._later_formats.items():
            PIPELINE_STATE.check(number, f"the entry {key!r} of {self.queue}")

    def _is_due(self) -> bool:
        return (
            self._count > COMPACT_AFTER + 2 * len(self.values)
            or self._bytes > _COMPACT_BYTES + 2 * sum(map(len, self.values.values()))
            or time.time() - self._compacted_at > _COMPACT_SECONDS
        )

    async def _append(self, messages: list[Message]) -> None:
        end = -1
        async with self._mq.create_producer() as producer:
            # Not as a list, which on Kafka would be a transaction.
            for result in await asyncio.gather(*(producer.send(message) for message in messages)):
                end = max(end, result.offset or 0)
        attempts = Attempts(_READ_BACK_SECONDS, longest=0.1)
        await self.refresh()
        while self._last < end:
            if not await attempts.pause():
                reason = f"{self.queue} does not return what was written to it"
                raise error(Code.REQUEST_TIMEOUT, reason, next_step="Check the broker")
            await self.refresh()

    async def _read_on(self) -> bool:
        """Read from the position, and return whether there is a valid one."""
        try:
            if self._reader is not None:
                await self._read(self._reader, self.values)
        except OMSRuntimeException as failure:
            if not is_stale(failure):
                raise
            self._reader = None
        return self._reader is not None

    async def _load(self) -> None:
        """Read the table anew, from the start that its last message names."""
        self._reader, self._versions = None, {}
        self._later_formats.clear()
        self._start = self._last = self._named_start = -1
        info = await self._mq.resource_manager().describe_queue(self.queue)
        self._copies, first = not info.config.get("compact"), info.offsets[0][0]
        async with self._mq.create_streaming_consumer() as streams:
            stream, start = stream_name(info.name, 0), first
            if self._copies and await (end := await streams.seek_to_end(stream)).has_previous():
                start = (await end.previous()).properties.get_long(_START, first)
            reader = await streams.seek(stream, f"offset:{start}")
        values = await self._read(reader, {})
        has_expired = self._copies and self._last < 0 and first > 1 and not _needs_keeper(info.config)
        if self._must_last and (has_expired or 0 <= self._named_start < first):
            step = "Delete that queue to start without them. `--state URL` keeps them in another system"
            raise error(Code.STORAGE_SERVICE_ERROR, f"the broker has deleted entries of {self.queue}", next_step=step)
        self.values, self._reader = values, reader

    async def _read(self, reader: StreamingIterator, values: dict[str, bytes]) -> dict[str, bytes]:
        while await reader.has_next():
            message = await reader.next()
            key, self._last = message.key or "", message.offset or 0
            if self._copies and not self._is_newest(key, message):
                continue

            self._later_formats.pop(key, None)
            number = format_of_message(message.record)
            if number > PIPELINE_STATE.newest:
                self._later_formats[key] = number
            elif message.body:
                values[key] = message.body
            else:
                values.pop(key, None)
        return values

    def _is_newest(self, key: str, message: Message) -> bool:
        """Count a message towards the next compaction, and return whether it has the newest value of its key."""
        self._named_start = max(self._named_start, message.properties.get_long(_START, -1))
        start = self._last if self._start < 0 else self._named_start
        if start > self._start:
            self._start, self._count, self._bytes = start, 0, 0
            self._compacted_at = message.get_header("bornTimestamp") / 1000
        self._count += 1
        self._bytes += len(message.body)
        version = message.properties.get_long(_ORIGINAL, self._last)
        if version < self._versions.get(key, -1):
            return False
        self._versions[key] = version
        return True


def _needs_keeper(config: Mapping[str, Any]) -> bool:
    return not config.get("compact") and config.get("retention") != "keep"
