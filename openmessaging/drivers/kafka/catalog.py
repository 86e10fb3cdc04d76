"""A cache of topic metadata and partitioners, which polls for added partitions and for recreated or deleted topics."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.kafka.contact import CHECK_EVERY
from openmessaging.drivers.kafka.partitioners import CRC32C, MURMUR2, PARTITIONERS, Stated, in_use
from openmessaging.drivers.kafka.reader import Reader
from openmessaging.drivers.kafka.task_queues import Rotation, first_turn
from openmessaging.drivers.kafka.topics import UNSEEN, Topic, Topics
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.keys import Partitions
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.driver.kafka")
SAY_IT = 'Name its partitioner: KAFKA_SETTINGS={"partitioner": "murmur2"} as Java has it, or "crc32c"'
_PRIORITY = ".oms-priority-"
"""What follows a queue's name in the names of the side queues of its priorities."""


class Catalog:
    """A cache of topics, by the full names of their queues.

    `changed` is awaited before a topic is used whose partition count has changed, or that was recreated. `answered`
    is called after each poll that the cluster has answered. `task_partitions` is the number of partitions with which a
    queue of tasks is created, or None for that of other queues.
    """

    def __init__(
        self,
        topics: Topics,
        reader: Reader,
        stated: Stated,
        changed: Callable[[Topic], Awaitable[object]],
        answered: Callable[[], object],
        task_partitions: int | None,
    ) -> None:
        self._topics = topics
        self._reader = reader
        self._stated = stated
        self._changed = changed
        self._answered = answered
        self._task_partitions = task_partitions
        self.task_queues: dict[str, bool] = {}
        """The queues that hold the jobs of tasks, each with whether its jobs have records."""
        self._rotations: dict[str, Rotation] = {}
        self.known: dict[str, Topic] = {}
        self._seen: dict[str, Topic] = {}
        """The topics that are polled. Includes those dropped from `known`, because Kafka's clients still cache their
        partition counts."""
        self._asked: dict[str, asyncio.Task[Topic]] = {}
        self._choosing: dict[str, asyncio.Task[str]] = {}
        self._watching: asyncio.Task[None] | None = None

    def ask(self, name: str) -> asyncio.Task[Topic]:
        """Start looking up a queue, and creating it if that is allowed. Concurrent callers share the task."""
        return _shared(self._asked, name, partial(self.use, name))

    async def get(self, name: str) -> Topic:
        """Return a queue's topic as `ask` does, without waiting if it is known. Raises `Code.DESTINATION_NOT_FOUND`."""
        known = self.known.get(name)
        return known if known is not None else await shielded(self.ask(name))

    async def use(self, name: str, partitions: int | None = None, config: dict[str, Any] | None = None) -> Topic:
        """Look up a queue, bypassing the cache, and create it if allowed; see `Topics.use`."""
        return await self._keep(await self._topics.use(name, partitions or self.new_partitions(name), config))

    def new_partitions(self, name: str) -> int | None:
        """The number of partitions with which a queue is created on first use, if it differs from the usual one."""
        return self._task_partitions if name in self.task_queues else None

    def task_queue_of(self, name: str) -> str | None:
        """The queue of tasks that a queue is, or of which it holds a priority."""
        if name in self.task_queues:
            return name
        main = name.rpartition(_PRIORITY)[0]
        return main if main in self.task_queues else None

    def rotation(self, topic: Topic) -> Rotation | None:
        """The order in which a topic's partitions get jobs, or None if it holds no jobs."""
        if topic.name not in self._rotations and self.task_queue_of(topic.name) is not None:
            self._rotations[topic.name] = Rotation(first_turn([-1] * topic.partitions))
        return self._rotations.get(topic.name)

    async def find(self, name: str) -> Topic:
        """Look up a queue, bypassing the cache, and never create it. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._keep(await self._topics.find(name))

    async def _keep(self, topic: Topic) -> Topic:
        before = self._seen.get(topic.name)
        if before is not None and (before.partitions, before.id) != (topic.partitions, topic.id):
            await self._changed(topic)

        if topic.partitions > 1 and topic.name not in self._rotations and self.task_queue_of(topic.name) is not None:
            turn = first_turn(await self._topics.newest_times(topic))
            self._rotations.setdefault(topic.name, Rotation(turn))

        known = self.known.get(topic.name)
        topic = replace(topic, partitioner=self._stated.of(topic.native) or (known and known.partitioner) or None)
        self.known[topic.name] = self._seen[topic.name] = topic
        self._watching = self._watching or supervise("kafka-topic-watcher", self._watch)
        return topic

    def forget(self, name: str) -> None:
        """Drop a changed or deleted queue from the cache, so that its next use looks it up."""
        self.known.pop(name, None)

    async def partitions(self, name: str) -> Partitions:
        """A queue's number of partitions, with the partitioner for its keys. Raises `Code.DESTINATION_NOT_FOUND`."""
        topic = await self.get(name)
        chosen = topic.partitioner
        if chosen is None and self._places_keys(topic):
            chosen = await shielded(_shared(self._choosing, name, partial(self._choose, topic)))
        return Partitions(topic.partitions, PARTITIONERS[chosen or MURMUR2])

    async def _choose(self, topic: Topic) -> str:
        chosen = CRC32C  # the partitioner of releases up to 0.2, for an account that cannot read the records
        if not topic.allows("READ"):
            logger.warning("%s. %s", unreadable(topic), SAY_IT)
        else:
            spans = await self._topics.offsets(topic)
            chosen = in_use(await self._reader.placements(topic, spans))
            if chosen == CRC32C:
                logger.info("keys of %s are placed by CRC-32C, as its newest records are", topic.native)
        if known := self.known.get(topic.name):
            self.known[topic.name] = replace(known, partitioner=chosen)
        return chosen

    def is_guessed(self, topic: Topic) -> bool:
        """Whether a topic's partitioner is a guess: none is configured, and the account may not read the records."""
        return self._places_keys(topic) and self._stated.of(topic.native) is None and not topic.allows("READ")

    def _places_keys(self, topic: Topic) -> bool:
        """Whether a topic's partitioner matters. Jobs have no keys."""
        return topic.partitions > 1 and self.task_queue_of(topic.name) is None

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_EVERY)
            topics = list(self._seen.values())
            answers = await self._topics.are_current(topics)
            if any(isinstance(each, bool) or each.code in UNSEEN for each in answers):
                self._answered()
            for topic, current in zip(topics, answers, strict=True):
                if isinstance(current, OMSRuntimeException):
                    if current.code == Code.DESTINATION_NOT_FOUND:
                        self.forget(topic.name)
                        del self._seen[topic.name]
                elif not current:
                    with suppress(OMSRuntimeException):  # the next check tries again
                        await self.find(topic.name)

    async def close(self) -> None:
        """Stop polling, and wait for the lookups that pending sends depend on."""
        try:
            await asyncio.gather(*self._asked.values(), *self._choosing.values(), return_exceptions=True)
        finally:
            if self._watching is not None:
                self._watching.cancel()


def unreadable(topic: Topic) -> str:
    """The warning for a topic whose partitioner cannot be detected without READ permission."""
    cause = "the account may not read the topic"
    return f"keys of {topic.native} are placed by CRC-32C, as in releases up to 0.2, because {cause}"


def _shared[T](tasks: dict[str, asyncio.Task[T]], name: str, work: Callable[[], Awaitable[T]]) -> asyncio.Task[T]:
    def ended(task: asyncio.Task[T]) -> None:
        del tasks[name]
        task.cancelled() or task.exception()  # its callers may be gone

    if name not in tasks:
        tasks[name] = asyncio.ensure_future(work())
        tasks[name].add_done_callback(ended)
    return tasks[name]
