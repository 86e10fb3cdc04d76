"""Moves failed messages to their group's dead-letter queue, and redrives them from there.

A dead letter keeps the body, key, properties and headers of the failed message. It also keeps the message id, born time
and born host of the first send, as headers. Properties whose names begin with `dead-letter.` say what happened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from openmessaging.broker import ranges
from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.group import HeldLease
from openmessaging.broker.queue import Partition
from openmessaging.broker.state import Contents
from openmessaging.model.batch import size_of
from openmessaging.model.dead_letter import DUE, PREFIX, gained, sent_back, why_it_stays
from openmessaging.model.driver.replay import Refused
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record


class DeadLettered(NamedTuple):
    """The result of dead-lettering, as offset ranges. Offsets in neither list did not fit the entry."""

    done: list[tuple[int, int]]
    damaged: list[tuple[int, int]]
    """Unreadable messages."""
    whole: bool
    """Whether the two lists cover all requested offsets."""
    failure: OMSRuntimeException | None = None
    """The last read error."""


class Moved(NamedTuple):
    """The result of a redrive."""

    refused: list[Refused]
    returned: dict[tuple[str, str], list[Record]]
    """The messages that have gone back to the group in which they failed, by the names of its queue and itself."""


def add_dead_letters(
    draft: Draft, contents: Contents, lease: HeldLease, spans: list[tuple[int, int]], reason: str, body: bytes = b""
) -> DeadLettered:
    """Add leased messages to a draft as dead letters, and create the dead-letter queue if it is missing.

    The messages are added in order, as many as fit the entry, and at least one. A non-empty `body` replaces their own.
    """
    partition = lease.cursor.partition
    records: list[Record] = []
    done: list[int] = []
    damaged: list[int] = []
    failure: OMSRuntimeException | None = None
    room = draft.room
    whole = True

    for start, end in spans:
        next_offset = start
        try:
            offsets = _offsets(contents, partition, start, end)
        except OMSRuntimeException as cause:
            ranges.extend(damaged, start, end)
            failure = cause
            continue

        for offset in offsets:
            if room <= 0 and records:
                whole = False
                break
            ranges.extend(done, next_offset, offset)  # offsets removed by compaction
            next_offset = offset + 1
            try:
                record = original(contents, partition.id, offset)
            except OMSRuntimeException as cause:
                ranges.extend(damaged, offset, next_offset)
                failure = cause
                continue

            failure_properties = gained(
                reason, lease.group.queue.name, lease.group.name, partition.number, lease.attempt, draft.now_ms, offset
            )
            record.properties = {**(record.properties or {}), **failure_properties}
            record.data = body or record.data
            records.append(record)
            room -= size_of(record)
            ranges.extend(done, offset, next_offset)

        if not whole:
            break
        ranges.extend(done, next_offset, end)

    name = lease.group.dead_letter_queue
    if records and not draft.has_queue(name):
        draft.create_queue(name, 1, {}, limited=False)
    for batch in batches(records, draft.now_ms):
        draft.place(name, 0, batch)
    draft.count_dead(lease.group.id, len(records))
    return DeadLettered(ranges.pairs(done), ranges.pairs(damaged), whole, failure)


def move(
    draft: Draft,
    contents: Contents,
    lease: HeldLease,
    spans: list[tuple[int, int]],
    target: str | None,
    max_redrives: int,
    allowed: Callable[[str], bool] | None = None,
) -> Moved:
    """Redrive dead letters.

    With a `target`, they go to that queue and all its groups. With None, each goes back to its own queue and group.
    They keep their id, their priority and, if possible, their partition. They lose the dead-letter properties, except
    for the redrive count. A prepared message that was given up goes to all groups, and not before its due time.

    A dead letter is refused if its origin is unknown, if it was redriven `max_redrives` times, if its queue is not
    `allowed`, or if its group is gone and other groups would get it.

    Raises as `Draft.require_queue`.
    """
    refused: list[Refused] = []
    returned: dict[tuple[str, str], list[Record]] = {}
    partition = lease.cursor.partition
    # The key is the queue, the partition number, the priority, and the id of the only group that gets the messages.
    by_destination: dict[tuple[str, int | None, int | None, int | None], list[Record]] = {}
    for start, end in spans:
        for offset in _offsets(contents, partition, start, end):
            record = original(contents, partition.id, offset)
            properties = record.properties or {}
            name = target or properties.get(f"{PREFIX}queue")
            if allowed is not None and isinstance(name, str) and not allowed(name):
                refused.append(Refused(offset, f"no right to send to {name}"))
                continue

            reason = why_it_stays(properties, name, max_redrives)
            if reason:
                refused.append(Refused(offset, reason))
                continue
            assert isinstance(name, str)

            group_name = None if target else properties.get(f"{PREFIX}group")
            group = draft.groups(name).get(group_name) if isinstance(group_name, str) else None
            group_is_gone = group_name is not None and group is None
            if group_is_gone and draft.groups(name):
                refused.append(Refused(offset, f"{name} has no group {group_name} any more"))
                continue

            record.properties = sent_back(properties)
            draft.require_queue(name)
            number = _original_partition(draft, name, properties)
            due_ms = properties.get(DUE)
            if isinstance(due_ms, int) and due_ms > draft.now_ms:
                draft.place_delayed(name, number, batches([record], draft.now_ms)[0], [due_ms])
                continue

            only_for = None if group is None else group.id
            by_destination.setdefault((name, number, _priority_of(record), only_for), []).append(record)
            if group is not None:
                returned.setdefault((name, group.name), []).append(record)

    for (name, number, priority, only_for), records in by_destination.items():
        for batch in batches(records, draft.now_ms):
            draft.place(name, number, batch, priority, only_for)
    return Moved(refused, returned)


def _original_partition(draft: Draft, queue: str, properties: dict[str, Any]) -> int | None:
    """Return the number of the partition that a dead letter came from, or None if `queue` has no such partition."""
    number = properties.get(f"{PREFIX}partition")
    if not isinstance(number, int):
        return None

    number = draft.base(str(properties.get(f"{PREFIX}queue")), number)
    return number if 0 <= number < draft.partitions(queue) else None


def _priority_of(record: Record) -> int | None:
    priority = (record.headers or {}).get("priority")
    return priority if isinstance(priority, int) else None


def _offsets(contents: Contents, partition: Partition, start: int, end: int) -> Iterable[int]:
    """Return the offsets in `[start, end)` that still have a message after compaction."""
    if start >= partition.compacted:
        return range(start, end)

    _, holes = contents.live(partition.id, start, end, end - start)
    left = [start, end]
    for first, last in holes:
        ranges.subtract(left, first, last)
    return [offset for first, last in ranges.pairs(left) for offset in range(first, last)]
