"""Chooses the messages that show whether a compacted queue was purged or only compacted. Does no I/O.

Both a purge and compaction advance a partition's first offset, but compaction never removes the newest message of a
row. So a manifest names a few such messages, its *witnesses*. If all of them are gone, the queue was purged. A witness
is removed from the manifest before its row changes, since compaction may then delete it.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable

from openmessaging.connectors.manifest import Witness
from openmessaging.connectors.worker.sender import is_truncate
from openmessaging.model.message import Message

_WITNESSES = 8
"""With several, one is likely to be a row that seldom changes."""
_HASH_MASK = (1 << 24) - 1
"""The hash is short, since those who may read a manifest need not be allowed to see the keys."""


class ChangedRows:
    """The rows of one table that a commit changes in a compacted queue."""

    def __init__(self) -> None:
        self._newest: dict[int, Message] = {}
        self._has_truncate = False

    def add(self, message: Message) -> None:
        """Add the commit's next message."""
        if is_truncate(message):
            self._newest.clear()
            self._has_truncate = True
        else:
            self._newest[_hash(message)] = message

    def spared(self, witnesses: Iterable[Witness]) -> tuple[Witness, ...]:
        """Return the witnesses whose rows the commit does not change."""
        if self._has_truncate:
            return ()
        return tuple(each for each in witnesses if each.key_hash not in self._newest)

    def candidates(self) -> list[Message]:
        """Return the messages that become the new witnesses if none of the old ones is left."""
        rows = [each for each in self._newest.values() if each.body]
        step = math.ceil(len(rows) / _WITNESSES) or 1
        return rows[::-step]


def witness_of(message: Message, offset: int) -> Witness:
    """Return the witness for a message that was stored at an offset."""
    return Witness(message.partition or 0, offset, _hash(message))


def _hash(message: Message) -> int:
    return zlib.crc32((message.key or "").encode()) & _HASH_MASK
