"""The store as Kafka's clients share it: its topics, and changes that are made at once and synced together."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import secrets
from collections.abc import Callable, Sequence
from functools import lru_cache, partial

from openmessaging.broker.kafka.access import TopicAccess
from openmessaging.broker.kafka.reader import TopicReader
from openmessaging.broker.queue import Queue
from openmessaging.broker.runner import Runner
from openmessaging.drivers.embedded.sender import call_in
from openmessaging.model.batch import PRODUCER_BITS, Batch
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka import stored
from openmessaging.model.kafka.batch import CheckedBatch
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import names, patterns
from openmessaging.system.loops import settle
from openmessaging.system.threads import in_thread


class Topics(TopicAccess):
    """The topics of a store, for one event loop."""

    def __init__(self, runner: Runner, outdated_nodes: Callable[[], Sequence[str]] = tuple) -> None:
        super().__init__(runner, outdated_nodes)
        self.reader = TopicReader(runner)
        self.scanning = asyncio.Lock()
        """Held by the one thread that may search by time or count bytes."""
        self.queue_name = partial(names.queue_name, runner.engine)
        self._matching = lru_cache(100)(lambda pattern, _: patterns.matching(pattern, self.all()))
        self._confirming = asyncio.Lock()
        self._asked = self._confirmed = 0
        self._waiting: list[asyncio.Future[None]] = []
        self._producer_id, self._sequence = secrets.randbits(PRODUCER_BITS), 0

    def cluster_id(self) -> str:
        """The store's id in Kafka's form, a UUID in base64. It begins with a letter, as Kafka's tools need."""
        digest = hashlib.sha256(self.runner.store_id().encode()).digest()
        return base64.urlsafe_b64encode(b"o" + digest[:15]).decode().rstrip("=")

    def all(self) -> dict[str, Queue]:
        """The queues that Kafka's clients can use, by topic name."""
        named = [(names.topic_name(self.engine, queue), queue) for queue in list(self.engine.queues.values())]
        return {topic: queue for topic, queue in named if topic is not None}

    def matching(self, pattern: str) -> list[str]:
        """The topics that match a regular expression, and perhaps deleted ones. Raises KafkaError."""
        return self._matching(pattern, self.engine.next_queue_id)

    def name_of(self, topic_id: bytes) -> str:
        """A topic's name by its id. Raises KafkaError."""
        queue = self.engine.queues_by_id.get(names.queue_id(topic_id))
        if queue is None or (topic := names.topic_name(self.engine, queue)) is None:
            raise KafkaError(Error.UNKNOWN_TOPIC_ID)
        return topic

    def wrap(self, batch: CheckedBatch, now_ms: int) -> Batch:
        """A producer's batch as it is stored, with new message ids."""
        first, self._sequence = self._sequence, self._sequence + batch.header.count
        return stored.wrap(batch, now_ms, self._producer_id, first)

    @property
    def is_syncing(self) -> bool:
        """Whether changes are on their way to the disk."""
        return self.runner.failure is None and self.engine.durable < self.runner.storage.max_index()

    async def confirm(self) -> None:
        """Wait until a majority has confirmed that this node still leads. Callers share a round.

        Raises `Code.SERVICE_NOT_AVAILABLE`, `Code.FLUSH_TO_DISK_TIMED_OUT`.
        """
        if not self.runner.replicated:
            return
        self._asked = number = self._asked + 1
        async with self._confirming:
            if self._confirmed < number:
                asked = self._asked
                await in_thread(self.runner.confirm_leadership)
                self._confirmed = asked

    def durable(self) -> asyncio.Future[None]:
        """Wait until all changes so far are as durable as a send. The callers of one iteration share a sync."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._commit, loop)
        self._waiting.append(future := loop.create_future())
        return future

    def _commit(self, loop: asyncio.AbstractEventLoop) -> None:
        waiting, self._waiting = self._waiting, []
        try:
            if self.runner.submit_soon(self._is_pending_locked, partial(call_in, loop, _release, waiting)):
                _release(waiting, None)
        except OMSRuntimeException as failure:
            _release(waiting, failure)

    def _is_pending_locked(self) -> bool:
        if self.runner.failure is not None:
            raise self.runner.failure
        return self.engine.durable < self.runner.storage.max_index()


def _release(waiting: list[asyncio.Future[None]], failure: OMSRuntimeException | None) -> None:
    for future in waiting:
        settle(future, None, failure)
