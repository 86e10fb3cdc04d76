"""Tracks the messages that this process is handling, in a memory-mapped file that survives a crash.

The log alone cannot say which deliveries should count after a crash. A lease is logged only shortly after the delivery,
and it also covers prefetched messages. This file shows which message was being handled. That message's attempt counts,
however quickly the process crashed, while the attempts of later messages do not. An update of the file needs no system
call.

If the file is missing or stale, as after a power cut or with an older release, whole leases count and leases that were
never logged are ignored.

The file is in shared memory, and the store's directory holds its name. Mapping a file on a stalled disk would block all
Python threads. So a file on disk is only the fallback where shared memory has been lost before, as in a container.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from itertools import cycle
from os.path import join
from stat import S_IFREG
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple

from openmessaging.broker import ranges
from openmessaging.broker.entry import AnyOperation, Entry, Extend, Lease, Retry
from openmessaging.model.driver.in_flight import LeaseProgress
from openmessaging.system import Disk, SystemDisk
from openmessaging.system.ownership import hand_over

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine
    from openmessaging.broker.group import Group, HeldLease

NAME = "in-hand"
_SLOTS = 2_048
"""The slots of the file. They are taken in turn, but never from a lease that is still held."""
_FEW_SLOTS = 32
"""How many slots are tried while there are more leases than slots, so that not every fetch searches a full file."""
_LEASE = Struct("<8Q")
_BOUNDS = Struct("<2Q")
_BOUNDS_AT = _LEASE.size - _BOUNDS.size
_BYTES = _SLOTS * _LEASE.size
_EMPTY = bytes(_LEASE.size)
_GAP = 0
"""The `attempt` of a slot whose `[first, behind)` has not started. Releases before 0.6.0 take it for an empty slot."""


class _Slot(NamedTuple):
    """The record of one lease, which covers the offsets `[start, end)`, or of a gap among its started messages."""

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
    """Writes the in-flight file, in the process that owns the store.

    It is thread-safe, because each lease belongs to one consumer, and each step through the slots to one thread.

    Args:
        disk: The file system.
        directory: The store's directory.
        engine: The engine, which knows the leases.
        memory: The path for a file in shared memory, or None to use a file in the directory.

    Raises:
        OSError: There is no space for the file.
    """

    reports_each = False

    def __init__(self, disk: Disk, directory: str, engine: Engine, memory: str | None) -> None:
        self._disk = disk
        self._directory = directory
        self._engine = engine
        self._memory = self._map(memory)
        self._memory[:] = bytes(len(self._memory))
        self._places = cycle(range(_SLOTS))
        self._owners: list[_Progress | None] = [None] * _SLOTS
        self._by_lease: dict[int, _Progress] = {}

    def _map(self, memory: str | None) -> memoryview:
        """Map the file in shared memory, or the one in the store's directory if that fails."""
        if memory is not None:
            with suppress(OSError):  # no space there
                _write(self._disk, self._directory, memory.encode())
                mapped = self._disk.map(memory, _BYTES)
                if isinstance(self._disk, SystemDisk):  # the store's next process reads and removes it
                    hand_over(memory, self._directory, S_IFREG, 0o600)
                return mapped
        return self._disk.map(join(self._directory, NAME), _BYTES)

    def fetched(self, lease_id: int) -> LeaseProgress | None:
        """Record a lease, of which no message has been started. Return None if it has ended, or the file is full.

        The returned callback takes the offsets `[first, end)` that are being handled. Earlier offsets are done.
        """
        lease = self._engine.leases.get(lease_id)
        if lease is None:
            return None

        progress = self._by_lease.get(lease_id)
        if progress is None:
            progress = _Progress(self, lease_id)
            place = self._take_slot(progress)
            if place is None:
                return None
            progress.place = place
            self._by_lease[lease_id] = progress

        # A message that is charged for its last attempt without having started would never be handled.
        progress.reports_each = lease.attempt >= lease.group.config.backoff.max_delivery

        first, end = lease.left[0], lease.left[-1]
        slot = _Slot(lease_id, lease.group.id, lease.cursor.partition.id, first, end, lease.attempt, first, first)
        _LEASE.pack_into(self._memory, progress.place * _LEASE.size, *slot)
        return progress

    def _take_slot(self, owner: _Progress) -> int | None:
        """Give a lease the next slot whose own lease has ended. Return its number, or None if none is found."""
        may_be_full = len(self._engine.leases) > _SLOTS
        for _ in range(_FEW_SLOTS if may_be_full else _SLOTS):
            place = next(self._places)
            before = self._owners[place]
            if before is not None and before.lease_id in self._engine.leases:
                continue

            if before is not None:
                self._by_lease.pop(before.lease_id, None)
            self._owners[place] = owner
            return place
        return None

    def close(self) -> None:
        """Save the active leases to the store's directory, when the process closes the store or exits."""
        self._memory = memoryview(bytearray(self._memory))  # unmaps the file, or Windows could not delete it
        self._owners = [None] * _SLOTS
        self._by_lease.clear()

        slots = (slot for slot in _slots(bytes(self._memory)) if slot.lease_id in self._engine.leases)
        left = b"".join(_LEASE.pack(*slot) for slot in slots)
        forget(self._disk, self._directory)
        if left:
            with suppress(OSError):
                _write(self._disk, self._directory, left)


class _Progress(LeaseProgress):
    """Writes the slots of one lease: one for its range, and one for each gap."""

    __slots__ = ("_gaps", "_tracker", "lease_id", "place", "reports_each")

    def __init__(self, tracker: InFlightTracker, lease_id: int) -> None:
        self._tracker = tracker
        self._gaps: dict[ranges.Range, int] = {}
        self.lease_id = lease_id
        self.place = 0

    def __call__(self, first: int, behind: int) -> None:
        tracker = self._tracker
        if tracker._owners[self.place] is self:  # After the lease's end, the slot may be another's.
            _BOUNDS.pack_into(tracker._memory, self.place * _LEASE.size + _BOUNDS_AT, first, behind)

    def skip(self, offsets: Collection[int]) -> None:
        """See `LeaseProgress.skip`. New gaps are written before old ones are erased, so that a crash loses none."""
        tracker = self._tracker
        if tracker._owners[self.place] is not self:
            return

        gaps = set(ranges.from_offsets(list(offsets)))
        for gap in gaps - self._gaps.keys():
            place = tracker._take_slot(self)
            if place is None:
                break
            self._gaps[gap] = place
            _LEASE.pack_into(tracker._memory, place * _LEASE.size, self.lease_id, 0, 0, 0, 0, _GAP, *gap)

        for gap in self._gaps.keys() - gaps:
            place = self._gaps.pop(gap)
            if tracker._owners[place] is self:
                tracker._memory[place * _LEASE.size : (place + 1) * _LEASE.size] = _EMPTY
                tracker._owners[place] = None


def left_behind(disk: Disk, directory: str) -> tuple[bytes, bool]:
    """Return the previous owner's in-flight records, and whether shared memory outlives a process here.

    The records are empty if they are unknown. `forget` deletes them.
    """
    contents = _read(disk, join(directory, NAME))
    memory = _memory_file(disk, contents)
    if memory is not None:
        records = _read(disk, memory)
        return records, bool(records)

    records = contents if len(contents) >= _LEASE.size else b""
    was_mapped_on_disk = len(contents) >= _BYTES
    return records, not was_mapped_on_disk


def forget(disk: Disk, directory: str) -> None:
    """Remove the files, once their content is in the log."""
    path = join(directory, NAME)
    memory = _memory_file(disk, _read(disk, path))
    for each in (memory, path):
        if each is not None:
            with suppress(OSError):
                disk.remove(each)


def _memory_file(disk: Disk, found: bytes) -> str | None:
    """Return the shared-memory path in `found`, or None for other content or a path from before the last reboot."""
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
    """Correct the delivery counts after a restart, before the old leases end.

    `left` has the records that the previous owner left behind. Messages that it had not started are released without
    counting the attempt. Messages that it had started are leased, if their lease was never logged.
    """
    slots: list[_Slot] = []
    gaps: dict[int, list[ranges.Range]] = {}
    for slot in _slots(left):
        if slot.attempt == _GAP:
            gaps.setdefault(slot.lease_id, []).append((slot.first, slot.behind))
        else:
            slots.append(slot)

    operations: list[AnyOperation] = []
    unlogged: list[_Slot] = []
    for slot in slots:
        lease = engine.leases.get(slot.lease_id)
        if lease is not None:
            operations += _release_unstarted(lease, slot, gaps.get(slot.lease_id, []), now_ms)
        elif slot.lease_id >= engine.next_lease_id:
            unlogged.append(slot)

    operations += _lease_started(engine, unlogged, gaps, now_ms)
    return Entry(now_ms, operations)


def _release_unstarted(lease: HeldLease, slot: _Slot, gaps: list[ranges.Range], now_ms: int) -> list[AnyOperation]:
    """Return the operations that release the messages of a logged lease whose attempt does not count."""
    may_be_the_owners = lease.holder or not lease.remote
    is_same_lease = slot.group_id == lease.group.id and slot.partition_id == lease.cursor.partition.id
    if not (may_be_the_owners and is_same_lease):
        return []

    uncounted = list(lease.left)
    counted_from = _counted_from(slot.attempt, slot.start, slot.first, lease.group)
    if counted_from < slot.behind:
        for start, end in _without((counted_from, slot.behind), gaps):
            ranges.subtract(uncounted, start, end)

    operations: list[AnyOperation] = []
    if uncounted:
        operations.append(Retry(lease.id, ranges.pairs(uncounted), 0, counted=False))
    if lease.remote:  # Its holder had since become the store's owner, so it has ended too.
        operations.append(Extend(lease.id, now_ms))
    return operations


def _lease_started(
    engine: Engine, unlogged: list[_Slot], gaps: dict[int, list[ranges.Range]], now_ms: int
) -> list[Lease]:
    """Return leases for the started messages whose own leases never reached the log."""
    leases: list[Lease] = []
    leased: dict[tuple[int, int], list[tuple[int, int]]] = {}
    for slot in sorted(unlogged, reverse=True):  # The newest first, since released messages reappear in a later lease.
        taken = leased.setdefault((slot.group_id, slot.partition_id), [])
        for span in list(_waiting_ranges(engine, slot)):
            for start, end in _without(span, taken + gaps.get(slot.lease_id, [])):
                taken.append((start, end))
                lease_id = engine.next_lease_id + len(leases)
                leases.append(Lease(lease_id, slot.group_id, slot.partition_id, start, end, slot.attempt, now_ms))
    return leases


def _without(span: ranges.Range, others: list[ranges.Range]) -> list[ranges.Range]:
    """Return the parts of a range that lie in none of the others."""
    bounds = list(span)
    for start, end in others:
        ranges.subtract(bounds, start, end)
    return ranges.pairs(bounds)


def counted_offsets(lease: HeldLease, first: int, behind: int) -> list[int]:
    """Return the offsets whose attempt counts when a consumer died while handling `[first, behind)`."""
    start = _counted_from(lease.attempt, 0, first, lease.group)
    return [offset for each, end in ranges.pairs(lease.left) for offset in range(max(each, start), min(end, behind))]


def _slots(left: bytes) -> Iterator[_Slot]:
    """Yield the slots of a file that are in use."""
    whole = len(left) // _LEASE.size * _LEASE.size
    for values in _LEASE.iter_unpack(left[:whole]):
        slot = _Slot(*values)
        if slot.attempt or slot.lease_id:
            yield slot


def _counted_from(attempt: int, start: int, first: int, group: Group) -> int:
    """Return the first offset whose attempt counts.

    Finished messages count too, since their ack may be lost, and consumers detect a redelivery by the count. The
    exception is the last attempt, because a crash must not dead-letter a finished message.
    """
    return first if attempt >= group.config.backoff.max_delivery else start


def _waiting_ranges(engine: Engine, slot: _Slot) -> Iterator[tuple[int, int]]:
    """Yield the ranges of a slot that are still waiting for the attempt that it records."""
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
