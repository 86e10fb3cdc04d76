"""Reuse of the memory of large buffers."""

from __future__ import annotations

from functools import cache

REUSED_BYTES = 16 << 20


@cache
def keep_buffers_on_heap() -> None:
    """Free one large block, after which glibc reuses the memory of smaller ones (mallopt(3), M_MMAP_THRESHOLD).

    Otherwise it maps new pages for most batches, and their faults take several times as long as the copy. The block is
    never touched, and thresholds that the program has set itself stay as they are.
    """
    bytes(REUSED_BYTES)
