"""Tracks the messages that this process is handling, in a memory-mapped file that survives a crash.

Updates need no system call. A lease is logged shortly after delivery and also covers prefetched messages. After a crash
this file shows which message was being handled: its attempt counts, however fast it crashed, while those of later
messages do not. If the file is missing or stale (power cut, older release), whole leases count and unlogged ones are
ignored.

The file is in shared memory, and the store's directory holds its name. Mapping a file on a stalled disk would block all
Python threads, so that is only the fallback where shared memory was lost before, as in a container.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from os.path import join
from stat import S_IFREG
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.broker import ranges
from openmessaging.broker.entry import AnyOperation, Entry, Extend, Lease, Retry
from openmessaging.system import Disk, SystemDisk
from openmessaging.system.ownership import hand_over

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine
    from openmessaging.broker.group import Group, HeldLease

NAME = "in-hand"
_SLOTS = 2_048
"""Slots in the ring, indexed by lease id."""
_LEASE = Struct("<8Q")
_BOUNDS = Struct("<2Q")
_BOUNDS_AT = _LEASE.size - _BOUNDS.size
_BYTES = _SLOTS * _LEASE.size


class _Slot(NamedTuple):
    lease_id: int
    group_id: int
    partition_id: int
    start: int
    end: int
    attempt: int
    first: int
    """Offset of the first message being handled; earlier ones are done."""
    behind: int
    """Offset after the last message being handled; later ones were not started."""


class InFlightTracker:
    """The store owner's writer of that file. Thread-safe, because each lease belongs to one consumer.

    Args:
        disk: the file system.
        directory: the store's.
        engine: knows the leases.
        memory: path for a file in memory; None: the file in the directory is to be used.

    Raises OSError when there is no space for the file.
    """

    reports_each = False

    def __init__(self, disk: Disk, directory: str, engine: Engine, memory: str | None) -> None:
        self._disk = disk
        self._directory = directory
        self._engine = engine
        self._memory = self._map(memory)
        self._memory[:] = bytes(len(self._memory))

    def _map(self, memory: str | None) -> memoryview:
        if memory is not None:
            with suppress(OSError):  # no space there
                _write(self._disk, self._directory, memory.encode())
                mapped = self._disk.map(memory, _BYTES)
                if isinstance(self._disk, SystemDisk):  # the store's next process reads and removes it
                    hand_over(memory, self._directory, S_IFREG, 0o600)
                return mapped
        return self._disk.map(join(self._directory, NAME), _BYTES)

    def fetched(self, lease_id: int) -> Callable[[int, int], None] | None:
        """Record a new lease with no message started. Returns a callback that takes the offsets `[first, end)` being
        handled; earlier ones are done."""
        lease = self._engine.leases.get(lease_id)
        if lease is None:
            return None
        first, end = lease.left[0], lease.left[-1]
        slot = _Slot(lease_id, lease.group.id, lease.cursor.partition.id, first, end, lease.attempt, first, first)
        at = lease_id % _SLOTS * _LEASE.size
        _LEASE.pack_into(self._memory, at, *slot)
        return lambda first, behind: _BOUNDS.pack_into(self._memory, at + _BOUNDS_AT, first, behind)

    def close(self) -> None:
        """Save the active leases to the store's directory, when the process closes the store or exits."""
        self._memory = memoryview(bytearray(self._memory))  # unmaps the file, or Windows could not delete it
        slots = (slot for slot in _slots(bytes(self._memory)) if slot.lease_id in self._engine.leases)
        left = b"".join(_LEASE.pack(*slot) for slot in slots)
        forget(self._disk, self._directory)
        if left:
            with suppress(OSError):
                _write(self._disk, self._directory, left)


def left_behind(disk: Disk, directory: str) -> tuple[bytes, bool]:
    """Return the previous owner's in-flight records (empty if unknown) and whether shared memory outlives a process
    here. `forget` deletes the records."""
    found = _read(disk, join(directory, NAME))
    memory = _memory_file(disk, found)
    if memory is None:
        return (found if len(found) >= _LEASE.size else b""), len(found) < _BYTES
    found = _read(disk, memory)
    return found, bool(found)


def forget(disk: Disk, directory: str) -> None:
    """Remove the files, once their content is in the log."""
    path = join(directory, NAME)
    memory = _memory_file(disk, _read(disk, path))
    for each in (memory, path):
        if each is not None:
            with suppress(OSError):
                disk.remove(each)


def _memory_file(disk: Disk, found: bytes) -> str | None:
    """The shared-memory path in `found`; None for other content or a path from before the last reboot."""
    name = found.decode(errors="replace") if len(found) < _LEASE.size else ""
    if disk.memory is None or not name.startswith(disk.memory) or not name.removeprefix(disk.memory).isalnum():
        return None
    return name


def _read(disk: Disk, path: str) -> bytes:
    """Read up to `_BYTES` of a file; empty if it is unreadable."""
    try:
        file = disk.open(path, read_only=True)
    except OSError:
        return b""
    with closing(file):
        return file.read_at(0, min(file.size(), _BYTES))


def _write(disk: Disk, directory: str, data: bytes) -> None:
    with closing(disk.open(join(directory, NAME), create=True)) as file:
        file.write_at(0, [data])


def decide_counted(engine: Engine, now_ms: int, left: bytes) -> Entry:
    """Correct delivery counts after a restart, before the old leases end: release unstarted messages uncounted, and
    lease the started ones whose lease was never logged."""
    operations: list[AnyOperation] = []
    unknown: list[_Slot] = []
    for slot in _slots(left):
        lease = engine.leases.get(slot.lease_id)
        if lease is None:
            if slot.lease_id >= engine.next_lease_id:
                unknown.append(slot)
        elif (lease.holder or not lease.remote) and slot[1:3] == (lease.group.id, lease.cursor.partition.id):
            others = list(lease.left)
            counted = _counted_from(slot.attempt, slot.start, slot.first, lease.group)
            if counted < slot.behind:
                ranges.subtract(others, counted, slot.behind)
            if others:
                operations.append(Retry(lease.id, ranges.pairs(others), 0, counted=False))
            if lease.remote:  # its holder had become the store's owner since, and has ended with it
                operations.append(Extend(lease.id, now_ms))
    number = engine.next_lease_id
    leased: dict[tuple[int, int], list[tuple[int, int]]] = {}
    for slot in sorted(unknown, reverse=True):  # newest first: released messages reappear in a later lease
        group_id, partition_id = place = slot.group_id, slot.partition_id
        taken = leased.setdefault(place, [])
        for span in list(_free(engine, slot)):
            free = list(span)
            for start, end in taken:
                ranges.subtract(free, start, end)
            for start, end in ranges.pairs(free):
                taken.append((start, end))
                operations.append(Lease(number, group_id, partition_id, start, end, slot.attempt, now_ms))
                number += 1
    return Entry(now_ms, operations)


def counted_offsets(lease: HeldLease, first: int, behind: int) -> list[int]:
    """The offsets whose attempt counts when a consumer died while handling `[first, behind)`."""
    start = _counted_from(lease.attempt, 0, first, lease.group)
    return [offset for each, end in ranges.pairs(lease.left) for offset in range(max(each, start), min(end, behind))]


def _slots(left: bytes) -> Iterator[_Slot]:
    whole = len(left) // _LEASE.size * _LEASE.size
    for values in _LEASE.iter_unpack(left[:whole]):
        slot = _Slot(*values)
        if slot.attempt:
            yield slot


def _counted_from(attempt: int, start: int, first: int, group: Group) -> int:
    """The first offset whose attempt counts.

    Finished messages count too, since their ack may be lost and consumers detect redelivery by the count. The exception
    is the last attempt: a crash must not dead-letter them.
    """
    return first if attempt >= group.config.backoff.max_delivery else start


def _free(engine: Engine, slot: _Slot) -> Iterator[tuple[int, int]]:
    """The ranges of a slot that are still waiting for the attempt it records."""
    group = engine.groups.get(slot.group_id)
    cursor = group.by_partition.get(slot.partition_id) if group is not None else None
    if group is None or cursor is None:
        return
    counted = _counted_from(slot.attempt, slot.start, slot.first, group)
    start = max(counted, cursor.partition.start)
    end = min(slot.behind, slot.end, cursor.partition.end)
    if start >= end:
        return
    for span in cursor.waiting.within(start, end):
        if span.attempt == slot.attempt - 1:
            yield max(span.start, start), min(span.end, end)
    if slot.attempt == 1 and max(start, cursor.next) < end:
        yield max(start, cursor.next), end
