"""Decides to which tables and feeds the writes of a job go."""

from __future__ import annotations

import zlib
from itertools import groupby
from typing import Literal

from openmessaging.drivers.redis.codec import Argument, to_entry
from openmessaging.drivers.redis.jobs.changes import COPY, Write, note_fields, record_fields
from openmessaging.drivers.redis.jobs.importer import Importer
from openmessaging.drivers.redis.jobs.runner import Runner
from openmessaging.drivers.redis.settings import checked_config, retention_of
from openmessaging.model import dead_letter
from openmessaging.model.jobs.table import JobWrites, MessageWrite
from openmessaging.model.message import Record, partition_of_key

_LETTER_SETTINGS = retention_of(checked_config({}, {})).decode()
"""Those of a new dead-letter queue. The script creates it, which also works on a full server."""


class Router:
    """Routes the writes that a group makes on behalf of a queue."""

    def __init__(self, runner: Runner, importer: Importer, queue: str, group: str, max_age: float) -> None:
        self._runner = runner
        self._importer = importer
        self._queue = queue
        self._group = group
        self._max_age = max_age
        self._letters = dead_letter.queue_of(queue, group)

    async def route(self, writes: JobWrites, *, copies_first: bool = True) -> list[Write]:
        """Return writes in the order in which to store them. Raises as `Catalog.provide` for the queue of a job.

        With `copies_first`, the copies for other slots are among them. Otherwise they are sent afterwards.
        """
        routed = []
        for note in writes.notes:
            if note.task is not None and self._runner.catalog.default_partitions is not None:
                await self._runner.layout(note.queue, must_exist=True)  # The server may be full when the step is due.
            routed += await self._state("note", note.queue, note_fields(note), copies_first)
        for message in writes.messages:
            routed.append(await self._message(message))
        for record in writes.records:
            routed += await self._state("record", record.queue, record_fields(record), copies_first)
        for note in writes.deleted_notes:
            routed += await self._state("note", note.queue, note_fields(note), copies_first)
        return _by_slot(routed) if self._runner.connection.topology.sharded else routed

    async def _state(
        self, kind: Literal["note", "record"], queue: str, fields: list[Argument], copies_first: bool
    ) -> list[Write]:
        layout = await self._runner.layout(queue)
        if not await self._importer.is_owner(queue, self._group):
            return await self._append(kind, queue, fields)

        write = Write(kind, layout.keys.prefix, fields, queue)
        if not (copies_first and layout.is_spread and await self._importer.is_shared(queue, self._max_age)):
            return [write]

        write.options = {"is_copied": True}
        return [*await self._append(kind, queue, [*fields, COPY, "1"]), write]

    async def _append(self, kind: Literal["note", "record"], queue: str, fields: list[Argument]) -> list[Write]:
        feed = (await self._runner.feeds(queue, self._group)).of(kind)
        return [] if feed is None else [Write("append", feed.prefix, fields, feed=feed)]

    async def _message(self, message: MessageWrite) -> Write:
        if message.queue == self._letters:
            return await self._letter(message.record)

        layout = await self._runner.layout(message.queue, must_exist=True)
        write = Write("message", layout.keys.prefix, to_entry(message.record)[1:], message.queue)
        if message.delay_ms:
            write.options["delay_ms"] = message.delay_ms
        if len(layout.streams) > 1:
            write.options["partition"] = _partition_of(message.record, len(layout.streams))
        return write

    async def _letter(self, record: Record) -> Write:
        feed = (await self._runner.feeds(self._queue, self._group)).of("letter")
        assert feed is not None

        headers = dict(record.headers or {})
        headers.pop("delayTime", None)
        headers.pop("expireTime", None)
        fields = to_entry(Record(record.data, record.message_key, record.properties, headers))[1:]

        table = None if (await self._runner.layout(self._queue)).is_spread else self._queue
        return Write("letter", feed.prefix, fields, table, feed, {"settings": _LETTER_SETTINGS})


def _partition_of(record: Record, partitions: int) -> int:
    if record.message_key is not None:
        return partition_of_key(record.message_key, partitions)
    return zlib.crc32((record.headers or {})["messageId"].encode()) % partitions


def _by_slot(writes: list[Write]) -> list[Write]:
    """Put the writes of one kind and slot next to each other, copies first, so that a plan needs few steps."""
    ordered = []
    for _, run in groupby(writes, lambda write: write.feed.kind if write.feed else write.kind):
        ordered += sorted(run, key=lambda write: (write.kind != "append", write.prefix))
    return ordered
