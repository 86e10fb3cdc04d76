"""`KeyedReads`: how a system at a state URL finds the records and notes of one job without reading those of others."""

from __future__ import annotations

from typing import Protocol

import msgspec

from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.jobs.records import CANCELLATIONS, NOTES, STATES
from openmessaging.model.spi import Delivery

SUFFIX = ".external"
"""How the name of each queue at a state URL ends."""
NOTES_TABLE = NOTES + SUFFIX
INDEXED = (STATES + SUFFIX, CANCELLATIONS + SUFFIX, NOTES_TABLE)
"""How the names of the queues end that are read by key. Only the notes are also listed."""


class KeyPage(msgspec.Struct, frozen=True):
    """Some of the messages of one key."""

    deliveries: list[Delivery]
    """The messages, as `read` returns them, the oldest first."""
    more: bool
    """Whether the key has later messages."""


class KeyedReads(Protocol):
    """A driver whose system has an index by key of the queues at a state URL. A queue is given by its full name.

    The index is derived from the queue, so it covers whatever any client or release has sent there. An answer includes
    every message whose send was confirmed before the call, and all that precede it in its partition. Its cost does not
    depend on other keys. Both methods raise `ErrorKind.NOT_FOUND` for a missing queue, and create none. They
    raise OMSUnsupportException if this server or account has no such index.
    """

    async def read_key(self, queue: str, partition: int, key: str, start: int = 0) -> KeyPage:
        """Return up to 1,000 messages with this key, from the offset `start` on.

        Of notes, and of a compacted queue, all but the newest may be left out, and that one too if it is a deletion.
        """

    async def list_keys(self, queue: str, partition: int, subject: str, after: int = -1) -> NotePage:
        """List up to 1,000 keys `<subject>/<name>` of a table, with the offsets of their newest messages.

        Deleted keys are left out, and so are those whose offset is not greater than `after`.
        """
