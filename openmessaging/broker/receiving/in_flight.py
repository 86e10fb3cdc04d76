"""Tracks the messages that this process is handling, in a memory-mapped file that survives a crash.

The log alone cannot say which deliveries should count after a crash. A lease is logged only shortly after the delivery,
and it also covers prefetched messages. This file shows which message was being handled. That message's attempt counts,
however quickly the process crashed, while the attempts of later messages do not. An update of the file needs no system
call.

The file has a fixed number of slots. Each lease takes one, which holds the range of offsets that are being handled.
Jobs may start in any order, so that range can have gaps of messages that still wait. Each gap takes a further slot.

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
"""The number of slots in the file. They are used in turn, and a slot is reused only after its lease has ended."""
_FEW_SLOTS = 32
"""How many slots a search tries while there are more leases than slots. Otherwise each fetch would try them all."""
_LEASE = Struct("<8Q")
_BOUNDS = Struct("<2Q")
_BOUNDS_AT = _LEASE.size - _BOUNDS.size
_BYTES = _SLOTS * _LEASE.size
_GAP = 0
"""The `attempt` that marks a slot as a gap. Releases before 0.6.0 ignore such a slot, as if it were empty."""


class _Slot(NamedTuple):
    """The record of one lease, which covers the offsets `[start, end)`.

    If `attempt` is `_GAP`, the slot instead says that the offsets `[first, behind)` of that lease have not started.
    """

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


_EMPTY = _Slot(0, 0, 0, 0, 0, 0, 0, 0)


class InFlightTracker:
    """Writes the in-flight file, in the process that owns the store.

    It is thread-safe, because each lease belongs to one consumer, and no two threads are offered the same slot.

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
        self._table = _SlotTable(self._map(memory), engine)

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
        """Record a lease with none of its messages started. Return None if it has ended or the file is full.

        The returned callback takes the offsets `[first, end)` that are being handled. Earlier offsets are done.
        """
        lease = self._engine.leases.get(lease_id)
        if lease is None:
            return None

        progress = self._table.progress_of(lease_id)
        if progress is None:
            return None

        # On the last attempt, a message that counts as started by mistake would become a dead letter unhandled.
        progress.reports_each = lease.attempt >= lease.group.config.backoff.max_delivery

        first, end = lease.left[0], lease.left[-1]
        slot = _Slot(lease_id, lease.group.id, lease.cursor.partition.id, first, end, lease.attempt, first, first)
        self._table.write(progress.slot_number, slot)
        return progress

    def close(self) -> None:
        """Save the active leases to the store's directory, when the process closes the store or exits."""
        contents = self._table.unmap()

        slots = (slot for slot in _slots(contents) if slot.lease_id in self._engine.leases)
        left = b"".join(_LEASE.pack(*slot) for slot in slots)
        forget(self._disk, self._directory)
        if left:
            with suppress(OSError):
                _write(self._disk, self._directory, left)


class _SlotTable:
    """The slots of the mapped file, and the lease that owns each of them.

    Nothing tells the table that a lease has ended. It finds that out from the engine when it looks for a free slot.
    """

    def __init__(self, memory: memoryview, engine: Engine) -> None:
        self.memory = memory
        self.memory[:] = bytes(len(memory))
        self.owners: list[_Progress | None] = [None] * _SLOTS
        self._engine = engine
        self._slot_numbers = cycle(range(_SLOTS))
        self._by_lease: dict[int, _Progress] = {}

    def progress_of(self, lease_id: int) -> _Progress | None:
        """Return the callback of a lease, and give the lease a slot if it has none. Return None if the file is full."""
        progress = self._by_lease.get(lease_id)
        if progress is not None:
            return progress

        progress = _Progress(self, lease_id)
        number = self.allocate(progress)
        if number is None:
            return None

        progress.slot_number = number
        self._by_lease[lease_id] = progress
        return progress

    def allocate(self, owner: _Progress) -> int | None:
        """Give `owner` the next slot that no active lease uses. Return its number, or None if none is found."""
        leases = self._engine.leases
        tries = _FEW_SLOTS if len(leases) > _SLOTS else _SLOTS
        for _ in range(tries):
            number = next(self._slot_numbers)
            previous = self.owners[number]
            if previous is not None and previous.lease_id in leases:
                continue

            if previous is not None:
                self._by_lease.pop(previous.lease_id, None)
            self.owners[number] = owner
            return number
        return None

    def write(self, number: int, slot: _Slot) -> None:
        """Write a whole slot."""
        _LEASE.pack_into(self.memory, number * _LEASE.size, *slot)

    def free(self, number: int, owner: _Progress) -> None:
        """Erase a slot and make it available, unless another lease has taken it from `owner` meanwhile."""
        if self.owners[number] is owner:
            self.write(number, _EMPTY)
            self.owners[number] = None

    def unmap(self) -> bytes:
        """Unmap the file, so that Windows can delete it, and return its contents. Later writes go to a copy."""
        self.memory = memoryview(bytearray(self.memory))
        self.owners = [None] * _SLOTS
        self._by_lease.clear()
        return bytes(self.memory)


class _Progress(LeaseProgress):
    """The callback through which a consumer reports its progress in one lease.

    A consumer may still call it after the lease has ended and another lease has taken its slot. It then does nothing.
    """

    __slots__ = ("_gap_slots", "_table", "lease_id", "reports_each", "slot_number")

    def __init__(self, table: _SlotTable, lease_id: int) -> None:
        self._table = table
        self._gap_slots: dict[ranges.Range, int] = {}
        self.lease_id = lease_id
        self.slot_number = 0

    def __call__(self, first: int, behind: int) -> None:
        table = self._table
        if table.owners[self.slot_number] is self:
            _BOUNDS.pack_into(table.memory, self.slot_number * _LEASE.size + _BOUNDS_AT, first, behind)

    def skip(self, offsets: Collection[int]) -> None:
        """See `LeaseProgress.skip`. If the file has no slot for a gap, its messages count as started."""
        table = self._table
        if table.owners[self.slot_number] is not self:
            return

        # The new gaps are written before the old ones are erased, so that a crash in between loses no gap.
        gaps = set(ranges.from_offsets(list(offsets)))
        for first, behind in gaps - self._gap_slots.keys():
            number = table.allocate(self)
            if number is None:
                break

            self._gap_slots[first, behind] = number
            table.write(number, _Slot(self.lease_id, 0, 0, 0, 0, _GAP, first, behind))

        for gap in self._gap_slots.keys() - gaps:
            table.free(self._gap_slots.pop(gap), self)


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
        if values != _EMPTY:
            yield _Slot(*values)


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
