"""The store as Kafka's clients share it: its topics, and changes that are made at once and synced together."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from functools import partial

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, PutTopic
from openmessaging.broker.maintenance.statistics import StoredBytes
from openmessaging.broker.queue import Queue
from openmessaging.broker.runner import Runner
from openmessaging.broker.topics.reader import TopicReader
from openmessaging.drivers.embedded.sender import call_in
from openmessaging.model.batch import PRODUCER_BITS, Batch
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.kafka import stored
from openmessaging.model.kafka.batch import CheckedBatch
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import names
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import KAFKA_FORMAT
from openmessaging.system.loops import settle


class Topics:
    """The topics of a store, for one event loop."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.engine = runner.engine
        self.reader = TopicReader(runner)
        self.sizes = StoredBytes(runner)
        self.scanning = asyncio.Lock()
        """Held by the one thread that may search by time or count bytes."""
        self.queue_name = partial(names.queue_name, runner.engine)
        self._waiting: list[asyncio.Future[None]] = []
        self._producer_id, self._sequence = secrets.randbits(PRODUCER_BITS), 0

    def all(self) -> dict[str, Queue]:
        """The queues that Kafka's clients can use, by topic name."""
        named = [(names.topic_name(self.engine, queue), queue) for queue in list(self.engine.queues.values())]
        return {topic: queue for topic, queue in named if topic is not None}

    def by_id(self) -> dict[bytes, str]:
        """The names of the topics by their ids."""
        return {names.topic_id(queue): topic for topic, queue in self.all().items()}

    def wrap(self, batch: CheckedBatch, now_ms: int) -> Batch:
        """A producer's batch as it is stored, with new message ids."""
        first, self._sequence = self._sequence, self._sequence + batch.header.count
        return stored.wrap(batch, now_ms, self._producer_id, first)

    def change(self, queue: Queue | None, decide: Callable[[Engine, int], Entry | None], *, dry: bool = False) -> None:
        """Decide on an entry about a queue and, unless `dry`, apply it. It is on disk after `durable`.

        Raises what `decide` raises, KafkaError if the queue was deleted meanwhile, and OMSRuntimeException 1501, 1503.
        """
        runner = self.runner
        with runner.lock:
            if failure := runner.closed or runner.failure:
                raise failure.with_traceback(None)
            if queue is not None and self.engine.queues.get(queue.name) is not queue:
                raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
            runner.settle_acks_locked()
            entry = decide(self.engine, runner.clock.now_ms())
            if dry or entry is None or not (entry.operations or entry.placed):
                return
            if isinstance(runner.storage, Log) and (entry.placed or isinstance(entry.operations[-1], PutTopic)):
                runner.storage.require_format(KAFKA_FORMAT)
            runner.stage_locked(entry, reserved=not entry.placed)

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
