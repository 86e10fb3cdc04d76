"""Decides what may still be written when the disk is too full for new messages.

Each kind of write may use the log's headroom down to a floor of its own. The more a write helps to drain the store, the
lower its floor, so the others can never take its room. Acknowledgements and the copies that free space have no floor.
"""

from __future__ import annotations

from enum import Enum

from openmessaging.broker.entry import Decide, EndTransaction, Entry, Expire, Extend, Leave, Routed, Settle, Skip
from openmessaging.model.limits import MOVED_BYTES
from openmessaging.storage.interface import Storage
from openmessaging.storage.log import Log

RESULT_BYTES = 512
"""The room that is kept for each waiting job: its last record with a small result, and the index entries."""
_DEAD_LETTER_RETRY_MS = 10_000


class Write(Enum):
    """A kind of write. Its value is the share of the consumers' headroom that it must leave free."""

    JOB_START = 0.8
    """The record that a job runs. These are left out first, so that each recorded attempt gets its end."""
    JOB_RETRY = 0.7
    """The record that an attempt has failed, and is not the last."""
    MOVE = 0.6
    """A stored message on its way to consumers: a delayed one, a prepared one, or that of a route."""
    OUTCOME = 0.45
    """What is stored together with an acknowledgement: results, next steps, dead letters and expired messages."""
    SMALL_OUTCOME = 0.35
    """An outcome of at most `RESULT_BYTES` per message. Larger ones may be waiting for the space that it frees."""
    DELIVERY = 0.1
    """A lease, and the retry that may follow it."""
    COPY = 0.0
    """A copy that frees space. It may also use the part of the headroom that is kept for that."""


def headroom(log: Storage) -> int:
    """Return the free bytes that new messages must leave on the disk."""
    return log.headroom if isinstance(log, Log) else 0


def is_short(log: Storage) -> bool:
    """Whether a log refuses new messages, or is about to."""
    return isinstance(log, Log) and log.is_short


def is_crowded(log: Storage) -> bool:
    """Whether the records of attempts must do without arguments and tracebacks.

    Those are kept as long as results. With them, working off a backlog would leave the disk as full as before.
    """
    return isinstance(log, Log) and log.is_crowded


def has_room(log: Storage, write: Write, size_bytes: int = 0) -> bool:
    """Return whether a write would leave as much disk space free as its kind must."""
    if not isinstance(log, Log):
        return True

    plan = log.headroom_plan
    floor = plan.copy_bytes + write.value * plan.consumer_bytes
    if write in (Write.JOB_START, Write.JOB_RETRY):
        floor += plan.result_bytes
    return log.unused_bytes() - size_bytes > floor


def may_use_headroom(log: Storage, entry: Entry, write: Write | None) -> bool:
    """Whether an entry that was refused as a send may be stored anyway. By default, its operations tell its kind."""
    operations = {type(operation) for operation in entry.operations}
    if EndTransaction in operations:  # Its markers are tiny, and consumers cannot read past an open transaction.
        return True

    write = write or _kind_of(operations)
    if write is None:
        return False
    if not entry.batches:
        return True

    size_bytes = sum(batch.size for batch in entry.batches)
    messages = sum(batch.count for batch in entry.batches)
    if write is Write.OUTCOME and size_bytes <= messages * RESULT_BYTES:
        write = Write.SMALL_OUTCOME
    return has_room(log, write, size_bytes)


def _kind_of(operations: set[type]) -> Write | None:
    if operations & {Leave, Decide, Routed}:
        return Write.MOVE
    if operations & {Settle, Skip, Expire}:
        return Write.OUTCOME
    return None


def moved_bytes(log: Storage) -> int:
    """Return how many bytes to move in one entry. On a small, full disk, the usual amount would never find room."""
    if isinstance(log, Log):
        return min(MOVED_BYTES, log.unused_bytes() // 32 + 1)
    return MOVED_BYTES


def postpone_dead_letters(refused: Entry) -> Entry:
    """Return the entry that extends the expired leases whose dead letters have found no room."""
    deadline_ms = refused.now_ms + _DEAD_LETTER_RETRY_MS
    extensions = [Extend(each.lease_id, deadline_ms) for each in refused.operations if isinstance(each, Settle)]
    return Entry(refused.now_ms, extensions)


def keep_room_for_results(log: Storage, waiting_jobs: int) -> None:
    """Reserve disk space for the results of all waiting jobs, so that new messages cannot take it."""
    if isinstance(log, Log):
        log.headroom_plan.result_bytes = waiting_jobs * RESULT_BYTES
        log.update_headroom()
