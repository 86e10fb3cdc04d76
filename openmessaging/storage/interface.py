"""The storage interface (OMOI, openmessaging-storage 0.1): one endless append-only sequence of entries.

An entry has an *index* (0, 1, 2 … without gaps) and a *position*, a virtual byte position that only grows. `append`
stages and `flush` makes durable, so that one sync covers all entries staged since the last.
`docs/reference/storage.md` settles what the standard leaves open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Protocol

import msgspec

if TYPE_CHECKING:
    from openmessaging.storage.history import History


class EntryKind(IntEnum):
    """What an entry holds. All but `DATA` are control entries, which only replication writes."""

    DATA = 1
    TERM_START = 2
    MEMBERSHIP = 3


class AppendResult(msgspec.Struct, frozen=True, gc=False):
    """Where an entry was put (OMOI OMAppendResult)."""

    term: int
    index: int
    position: int
    size: int
    """Bytes of the whole entry, its header included."""
    body_position: int
    """Position of the first byte of the body."""


class StoredEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry as read back (OMOI OMEntry), with its body."""

    term: int
    index: int
    position: int
    size: int
    body: bytes
    body_position: int
    """Position of the first byte of the body; `Storage.read` takes positions inside it."""
    kind: int = EntryKind.DATA


AppendHook = Callable[[AppendResult, bytearray], object]
"""Changes an entry's body in place, once it is known where the entry goes (OMOI OMAppendHook)."""


class EntryBatch(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Consecutive entries on their way to another log, as they are stored and with their CRCs."""

    first: int
    last: int
    position: int
    """Of the first entry."""
    seed: int
    """The value from which the CRCs start."""
    data: bytes


class SegmentInfo(msgspec.Struct, frozen=True):
    """A part of the log that is deleted as a unit."""

    base_index: int
    base_position: int
    size_bytes: int
    """Bytes of its entries."""
    path: str
    """Its file; empty in memory."""


class Storage(Protocol):
    """An append-only log of entries.

    One thread at a time may call `append` and `close`, usually under the owner's lock. One thread at a time may call
    `flush`, while others append and read. Any thread may read.
    """

    def append(self, parts: Sequence[bytes], *, reserved: bool = False, hook: AppendHook | None = None) -> AppendResult:
        """Stage one entry. It gets its index and position at once, and becomes durable with the next `flush`.

        Args:
            parts: The pieces of the entry's body, which are joined. Together they can have up to 64 MiB.
            reserved: Whether the entry may use the space that is kept free on a full disk. This is meant for
                acknowledgements and housekeeping. Default: False.
            hook: A function that may change the body in place once its position is known, before the CRC is computed.
                If it raises, nothing is staged. Default: none.

        Returns:
            The entry's index, position, size and term.

        Raises:
            OMSMessageFormatException: The body is too large.
            OMSRuntimeException: The hook changed the body's length (`ErrorKind.BAD_ARGUMENT`).
            OMSRuntimeException: The disk is full (`ErrorKind.DISK_FULL`). Nothing is staged, and appends work again
                once there is space.
            OMSRuntimeException: An earlier write or sync has failed (`ErrorKind.STORAGE_FAILED`). The log is read-only
                until it is opened again.
        """
        ...

    def flush(self, *, sync: bool = True) -> int:
        """Write all staged entries. An entry can be read as soon as `append` has returned, even before this.

        Args:
            sync: Whether to make the entries durable. With False, they only survive the end of the process. Default:
                True.

        Returns:
            The index of the last entry that was written.

        Raises:
            OMSRuntimeException: This or an earlier write or sync has failed (`Code.STORAGE_SERVICE_ERROR`). The log is
                read-only until it is opened again.
        """
        ...

    def get(self, index: int) -> StoredEntry:
        """Return the entry at an index.

        Raises:
            OMSRuntimeException: The index is outside the log (`ErrorKind.OUT_OF_RANGE`), or the entry is damaged
                (`ErrorKind.DAMAGED`).
        """
        ...

    def read(self, position: int, size: int) -> bytes:
        """Return `size` bytes of an entry's body, from a position inside that body. No CRC is checked."""
        ...

    def slice(self, position: int, size: int) -> bytes:
        """Return `size` raw bytes of the log, including entry headers and pads. No CRC is checked.

        The range may start and end inside entries, and may cross segments.

        Raises:
            OMSRuntimeException: The range is outside the log (`ErrorKind.OUT_OF_RANGE`).
        """
        ...

    def entries(self, from_index: int, to_index: int | None = None, *, control: bool = False) -> Iterator[StoredEntry]:
        """Iterate over a range of entries. The iterator raises the errors of `get`.

        Args:
            from_index: The first index.
            to_index: The last index, inclusive. It may be beyond the end of the log. Default: the entry that is last
                now.
            control: Whether to include the control entries that replication writes. Default: False.
        """
        ...

    def segments(self) -> list[SegmentInfo]:
        """Return the segments, oldest first. The last one is still growing."""
        ...

    def drop_before(self, index: int) -> int:
        """Delete the segments whose entries are all below an index, and return how many were deleted.

        The last segment is never deleted. This may block on the disk, and may run concurrently with appends and
        flushes.
        """
        ...

    def prepare(self) -> bool:
        """Preallocate the next segment, and return whether one is ready. This may block on the disk."""
        ...

    on_backlog: Callable[[], None]
    """Called when unsynced data has accumulated or the preallocated segment was used: the cue for `write_back` and
    `prepare`. Must not block."""

    def write_back(self) -> None:
        """Write dirty pages to the disk, to shorten the next sync. This does not make any entry durable.

        It may block, and may run concurrently with appends and flushes. It fails in the same way as `flush`.
        """
        ...

    def min_index(self) -> int:
        """Return the first index that can be read. It rises when segments are deleted."""
        ...

    def max_index(self) -> int:
        """Return the index of the last appended entry, or -1 if there is none."""
        ...

    def min_position(self) -> int:
        """Return the first position that can be read."""
        ...

    def max_position(self) -> int:
        """Return the position after the last appended entry."""
        ...

    def durable_index(self) -> int:
        """Return the last index that a sync has covered, or -1 if there is none."""
        ...

    def close(self) -> None:
        """Sync the staged entries and close the log. It is safe to call this twice."""
        ...


class LocalLog(Storage, Protocol):
    """A `Storage` that can be one node's copy of a replicated log. These methods are called under the owner's lock."""

    @property
    def term(self) -> int:
        """The term of the last entry, which `append` continues; 0 until a control entry raises it."""
        ...

    @property
    def history(self) -> History:
        """The terms and memberships up to the last entry."""
        ...

    def append_control(self, kind: EntryKind, term: int, body: bytes = b"") -> AppendResult:
        """Stage a control entry, which may begin a term.

        Raises as a reserved `append`, and `Code.BAD_PARAMETER` for a term below the current one.
        """
        ...

    def read_batch(self, first: int, last: int, max_bytes: int) -> EntryBatch:
        """Read entries from the index `first` on, for another log's `append_batch`.

        The batch has at least one entry. It ends with `last`, at `max_bytes` or with its segment, whichever comes
        first. Raises as `get`, but leaves checking the CRCs to the receiver.
        """
        ...

    def append_batch(self, batch: EntryBatch) -> None:
        """Stage the entries of a batch that come after `max_index`, with their indexes, terms and positions.

        If an entry fails, the entries before it stay. The errors of a reserved `append` apply too.

        Raises:
            OMSUnsupportException: An entry is of an unknown kind.
            OMSRuntimeException: The batch does not continue this log (`Code.BAD_PARAMETER`), or an entry is damaged
                (`Code.STORAGE_SERVICE_ERROR`).
        """
        ...

    def truncate_after(self, index: int) -> None:
        """Delete the entries after an index, atomically and durably; the others are durable afterwards.

        Other threads may read the entries that stay, but none may flush. Raises as `flush`, and `Code.BAD_PARAMETER`
        for an index below `min_index() - 1`.
        """
        ...
