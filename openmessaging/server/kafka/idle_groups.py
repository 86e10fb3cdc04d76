"""Checks for abandoned groups from time to time, while this node leads. `broker/kafka/group_expiry.py` decides."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import DeleteGroup, Entry
from openmessaging.broker.kafka import group_expiry
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka.errors import KafkaError
from openmessaging.server.kafka.topics import Topics
from openmessaging.system.supervisor import supervise
from openmessaging.system.threads import in_thread

logger = logging.getLogger("openmessaging.server")
_INTERVAL = 600.0
"""Seconds between checks, as in Kafka. The first is no earlier, so that consumers have come back after an outage."""
_AT_ONCE = 100


class IdleGroups:
    """Deletes groups after `retention` seconds (None: never). `with_members` gives the names of those that have any."""

    def __init__(self, topics: Topics, retention: float | None, with_members: Callable[[], Iterable[str]]) -> None:
        self._topics, self._with_members = topics, with_members
        self._retention_ms = None if retention is None else round(retention * 1000)
        self._in_use: set[str] = set()
        interval = _INTERVAL if retention is None else min(retention / 2, _INTERVAL)
        self._task = supervise("kafka-idle-groups", partial(self._run, interval))

    def used(self, name: str) -> None:
        """Keep the next check from taking a group for idle."""
        self._in_use.add(name)

    async def _run(self, interval: float) -> None:
        while True:
            await asyncio.sleep(max(interval, 0.5))
            with suppress(OMSRuntimeException, KafkaError):  # the next check, or the next leader, does the rest
                await self.check()

    async def check(self) -> None:
        """Check all groups, a few at a time."""
        try:
            self._in_use.update(self._with_members())
            ids = await in_thread(group_expiry.candidates, self._topics.engine)
            for at in range(0, len(ids), _AT_ONCE):
                expired: list[tuple[str, str]] = []
                self._topics.change(None, partial(self._decide, ids[at : at + _AT_ONCE], expired))
                for each in expired:
                    logger.info("the Kafka group %r of %s was idle for kafka.offsets_retention, and is deleted", *each)
                await asyncio.sleep(0)
        finally:
            self._in_use.clear()

    def _decide(self, ids: list[int], expired: list[tuple[str, str]], engine: Engine, now_ms: int) -> Entry:
        entry = group_expiry.check(engine, now_ms, ids, self._retention_ms, self._in_use)
        groups = [engine.groups[each.group_id] for each in entry.operations if isinstance(each, DeleteGroup)]
        expired += [(each.name, each.queue.name) for each in groups]
        return entry

    def close(self) -> None:
        """Stop checking."""
        self._task.cancel()
