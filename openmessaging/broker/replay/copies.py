"""Copies a range of one queue to another.

Progress is recorded in the entry that stores the batches, so a crash neither repeats nor skips a message.
"""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.broker import backlog
from openmessaging.broker.contents import runs
from openmessaging.broker.draft import Draft, check_keys, no_partition, queue_named
from openmessaging.broker.entry import AdvanceCopy, CreateCopy, EndCopy, Entry
from openmessaging.broker.replay.copy_state import Copy
from openmessaging.broker.state import Contents, State
from openmessaging.model.batch import SPARSE, Batch, cut, parse_header, thin
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.limits import BATCH_BYTES

MAX_KEPT = 1_000
"""Copies that a store remembers, under way or complete."""
_MIN_BATCH_COST = BATCH_BYTES // 1_000
"""The bytes that a batch counts for at least, so that a step also ends among aborted or damaged ones."""


def begin(
    draft: Draft, state: State, name: str, source: str, target: str, bounds: Sequence[tuple[int, int]], keep: bool
) -> Entry:
    """Start a named copy unless it exists; `keep` retains its record after completion.

    Raises `Code.DESTINATION_NOT_FOUND` for a missing queue, `Code.BAD_PARAMETER` for a name that is another copy's, for
    bounds that do not fit the partitions, and at the maximum.
    """
    found = state.copies.get(name)
    if found is not None:
        if (found.source, found.target) != (source, target):
            text = f"the copy {name} already exists, from {found.source} to {found.target}"
            raise bad_argument(text, next_step="Give another name, or end that copy", field="name")
        return draft.entry()
    queue = queue_named(state, source)
    if len(bounds) > len(queue.partitions):
        raise no_partition(source, len(bounds) - 1, len(queue.partitions))
    if len(state.copies) >= MAX_KEPT:
        raise bad_argument(
            f"the limit of {MAX_KEPT:,} copies is reached", next_step="End those that are complete", field="name"
        )
    draft.require_queue(target)
    starts = [start for start, _ in bounds]
    ends = [min(end, partition.visible) for (_, end), partition in zip(bounds, queue.partitions, strict=False)]
    draft.operations.append(CreateCopy(name, source, target, starts, ends, keep))
    return draft.entry()


def advance(draft: Draft, state: State, contents: Contents, name: str, max_messages: int) -> Entry:
    """Copy about `max_messages` or a megabyte more; no operation if the copy is complete.

    Messages keep key, properties, id, priority and order; damaged ones are skipped. Partition `n` maps to `n` modulo
    the target's partition count. Raises `Code.DESTINATION_NOT_FOUND` for a missing copy or queue, `Code.BAD_PARAMETER`
    for a message without a key if the target is compacted, and as `backlog.check_room` while the target is full.
    """
    copy = copy_named(state, name)
    source, target = queue_named(state, copy.source), queue_named(state, copy.target)
    if copy.info.left:
        max_messages = backlog.room_for(state, contents, [target.name], max_messages)

    room = BATCH_BYTES
    for number, (at, end) in enumerate(zip(copy.positions, copy.ends, strict=True)):
        if at >= end:
            continue
        partition = source.partitions[number]
        begun, end = at, min(end, partition.visible)
        at = max(at, partition.start)
        while at < end and max_messages > 0 and room > 0:
            base, stop, data = contents.raw(partition.id, at)
            stop = min(end, stop)
            for batch in _batches(data, max(at - base, 0), stop - base) if data else ():
                if target.compact:
                    check_keys(batch, target.name)
                draft.place(target.name, partition.base % target.count, batch, partition.priority)
                max_messages -= batch.count
            room -= max(len(data), _MIN_BATCH_COST)
            at = stop if base < end else end
        at = max(at, begun)
        if at != begun:
            draft.operations.append(AdvanceCopy(name, number, at))
        if at < end:
            return draft.entry()
    if not copy.keep:
        draft.operations.append(EndCopy(name))
    return draft.entry()


def copy_named(state: State, name: str) -> Copy:
    """A copy by name. Raises `Code.DESTINATION_NOT_FOUND`."""
    copy = state.copies.get(name)
    if copy is None:
        raise error(Code.DESTINATION_NOT_FOUND, f"there is no copy {name}", next_step="Start the copy again")
    return copy


def _batches(data: bytes, first: int, last: int) -> list[Batch]:
    """The messages from `first` to `last` (exclusive) of a batch, as batches without holes."""
    header = parse_header(data)
    if first >= last:
        return []
    if not header.attributes & SPARSE:
        if (first, last) == (0, header.count):
            return [cut(data, header)]
        return [thin(data, range(first, last))]
    return [thin(data, range(start, end)) for start, end in runs(data, first, last)]
