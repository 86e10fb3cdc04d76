"""The contents of a captured table's checkpoint.

A query rebuilds a table's rows by applying the changes in its queue. A checkpoint saves those rows and how far each
partition was read, so that the next query applies only the newer changes. The rows and their index are stored in
numbered blobs. `State` holds everything else.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from openmessaging.streaming.blobs import Blobs
from openmessaging.streaming.capture.alterations import Alterations, Version
from openmessaging.streaming.capture.checkpoint.segments import Segment
from openmessaging.streaming.capture.edits import Context
from openmessaging.streaming.capture.evidence import Evidence
from openmessaging.streaming.capture.present import Row


class Fingerprint(msgspec.Struct, frozen=True):
    """Identifies a message, to detect that a different message has taken its offset."""

    offset: int
    stored: int
    """When the message was stored, or 0 if that is unknown."""
    checksum: int
    """The CRC-32 of the message's body."""


class Position(msgspec.Struct):
    """How far the changes in one partition have been applied."""

    start: int
    """The offset at which reading began."""
    last: Fingerprint | None = None
    """The last message that was read, if any."""
    last_removal: int = -1
    """The offset of the last delete or truncate."""
    history: str = ""
    """An opaque token from the last read, which is passed to the next read. See `Page.history`."""

    @property
    def next(self) -> int:
        """The offset at which reading continues."""
        return self.start if self.last is None else self.last.offset + 1


class State(msgspec.Struct):
    """The part of a checkpoint that is kept in memory. It refers to the rows and their index by blob number."""

    positions: list[Position]
    """One position for each partition."""
    evidence: Evidence
    """A summary of the changes so far, such as whether they include a snapshot."""
    thinned_out: int | None
    """How many consumed messages the store had deleted from between waiting ones. See `chunks.thinned_out`."""
    read_at: float = 0.0
    """When the last reading began, in seconds since the epoch."""
    latest_ms: int = 0
    """The latest time of any change."""
    tables: dict[str, bool] = {}
    """For each table that was seen in the queue, whether it was asked for."""
    others: dict[int, list[int]] = {}
    """For each partition, the offsets of the messages that are not captured changes."""
    context: Context = msgspec.field(default_factory=Context)
    """What must be known of the earlier changes to interpret the next one."""
    steps: list[tuple[Version, int]] = []
    """The history of the table's columns, as pairs of a version and its time. See `Alterations.steps`."""
    segments: list[Segment] = []
    """The segments that hold the rows."""
    index: list[int] = []
    """The numbers of the blobs that hold the `KeyIndex`."""
    last_number: int = 0
    """The number of the row that was added last. Rows are numbered from 1."""
    last_removed: Row | None = None
    """The row that the last change has deleted. The next change may give it another key."""
    by_hand: dict[str, int] = {}
    """The row number for the key of each row that was sent by hand, not by a source. A truncate keeps these rows."""

    def blob_numbers(self) -> Iterator[int]:
        """Yield the numbers of the blobs that are in use."""
        yield from self.index
        for segment in self.segments:
            yield from segment.blob_numbers()


class Checkpoint:
    """A table's rows at some position of its queue, and all that is needed to continue from there."""

    def __init__(self, state: State, blobs: Blobs) -> None:
        self.state = state
        self.blobs = blobs
        self.alterations = Alterations.after(state.steps)
        self.unsaved = 0
        """The number of messages that were read since the checkpoint was loaded."""

    def by_partition(self) -> Iterator[tuple[int, list[Segment]]]:
        """Yield each partition, with the segments that may contain its rows."""
        for partition in range(len(self.state.positions)):
            yield partition, [segment for segment in self.state.segments if partition in segment.partitions]
