"""Browsing a queue without a group, round-robin over its partitions."""

from __future__ import annotations

from collections.abc import Iterator
from time import monotonic

from openmessaging import blocking as oms

READ = 500
ROUND = 0.2
"""Seconds for one round of polls when all partitions are empty."""


def browse(
    access_point: oms.AccessPoint, queue: str, wait: float | None, begin: dict[int, int] | None = None
) -> Iterator[list[oms.Message]]:
    """Messages from the oldest on, or from an offset per partition; ends after `wait` seconds without one (None:
    never).

    Raises OMSDestinationException (`Code.DESTINATION_NOT_FOUND`).
    """
    info = access_point.resource_manager().describe_queue(queue)
    positions = {number: first for number, (first, _) in enumerate(info.offsets)} | (begin or {})
    with access_point.create_pull_consumer() as reader:
        arrived = monotonic()
        round_time = 0.0
        while True:
            found = False
            for partition, offset in positions.items():
                messages = reader.receive_from(
                    queue, partition, offset, max_messages=READ, timeout=round_time / len(positions)
                )
                if messages:
                    positions[partition] = (messages[-1].offset or 0) + 1
                    found = True
                    yield messages
            now = monotonic()
            if found:
                arrived = now
            left = ROUND if wait is None else arrived + wait - now
            if not found and left <= 0:
                return
            round_time = 0.0 if found else min(left, ROUND)
