"""Decisions that fire, cancel and reschedule delayed messages.

Firing copies a message to its partition and removes it from the delayed partition in one entry, so it happens once even
across a crash. `delayed_partition.py` tracks pending messages; a `TimerIndex` finds them by due time or id.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from openmessaging.broker.draft import Draft, batches, original, queue_named
from openmessaging.broker.entry import Entry, Leave, Placed
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.model.batch import HEADER, OWN_IDS, BatchHeader, decode, is_whole, size_of, with_own
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.message import Record
from openmessaging.model.spi import DelayedInfo
from openmessaging.model.timing import due_ms

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine
    from openmessaging.broker.state import Contents, State
    from openmessaging.storage.timer_index import TimerIndex

FIRED_AT_ONCE = 500
"""Maximum messages that one entry fires."""
_RETRY_MS = 60_000
"""Retry delay for an unreadable message."""


def index(timers: TimerIndex, placed: Placed, dues: Sequence[int], head: bytes, payload: bytes) -> int:
    """Add a delayed batch to the timer index; return its earliest due time."""
    header = BatchHeader(*HEADER.unpack_from(head))
    ids = [(header.first_id, placed.count, 0)]
    if header.attributes & OWN_IDS:
        ids = [(int(headers["messageId"], 16), 1, place) for place, headers in enumerate(_headers(head + payload))]
    return timers.add(placed.partition_id, placed.base_offset, dues, ids, placed.store_ms)


def index_stored(timers: TimerIndex, placed: Placed, data: bytes) -> None:
    """As `index`, with due times from the message headers. Skips a damaged batch."""
    if is_whole(data):
        index(timers, placed, [due_ms(headers["bornTimestamp"], headers) for headers in _headers(data)], data, b"")


def pending_partitions(state: State) -> list[DelayedPartition]:
    """The delayed partitions that have pending messages."""
    return [each for each in state.partitions.values() if isinstance(each, DelayedPartition) and each.pending]


def rebuild(timers: TimerIndex, state: State, contents: Contents) -> None:
    """Add all pending messages to an empty timer index."""
    for partition in pending_partitions(state):
        for offset in partition.waiting():
            try:
                headers = original(contents, partition.id, offset).headers or {}
            except OMSRuntimeException:  # its due time is unreadable: it stays pending
                continue
            due = due_ms(headers["bornTimestamp"], headers)
            timers.add(partition.id, offset, (due,), [(int(headers["messageId"], 16), 1, 0)])


def fire(engine: Engine, draft: Draft) -> None:
    """Move due messages to their partitions: up to `FIRED_AT_ONCE`, as far as they fit the draft. The rest stay due."""
    records: dict[tuple[DelayedPartition, int | None], list[Record]] = {}
    leaving: dict[int, list[int]] = {}
    room = draft.room
    for _, delayed_id, offset in engine.timers.due(draft.now_ms, FIRED_AT_ONCE):
        if room <= 0:
            break
        partition = engine.partitions[delayed_id]
        assert isinstance(partition, DelayedPartition)
        try:
            record = original(engine.contents, delayed_id, offset)
        except OMSRuntimeException:  # damaged: keep it for a retry and fire the others
            engine.timers.defer(delayed_id, offset, draft.now_ms + _RETRY_MS)
            continue
        priority = (record.headers or {}).get("priority")
        room -= size_of(record)
        records.setdefault((partition, priority), []).append(record)
        leaving.setdefault(delayed_id, []).append(offset)
    for (partition, priority), copies in records.items():
        for batch in batches(copies, draft.now_ms):
            draft.place(partition.queue.name, partition.number, batch, priority)
    draft.operations += [Leave(delayed_id, offsets) for delayed_id, offsets in leaving.items()]


def decide_cancel(engine: Engine, now_ms: int, name: str, message_id: str) -> Entry | None:
    """Cancel a delayed message; None if it is not pending.

    Raises `Code.DESTINATION_NOT_FOUND` for a missing queue, `Code.BAD_PARAMETER` for an invalid id.
    """
    found = _find(engine, name, message_id)
    return None if found is None else Entry(now_ms, (Leave(found[0].id, [found[1]], DropReason.CANCELLED),))


def decide_reschedule(engine: Engine, now_ms: int, name: str, message_id: str, new_due_ms: int) -> Entry | None:
    """Change a delayed message's due time. Returns and raises as `decide_cancel`."""
    found = _find(engine, name, message_id)
    if found is None:
        return None
    partition, offset = found
    record = original(engine.contents, partition.id, offset)
    headers = record.headers or {}
    headers["delayTime"] = max(0, new_due_ms - headers["bornTimestamp"])
    draft = Draft(engine, engine.limits, now_ms)
    for batch in batches([record], now_ms):
        draft.place_delayed(partition.queue.name, partition.number, batch, [due_ms(headers["bornTimestamp"], headers)])
    draft.operations.append(Leave(partition.id, [offset]))
    return draft.entry()


def delayed(engine: Engine, name: str, maximum: int, positions: dict[int, int] | None = None) -> list[DelayedInfo]:
    """List delayed messages of a queue, in the order of sending per partition. Raises `Code.DESTINATION_NOT_FOUND`.

    To list them in pages, pass the same `positions` to each call. It keeps the next offset by partition id.
    """
    if positions is None:
        positions = {}

    found: list[DelayedInfo] = []
    for partition in queue_named(engine, name).delayed_partitions.values():
        for offset in partition.waiting(positions.get(partition.id, 0)):
            if len(found) >= maximum:
                return found
            found.append(_describe(engine, partition, offset))
            positions[partition.id] = offset + 1
    return found


def find(engine: Engine, name: str, message_id: str) -> DelayedInfo | None:
    """A delayed message by id; None if it is not pending. Raises as `decide_cancel`."""
    found = _find(engine, name, message_id)
    return None if found is None else _describe(engine, *found)


def _describe(engine: Engine, partition: DelayedPartition, offset: int) -> DelayedInfo:
    record = original(engine.contents, partition.id, offset)
    headers = record.headers or {}
    due = due_ms(headers["bornTimestamp"], headers)
    name = partition.queue.name
    return DelayedInfo(headers["messageId"], name, partition.number, due, record.message_key, len(record.data))


def _find(engine: Engine, name: str, message_id: str) -> tuple[DelayedPartition, int] | None:
    """Locate a pending message by id."""
    queue = queue_named(engine, name)
    try:
        number = int(message_id, 16)
    except ValueError:
        number = -1
    if len(message_id) != 32 or number < 0:
        raise bad_argument(
            f"{message_id!r} is not a message id",
            next_step="Give the message id that the send returned",
            field="messageId",
        )
    delayed_partitions = {partition.id: partition for partition in queue.delayed_partitions.values()}
    for delayed_id, offset in engine.timers.find(number):
        partition = delayed_partitions.get(delayed_id)
        if partition is not None and partition.is_pending(offset):
            return partition, offset
    return None


def _headers(data: bytes) -> list[dict[str, Any]]:
    """The headers of each message of a batch, including the shared ones."""
    header, shared, records = decode(data)
    return [with_own(header, shared, record, place).headers or {} for place, record in enumerate(records)]
