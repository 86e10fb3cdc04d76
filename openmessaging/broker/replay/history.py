"""The check that a reader's offset still means what it did.

Offsets are used again in a queue that is made again, and in a store that is restored or has lost the end of its log.
So each page comes with a *history*, which the reader gives back with its next read. It names the store, the queue and
the last message that the reader has passed. As with Raft's logs, two partitions that agree on that message agree on all
before it. Where it is deleted, the store's id decides.
"""

from __future__ import annotations

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.queue import Partition, Queue
from openmessaging.model.driver.replay import stale_offset
from openmessaging.model.errors import bad_argument


def checked(history: str, store_id: str, queue: Queue, number: int, contents: StoredContents) -> tuple[int, int]:
    """The offset after a history's last message, and that message's store time. Raises `Code.BAD_PARAMETER`."""
    if not history:
        return 0, 0
    try:
        store, *numbers = history.split("-")
        queue_id, end, stored_ms = map(int, numbers)
    except ValueError:
        raise bad_argument(
            f"invalid history {history!r:.80}", next_step="Give the history of the last page, or leave it out"
        ) from None
    if 0 <= number < len(queue.partitions):
        if end == 0:  # the reader has passed nothing
            return 0, 0
        if queue_id == queue.id and end <= queue.partitions[number].end:
            found_ms = stored_at(queue.partitions[number], end - 1, contents)
            if found_ms == stored_ms if found_ms and stored_ms else store == store_id:
                return end, stored_ms
    if store != store_id:
        cause = "the store was restored or replaced"
    elif queue_id != queue.id:
        cause = "the queue was deleted and made again"
    else:
        cause = "the store has gone back to an earlier state"
    raise stale_offset(queue.name, number, cause)


def written(store_id: str, queue: Queue, end: int, stored_ms: int) -> str:
    """Encode the token that a reader sends with its next read. Mirrors store it, so its format must not change."""
    return f"{store_id}-{queue.id}-{end}-{stored_ms}"


def stored_at(partition: Partition, offset: int, contents: StoredContents) -> int:
    """The store time in ms of the message at an offset below the partition's end; 0 if it is deleted."""
    if offset < partition.start:
        return 0
    entry = contents.entry(partition.id, offset)
    return entry.timestamp_ms if entry.base_offset <= offset else 0
