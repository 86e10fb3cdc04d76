"""The files of the timer index: sorted runs of timers, and the checkpoint that lists the valid runs.

timers/<number, 12 digits>.run, integers big-endian, written once

    0         8         10         12           16       20      24      28       32
    | magic   | version | ~version | partitions | timers | ids   | zeros | CRC-32C of the rest of the file |
    | partition ids: u32 each | due ms: i64 each, sorted | partition (index in the table) u16, offset u48: each | ids |

An id is 32 bytes: first message id of a batch u128, count u32, partition id u32, base offset u64; sorted.

timers/checkpoint is a CRC-32C and the MessagePack of a `Checkpoint`. What is not named there does not count: the replay
of the log adds it again.
"""

from __future__ import annotations

import os
import struct
import sys
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence

import google_crc32c
import msgspec

from openmessaging.storage.files import contents, replace_whole
from openmessaging.system.disk import Disk, File

MAGIC = b"OMS-TMR\0"
FORMAT = 1
HEADER = struct.Struct(">8sHHIII4xI")
ID = struct.Struct(">QQIIQ")
_CRC = struct.Struct(">I")
OFFSET_BITS = 48
OFFSET_MASK = (1 << OFFSET_BITS) - 1
RAW = -1
"""The value of `at` for a run that is not sorted yet."""
BLOCK = 256
"""Timers that are read at once."""
CHECKPOINT = "checkpoint"
_SWAP = sys.byteorder == "little"

Timer = tuple[int, int, int]
"""Due ms, delayed partition, offset."""
BatchId = tuple[int, int, int, int]
"""Id of the first message of a batch, count, delayed partition, base offset."""


class Checkpoint(msgspec.Struct, array_like=True):
    """The timer index after a log entry: its runs, and the timers not in any run."""

    version: int
    index: int
    """Of the entry; the checkpoint may hold younger timers too."""
    next_number: int
    runs: list[tuple[int, int]]
    """(number, count of finished leading timers or RAW)"""
    timers: list[Timer]
    ids: list[tuple[bytes, int, int, int]]


class Damaged(Exception):
    """A timer file is corrupt; the index is rebuilt from the messages."""


def run_name(number: int) -> str:
    """File name of a run."""
    return f"{number:012d}.run"


def encode_run(delayed_partitions: Sequence[int], dues: array[int], refs: array[int], ids: Sequence[BatchId]) -> bytes:
    """Encode a run, sorted by due time unless raw. A ref packs an index into `delayed_partitions` and an offset."""
    if _SWAP:
        dues.byteswap()
        refs.byteswap()
    rest = b"".join(
        (
            struct.pack(f">{len(delayed_partitions)}I", *delayed_partitions),
            dues.tobytes(),
            refs.tobytes(),
            *(
                ID.pack(first >> 64, first & (1 << 64) - 1, count, partition_id, base)
                for first, count, partition_id, base in ids
            ),
        )
    )
    crc = google_crc32c.value(rest)
    return HEADER.pack(MAGIC, FORMAT, FORMAT ^ 0xFFFF, len(delayed_partitions), len(dues), len(ids), crc) + rest


class RunFile:
    """A run on disk. `at` is the first unfinished timer, or RAW. Pass `data` if the file was just written, and `first`,
    the earliest timer, if known. Raises Damaged for a corrupt file."""

    def __init__(
        self, number: int, opened: Callable[[], File], at: int = 0, data: bytes = b"", first: Timer | None = None
    ) -> None:
        self.number = number
        self.at = at
        self._opened = opened
        head = data[: HEADER.size] or opened().read_at(0, HEADER.size)
        if len(head) < HEADER.size:
            raise Damaged(f"run {number} is cut short")
        magic, version, complement, delayed_partitions, self.count, self._ids, crc = HEADER.unpack(head)
        if magic != MAGIC or version != FORMAT or version ^ complement != 0xFFFF:
            raise Damaged(f"run {number} has another format")
        size = delayed_partitions * 4 + self.count * 16 + self._ids * ID.size
        rest = memoryview(data)[HEADER.size :] if data else opened().read_at(HEADER.size, size)
        if not data and (len(rest) != size or google_crc32c.value(rest) != crc):
            raise Damaged(f"run {number} has a wrong checksum")
        self.delayed_partitions = struct.unpack_from(f">{delayed_partitions}I", rest)
        self._dues_at = HEADER.size + delayed_partitions * 4
        self._refs_at = self._dues_at + self.count * 8
        self._ids_at = self._refs_at + self.count * 8
        self._id_range = range(self._id(0)[0], sum(self._id(self._ids - 1)[:2])) if self._ids else range(0)
        self._block = array("q"), array("Q")
        self._block_at = 0
        self.first = first or (0, 0, 0)
        """The timer that is due first, of a raw run."""
        if at == RAW and first is None:
            dues = _array("q", bytes(rest[delayed_partitions * 4 : delayed_partitions * 4 + self.count * 8]))
            (self.first,) = self.read(dues.index(min(dues)), 1)

    @property
    def raw(self) -> bool:
        """Whether its timers are not sorted yet."""
        return self.at == RAW

    def timer(self) -> Timer | None:
        """The timer at `at`; None past the last. Of a raw run the one that is due first."""
        if self.at == RAW:
            return self.first
        if self.at >= self.count:
            return None
        if not 0 <= self.at - self._block_at < len(self._block[0]):
            self._block = self.columns(self.at, min(BLOCK, self.count - self.at))
            self._block_at = self.at

        dues, refs = self._block
        place = self.at - self._block_at
        return self._timer_of(dues[place], refs[place])

    def read(self, at: int, count: int) -> list[Timer]:
        """Read timers starting at `at`."""
        dues, refs = self.columns(at, min(count, self.count - at))
        return list(map(self._timer_of, dues, refs, strict=False))

    def _timer_of(self, due_ms: int, ref: int) -> Timer:
        return due_ms, self.delayed_partitions[ref >> OFFSET_BITS], ref & OFFSET_MASK

    def columns(self, at: int = 0, count: int | None = None) -> tuple[array[int], array[int]]:
        """Read due times and refs starting at `at`; all by default."""
        size = 8 * (self.count if count is None else count)
        file = self._opened()
        return (
            _array("q", file.read_at(self._dues_at + at * 8, size)),
            _array("Q", file.read_at(self._refs_at + at * 8, size)),
        )

    def ids(self) -> list[BatchId]:
        """All ids."""
        return self._read_ids(0, self._ids)

    def find(self, message_id: int) -> BatchId | None:
        """The batch that holds a message."""
        if message_id not in self._id_range:
            return None
        at = bisect_right(range(self._ids), message_id, key=lambda number: self._id(number)[0])
        return _holder(self._id(at - 1), message_id) if at else None

    def _id(self, at: int) -> BatchId:
        return self._read_ids(at, 1)[0]

    def _read_ids(self, at: int, count: int) -> list[BatchId]:
        rows = ID.iter_unpack(self._opened().read_at(self._ids_at + at * ID.size, count * ID.size))
        return [(high << 64 | low, size, partition_id, base) for high, low, size, partition_id, base in rows]


def find_in(ids: Sequence[BatchId], message_id: int) -> BatchId | None:
    """The last batch of a sorted list that holds a message."""
    at = bisect_right(ids, (message_id, 1 << 62, 0, 0))
    return _holder(ids[at - 1], message_id) if at else None


def _holder(found: BatchId, message_id: int) -> BatchId | None:
    return found if found[0] <= message_id < found[0] + found[1] else None


def _array(kind: str, data: bytes) -> array[int]:
    values: array[int] = array(kind)
    values.frombytes(data)
    if _SWAP:
        values.byteswap()
    return values


def in_order(dues: array[int], refs: array[int]) -> tuple[array[int], array[int]]:
    """Sort both columns by due time."""
    order = sorted(range(len(dues)), key=list(map(float, dues)).__getitem__)  # floats compare fastest
    return array("q", [dues[place] for place in order]), array("Q", [refs[place] for place in order])


def save_checkpoint(disk: Disk, directory: str, checkpoint: Checkpoint) -> None:
    """Replace the checkpoint durably. Raises OSError."""
    data = msgspec.msgpack.encode(checkpoint)
    replace_whole(disk, os.path.join(directory, CHECKPOINT), [_CRC.pack(google_crc32c.value(data)), data])


def load_checkpoint(disk: Disk, directory: str) -> Checkpoint:
    """Read the checkpoint. Raises Damaged if it is missing or corrupt, OSError."""
    path = os.path.join(directory, CHECKPOINT)
    if not disk.exists(path):
        raise Damaged("there is no checkpoint")
    data = contents(disk, path)
    if len(data) < 4 or _CRC.unpack_from(data)[0] != google_crc32c.value(data[4:]):
        raise Damaged("the checkpoint has a wrong checksum")
    try:
        checkpoint = msgspec.msgpack.decode(data[4:], type=Checkpoint)
    except msgspec.DecodeError as cause:
        raise Damaged(str(cause)) from cause
    if checkpoint.version != FORMAT:
        raise Damaged(f"the checkpoint has the format {checkpoint.version}")
    return checkpoint
