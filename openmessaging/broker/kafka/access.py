"""Reads and changes the state for Kafka's listener, which waits for the disk and the other nodes itself."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, TopicOperation
from openmessaging.broker.jobs import dropping
from openmessaging.broker.queue import Queue
from openmessaging.broker.runner import Runner
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import KAFKA_FORMAT


class TopicAccess:
    """Access to a store under its lock. `outdated_nodes` names the nodes of a cluster that could not read topics."""

    def __init__(self, runner: Runner, outdated_nodes: Callable[[], Sequence[str]]) -> None:
        self.runner = runner
        self.engine = runner.engine
        self._outdated_nodes = outdated_nodes

    def look[T](self, look: Callable[[Engine], T]) -> T:
        """Return what a function finds under the store's lock. Unlike `Runner.read`, this waits for no other node."""
        with self.runner.lock:
            self.runner.tick_locked()
            return look(self.engine)

    def change(self, queue: Queue | None, decide: Callable[[Engine, int], Entry | None], *, dry: bool = False) -> bool:
        """Decide on an entry about a queue and, unless `dry`, apply it; return whether there is one to be synced.

        Raises what `decide` raises, KafkaError if the queue was deleted meanwhile, and `Code.STORAGE_SERVICE_ERROR`,
        `Code.SERVICE_NOT_AVAILABLE`.
        """
        runner = self.runner
        if not self.engine.has_had_topics and (outdated := self._outdated_nodes()):
            reason = f"Kafka's clients would stop the nodes of an earlier release: {', '.join(outdated)}. Upgrade them"
            raise KafkaError(Error.POLICY_VIOLATION, reason)
        with runner.lock:
            if failure := runner.closed or runner.failure:
                raise failure.with_traceback(None)
            if queue is not None and self.engine.queues.get(queue.name) is not queue:
                raise KafkaError(Error.UNKNOWN_TOPIC_OR_PARTITION)
            runner.settle_acks_locked()
            entry = decide(self.engine, runner.clock.now_ms())
            if dry or entry is None or not (entry.operations or entry.placed):
                return False
            if isinstance(runner.storage, Log) and (entry.placed or isinstance(entry.operations[-1], TopicOperation)):
                runner.storage.require_format(KAFKA_FORMAT)
            if entry.placed:
                runner.stage_locked(entry, reserved=False)
            else:  # The group of a queue's workers can be moved or deleted from here too.
                dropping.stage_without_steps_locked(runner, entry)
            return True
