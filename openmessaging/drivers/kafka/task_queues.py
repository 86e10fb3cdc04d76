"""The partitions of queues of tasks. Does no I/O.

A partition belongs to one worker, and jobs have no key. So a queue of tasks gets several partitions, and each job goes
to the next one, even within a batch.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import lru_cache
from itertools import zip_longest

PARTITIONS = 12
"""The default number for a queue of tasks. It divides evenly among 1, 2, 3, 4, 6 and 12 workers."""


def how_to_grow(topic: str, partitions: int) -> str:
    """Return the next step for a topic that has fewer partitions than workers."""
    count = max(2 * partitions, PARTITIONS)
    return f"Add partitions, as with `kafka-topics.sh --alter --topic {topic} --partitions {count}`"


@lru_cache
def order_of(count: int) -> tuple[int, ...]:
    """Return the order in which partitions get jobs: 0, 6, 3, 9 and so on for twelve.

    Workers are assigned runs of neighbouring partitions, so consecutive jobs go to partitions that are far apart.
    """
    if count == 1:
        return (0,)

    middle = (count + 1) // 2
    upper = [middle + each for each in order_of(count - middle)]
    return tuple(each for pair in zip_longest(order_of(middle), upper) for each in pair if each is not None)


def first_turn(newest_ms: Sequence[int]) -> int:
    """Return the place in `order_of` at which a new sender begins, so that it continues where others have stopped.

    `newest_ms` has the time of each partition's newest record, or -1 for none. The partition that has waited longest is
    next.
    """
    times = [newest_ms[partition] for partition in order_of(len(newest_ms))]
    if min(times) == max(times):
        return random.randrange(len(times))  # noqa: S311 - It only keeps senders apart.

    last = times.index(max(times))
    return min(range(len(times)), key=lambda turn: (times[turn], (turn - last) % len(times)))


class Rotation:
    """A sender's place in the order of a topic's partitions."""

    def __init__(self, turn: int) -> None:
        self._turn = turn

    def take(self, jobs: int, partitions: int) -> list[int]:
        """Return the partitions of the next jobs."""
        order = order_of(partitions)
        turns = range(self._turn, self._turn + jobs)
        self._turn += jobs
        return [order[turn % partitions] for turn in turns]
