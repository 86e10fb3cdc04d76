"""Deletes the messages that are beyond their queue's limit of age or size."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from openmessaging.broker.jobs import dropping
from openmessaging.broker.kafka import trimming
from openmessaging.broker.maintenance.steps import Steps, cost
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.driver.accounting import DropReason

EXPIRE_INTERVAL = 60.0
"""Seconds between checks while no segment fills up."""


class Retention:
    """Applies `retention_age` and `retention_bytes`. Called by one thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._check_at = 0.0
        self._segment = -1
        self.outdated_nodes: Callable[[], Sequence[str]] = tuple
        """Names the nodes of a cluster that could not read a trim between holes."""
        self.doubts_clock: Callable[[], bool] = bool
        """Says whether the other nodes of a cluster contradict this one's clock. Then no message is too old."""

    def expire(self, segment: int) -> Steps[None]:
        """Trim the partitions if it is time, or the newest segment is another than before.

        Raises `Code.STORAGE_SERVICE_ERROR`.
        """
        runner, starts = self._runner, {}
        if runner.clock.monotonic() < self._check_at and segment == self._segment:
            return
        check_at = runner.clock.monotonic() + EXPIRE_INTERVAL
        with runner.lock:
            limited = [queue for queue in runner.engine.queues.values() if queue.retention() != (None, None)]
        for partition in [each for queue in limited for each in queue.partitions if each.start < each.visible]:
            while partition.queue.retention()[1] is not None and runner.indexes.add_up(partition.id):
                yield cost(1 << 20)
            start = self._expired_before(partition)
            if start > partition.start and not (start < partition.compacted and self.outdated_nodes()):
                starts[partition] = start
            yield cost(messages=100)
        # A partition with a running pass waits for the next round, or the pass would have to begin again.
        if ready := {each: start for each, start in starts.items() if each.id not in runner.rewriting}:
            # These are taken here, so that timers can fire between them.
            for _ in dropping.steps(runner, partial(trimming.decide_trim, ready, DropReason.RETENTION)):
                yield cost(messages=dropping.STEP)
            trimming.trim(runner, ready, DropReason.RETENTION)
        self._check_at, self._segment = check_at if ready == starts else 0.0, segment

    def _expired_before(self, partition: Partition) -> int:
        """The offset below which messages are too old, or without which the partition still has its size."""
        runner = self._runner
        age_ms, size = partition.queue.retention()
        by_age = 0 if age_ms is None or self.doubts_clock() else runner.live.older_than(partition, age_ms)
        if size is None:
            return by_age
        with runner.lock:  # or a purge between the two lookups would shift the bytes
            start, end = partition.start, partition.visible
            excess = runner.indexes.size(partition.id, start, end).bytes - size
            if excess <= 0:
                return by_age
            entry = runner.indexes.at_byte(partition.id, start, excess)
        return max(by_age, end if entry is None else min(entry.base_offset, end))
