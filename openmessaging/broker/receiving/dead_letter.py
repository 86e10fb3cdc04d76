"""Moves failed messages to their group's dead-letter queue, and redrives them.

A dead letter keeps body, key, properties and headers, and as headers of its own the message id, born time and born
host of the first sending. Properties that begin with `dead-letter.` say what happened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from openmessaging.broker import ranges
from openmessaging.broker.draft import Draft, batches, original
from openmessaging.broker.group import HeldLease
from openmessaging.broker.queue import Partition
from openmessaging.broker.state import Contents
from openmessaging.model.batch import size_of
from openmessaging.model.dead_letter import PREFIX, gained, sent_back, why_it_stays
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


def add_dead_letters(
    draft: Draft, contents: Contents, lease: HeldLease, spans: list[tuple[int, int]], reason: str, body: bytes = b""
) -> DeadLettered:
    """Add leased messages to the draft as dead letters, in order, as many as fit and at least one. Creates the
    dead-letter queue if missing. A `body` replaces their own."""
    partition = lease.cursor.partition
    records: list[Record] = []
    done: list[int] = []
    damaged: list[int] = []
    failure: OMSRuntimeException | None = None
    room, whole = draft.room, True
    for start, end in spans:
        at = start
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
            ranges.extend(done, at, offset)  # offsets removed by compaction
            at = offset + 1
            try:
                record = original(contents, partition.id, offset)
            except OMSRuntimeException as cause:
                ranges.extend(damaged, offset, at)
                failure = cause
                continue
            facts = gained(
                reason, lease.group.queue.name, lease.group.name, partition.number, lease.attempt, draft.now_ms, offset
            )
            record.properties = {**(record.properties or {}), **facts}
            record.data = body or record.data
            records.append(record)
            room -= size_of(record)
            ranges.extend(done, offset, at)
        if not whole:
            break
        ranges.extend(done, at, end)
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
) -> list[Refused]:
    """Redrive dead letters to `target` and all its groups, or (None) each to its own queue and group.

    They keep id, priority and, if possible, partition, and lose the dead-letter properties except the redrive count.
    Returns the refused ones: of unknown origin, redriven `max_redrives` times, for a queue that is not `allowed`, or
    for a group that is gone while others would get them.

    Raises what `Draft.require_queue` raises.
    """
    refused: list[Refused] = []
    partition = lease.cursor.partition
    found: dict[tuple[str, int | None, int | None, int | None], list[Record]] = {}
    for start, end in spans:
        for offset in _offsets(contents, partition, start, end):
            record = original(contents, partition.id, offset)
            properties = record.properties or {}
            name = target or properties.get(f"{PREFIX}queue")
            if allowed is not None and isinstance(name, str) and not allowed(name):
                refused.append(Refused(offset, f"no right to send to {name}"))
                continue
            if reason := why_it_stays(properties, name, max_redrives):
                refused.append(Refused(offset, reason))
                continue
            assert isinstance(name, str)
            failed_in = None if target else properties.get(f"{PREFIX}group")
            group = draft.groups(name).get(failed_in) if isinstance(failed_in, str) else None
            if failed_in is not None and group is None and draft.groups(name):
                refused.append(Refused(offset, f"{name} has no group {failed_in} any more"))
                continue
            number = properties.get(f"{PREFIX}partition")
            record.properties = sent_back(properties)
            draft.require_queue(name)
            if isinstance(number, int):
                number = draft.base(str(properties.get(f"{PREFIX}queue")), number)
            fits = isinstance(number, int) and 0 <= number < draft.partitions(name)
            given = (record.headers or {}).get("priority")
            priority = given if isinstance(given, int) else None
            only_for = None if group is None else group.id
            found.setdefault((name, number if fits else None, priority, only_for), []).append(record)
    for (name, number, priority, only_for), records in found.items():
        for batch in batches(records, draft.now_ms):
            draft.place(name, number, batch, priority, only_for)
    return refused


def _offsets(contents: Contents, partition: Partition, start: int, end: int) -> Iterable[int]:
    """The offsets of a range that still have a message."""
    if start >= partition.compacted:
        return range(start, end)
    _, holes = contents.live(partition.id, start, end, end - start)
    left = [start, end]
    for first, last in holes:
        ranges.subtract(left, first, last)
    return [offset for first, last in ranges.pairs(left) for offset in range(first, last)]
