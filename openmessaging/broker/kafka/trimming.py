"""Deletes the oldest messages of a topic's partitions, compacted ones too."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import CountHoles, Entry, Trim
from openmessaging.broker.jobs import dropping
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.driver.accounting import DropReason

_STEP = 1_000
"""Messages that are counted while the store's lock is held."""


def trim(runner: Runner, starts: Mapping[Partition, int], reason: DropReason) -> None:
    """Move the starts of partitions, and wait for the disk. Unsettled messages are counted under `reason`.

    Raises `Code.STORAGE_SERVICE_ERROR`, `Code.SERVICE_NOT_AVAILABLE`.
    """
    dropping.take_steps(runner, partial(decide_trim, starts, reason))
    while not _try_trim(runner, starts, reason):
        pass
    runner.flush()  # another caller's trim may be pending, and the index must not get ahead of the log
    for partition, start in starts.items():
        runner.indexes.trim(partition.id, start)


def decide_trim(starts: Mapping[Partition, int], reason: DropReason, _: Engine, now_ms: int) -> Entry:
    """Return the entry that moves the starts of partitions, without counting their holes."""
    return Entry(now_ms, [Trim(each.id, start, reason) for each, start in starts.items() if start > each.start])


def _try_trim(runner: Runner, starts: Mapping[Partition, int], reason: DropReason) -> bool:
    """Trim, unless a partition is trimmed or compacted while its holes are counted."""
    before = [(each.start, each.generation) for each in starts]
    holes = [
        CountHoles(partition.id, _holes_from(runner, partition, start))
        for partition, start in starts.items()
        if partition.holes and partition.start < start < partition.compacted
    ]
    unchanged = False

    def decide(engine: Engine, now_ms: int) -> Entry | None:
        nonlocal unchanged
        unchanged = before == [(each.start, each.generation) for each in starts]
        trims = decide_trim(starts, reason, engine, now_ms).operations
        return Entry(now_ms, [*trims, *holes]) if unchanged else None

    dropping.apply(runner, decide)
    return unchanged


def _holes_from(runner: Runner, partition: Partition, start: int) -> int:
    left, at = partition.holes, partition.start
    while at < start:
        with runner.lock:
            if at < partition.start or partition.id not in runner.engine.partitions:
                break
            at, holes = runner.contents.live(partition.id, at, start, _STEP)
        left -= sum(last - first for first, last in holes)
    return max(left, 0)
