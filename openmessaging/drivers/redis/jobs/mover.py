"""Moves the jobs that clients with `emulate=` put into side queues to their queue, with their delays and priorities."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from openmessaging.drivers.redis.catalog import logger
from openmessaging.drivers.redis.codec import from_entry, to_entry
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.changes import Change, Write
from openmessaging.drivers.redis.jobs.importer import Importer
from openmessaging.drivers.redis.jobs.layout import SIDE_INDEX, WAITING_SIDE, Feed
from openmessaging.drivers.redis.jobs.runner import Runner
from openmessaging.drivers.redis.jobs.signals import wait_for_event
from openmessaging.drivers.redis.jobs.writer import MARK_SECONDS, Writer
from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.model.timing import due_ms

_BUSY_INTERVAL = 1.0
"""Seconds between looks at side queues in which others hold messages, or which are in other slots."""
_QUIET_INTERVAL = 20.0
"""Seconds between looks for the first side queue in another slot."""
_AFTER_FAILURE = 5.0
_WAITING_NOTE = "oms-wait"
"""The property of a message in the waiting queue. It ends with its partition."""


class Mover:
    """Empties the side queues of one worker's queue."""

    def __init__(self, runner: Runner, importer: Importer, writer: Writer, spec: SubscriptionSpec) -> None:
        self._runner = runner
        self._importer = importer
        self._writer = writer
        self._queue = spec.destination
        self._group = spec.group
        self._lease_ms = round(spec.config.invisible_time * 1000)
        self._moved: dict[Feed, list[str]] = {}
        """The entries that are stored in the queue, and not yet acknowledged in their side queue."""

        self.has_news = asyncio.Event()
        self.has_looked = asyncio.Event()

    async def run(self) -> None:
        """Move jobs until this is cancelled."""
        while True:
            try:
                pause = await self._look()
            except OMSRuntimeException as failure:
                logger.warning("the side queues of %s are not read, trying again: %s", self._queue, failure)
                pause = _AFTER_FAILURE
            finally:
                self.has_looked.set()  # The first claim waits for it.

            await wait_for_event(self.has_news, pause)

    async def _look(self) -> float | None:
        """Move one batch from each side queue. Returns the seconds until the next look, or None to wait for news."""
        is_spread = (await self._runner.layout(self._queue)).is_spread
        feeds = await self._runner.feeds(self._queue, self._group)

        index = next((sign for sign in feeds.signs if sign.endswith(SIDE_INDEX)), None)
        if index is None or not await self._importer.exists(index):
            return _QUIET_INTERVAL if is_spread else None

        is_busy = is_spread
        for feed in feeds.feeds:
            if feed.kind == "side" and await self._importer.exists(feed.stream):
                is_busy |= await self._move_batch(feed)
            else:
                self._moved.pop(feed, None)

        if any(self._moved.values()):
            return 0.0
        return _BUSY_INTERVAL if is_busy else None

    async def _move_batch(self, feed: Feed) -> bool:
        """Acknowledge the last batch, and move the next. Returns whether other consumers hold entries."""
        runner = self._runner
        prefix = (await runner.layout(self._queue)).keys.prefix
        marks = f"{prefix}job-step/{feed.stream}/"

        moved = self._moved.pop(feed, [])
        entries, is_held, groups = await runner.run_on_feed(scripts.DRAIN, feed, moved=moved, lease_ms=self._lease_ms)
        if moved:
            await runner.connection.execute(*[("EXPIRE", marks + entry, MARK_SECONDS) for entry in moved])
            await self._writer.trim_later(feed.queue)

        changes = []
        for entry in entries:
            entry_id, fields, *_ = entry
            if fields:  # Otherwise it was purged.
                write = self._write(feed, prefix, entry, has_other_groups=groups > 1)
                changes.append(Change([write], once=marks + entry_id.decode()))
        if changes:
            await self._writer.store(scripts.WRITE, self._queue, changes)

        self._moved[feed] = [entry[0].decode() for entry in entries]
        return bool(is_held)

    def _write(self, feed: Feed, prefix: str, entry: Sequence[Any], *, has_other_groups: bool) -> Write:
        entry_id, fields, attempts, retry_ms = entry
        record = from_entry(entry_id, fields)
        headers = record.headers or {}
        properties = record.properties = record.properties or {}

        due = due_ms(headers.get("bornTimestamp", 0), headers) if headers.get("delayTime") else 0
        if feed.queue.endswith(WAITING_SIDE):  # Its retries only count down the delay.
            partition = str(properties.pop(_WAITING_NOTE, "")).rpartition(" ")[2]
            dead_letter.restore_group(properties, self._queue)
            options = {"due_ms": due, "partition": int(partition) if partition.isdecimal() else 0}
        else:
            options = {"due_ms": max(due, retry_ms), "partition": feed.partition, "attempts": attempts}
            if has_other_groups and dead_letter.ONLY_FOR not in properties:  # They read the side queue themselves.
                properties |= dead_letter.only_for(self._queue, self._group)

        given = {name: value for name, value in options.items() if value}
        return Write("message", prefix, to_entry(record)[1:], self._queue, options=given)
