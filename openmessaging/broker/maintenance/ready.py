"""Finds out for how long work has been ready: due, and held back by nothing but the lack of a free consumer.

Everything here is called under the store's lock, and costs no more than a receive.
"""

from __future__ import annotations

from collections.abc import Iterator

from openmessaging.broker.admin import lag_of
from openmessaging.broker.contents import StoredContents
from openmessaging.broker.engine import Engine
from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.queue import Queue
from openmessaging.broker.receiving import throttle

_LOOK_AHEAD = 32
"""How many of a group's next messages are looked at."""
_LOOK_AHEAD_BYTES = 1 << 20


def ready_since_ms(engine: Engine, group: Group, contents: StoredContents, now_ms: int) -> int | None:
    """Return since when a consumer of a group could have had a message, or None if it would get none now."""
    if group.throttle is not None and throttle.closed_until(group.throttle, now_ms) is not None:
        return None

    times = _times_of_next(engine, group, contents, now_ms) if _is_selective(group) else None
    if times is None:
        times = [time_ms for cursor in group.cursors for time_ms in _times_of_first(group, cursor, contents, now_ms)]
    if not times:
        return None

    # Under a rate limit, no message was ready before the group's turn.
    has_rate = group.throttle is not None and group.throttle.rate_limit is not None
    turn_ms = int(group.throttle.next_ms) if group.throttle is not None and has_rate else 0
    return max(min(times), turn_ms)


def first_stored_ms(queue: Queue, contents: StoredContents) -> int | None:
    """Return when the oldest message was stored that waits for a queue's first group, or None if none does."""
    filled = [each for each in queue.partitions if each.unclaimed < each.visible]
    return min((contents.store_ms(each.id, each.unclaimed) for each in filled), default=None)


def _is_selective(group: Group) -> bool:
    """Return whether a group may pass over messages that are due, because of their task, their key or a filter."""
    has_blocked_keys = group.config.order == "key" and not group.is_at_rest()
    has_reserved = any(partition.reserved for partition in group.queue.partitions)
    return has_blocked_keys or has_reserved or group.limits is not None or group.condition() is not None


def _times_of_next(engine: Engine, group: Group, contents: StoredContents, now_ms: int) -> list[int] | None:
    """Return since when the messages of the next receive are ready, or None if one receive is not enough to tell."""
    entry = engine.decide_peek(now_ms, group, _LOOK_AHEAD, contents.budget(_LOOK_AHEAD_BYTES))
    leases = entry.leases()
    if entry.operations and not leases:
        return None

    times = []
    for lease in leases:
        span = group.by_partition[lease.partition_id].waiting.at(lease.start)
        due_ms = span.visible_ms if span else 0
        times.append(due_ms or contents.store_ms(lease.partition_id, lease.start))
    return times


def _times_of_first(group: Group, cursor: Cursor, contents: StoredContents, now_ms: int) -> Iterator[int]:
    """Yield since when a cursor's first retries and its first new message are ready."""
    partition = cursor.partition
    for span in cursor.waiting.due(now_ms, _LOOK_AHEAD):
        yield span.visible_ms or contents.store_ms(partition.id, span.start)

    # The offsets that are left may all be those of compacted messages, or of the markers of Kafka's transactions.
    if cursor.next < partition.visible and lag_of(group, cursor, contents) > 0:
        yield contents.store_ms(partition.id, cursor.next)
