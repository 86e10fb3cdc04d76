"""How much of its disk a log keeps from new messages, so that a full store can still be drained. Nothing here does I/O.

`docs/design/disk-space.md` gives the reasons for the sizes.
"""

from __future__ import annotations

from dataclasses import dataclass

LEAST_SEGMENTS = 16
"""On a small disk, segments stay small enough for this many to fit."""


@dataclass(slots=True)
class HeadroomPlan:
    """The parts of a log's headroom. The store sets the first three fields, and `measure` sets the others."""

    copied_segments: int = 1
    """How many segments must be copied forward before one can be deleted."""
    pass_bytes: int = 0
    """The output of the largest compaction to come."""
    result_bytes: int = 0
    """What the waiting jobs will write when they end."""

    space: int = 0
    """The size that the log could grow to. It is 0 for a log that keeps no headroom."""
    segment_bytes: int = 0
    """The size of the largest segments."""
    copy_bytes: int = 0
    """The last part of the headroom, which is kept for copying."""
    consumer_bytes: int = 0
    """The part for what consumers write until space has been freed."""

    def measure(self, space: int, segment_bytes: int, smallest_bytes: int) -> int:
        """Work out the parts from the sizes of the largest and the smallest segments, and return their sum."""
        self.space = space
        self.segment_bytes = segment_bytes

        unusable_bytes = 3 * smallest_bytes // 2  # No further segment fits into less.
        copy_bytes = self.copied_segments * segment_bytes + unusable_bytes
        fixed_bytes = min(copy_bytes + 3 * segment_bytes // 2, space // 4)
        self.copy_bytes = min(copy_bytes, 2 * fixed_bytes // 3)
        self.consumer_bytes = fixed_bytes - self.copy_bytes + space // 16

        pass_fits = 3 * self.pass_bytes <= space
        pass_bytes = self.pass_bytes if pass_fits else 0
        return self.copy_bytes + self.consumer_bytes + self.result_bytes + pass_bytes
