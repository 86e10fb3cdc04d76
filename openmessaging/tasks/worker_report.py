"""What a worker tells of itself beside its name: its slots, its release and its memory."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from weakref import WeakKeyDictionary

import msgspec

from openmessaging.runtime.slots import Slots
from openmessaging.system.release import release

_MEMORY_STEP = 0.1
"""The share by which the memory must have changed to be reported anew. Our own brokers audit each new report."""

_pools: WeakKeyDictionary[Slots, int] = WeakKeyDictionary()
_pool_numbers = count()


class WorkerReport(msgspec.Struct, frozen=True):
    """A worker's report to one of its queues. It is stored as JSON, to which a later release may add members."""

    slots: int
    """How many jobs of the queue it can run at once."""
    pool: int
    """The queues of one worker that have the same number share their slots."""
    release: str
    """The version of this library."""
    memory_bytes: int
    """The resident memory of the worker and its child processes."""


class Reporter:
    """Writes the reports of the worker of one queue. `memory` returns the bytes that it uses now."""

    def __init__(self, slots: Slots, memory: Callable[[], int]) -> None:
        self._slots = slots.size
        self._pool = _pools.setdefault(slots, next(_pool_numbers))
        self._memory = memory
        self._reported_bytes = 0

    def report(self) -> str:
        """Return the present report, which stays the same text until something has changed notably."""
        used_bytes = self._memory()
        if abs(used_bytes - self._reported_bytes) > _MEMORY_STEP * self._reported_bytes:
            self._reported_bytes = used_bytes

        report = WorkerReport(self._slots, self._pool, release(), self._reported_bytes)
        return msgspec.json.encode(report).decode()


def read_report(text: str) -> WorkerReport | None:
    """Decode a report. Returns None for any other text, since whoever may receive from a queue can write one."""
    with suppress(ValueError):
        report = msgspec.json.decode(text, type=WorkerReport)
        if 0 < report.slots < 1 << 31 and 0 <= report.memory_bytes < 1 << 53:
            return report
    return None
