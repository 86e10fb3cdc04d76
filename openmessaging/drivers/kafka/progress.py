"""The formats of a group's progress in a partition. Does no I/O.

Kafka stores one offset and a metadata string per group and partition. The offset is that of the oldest unsettled
message. The metadata lists the later settled offsets and the attempts, as far as they fit:

    oms1 d9 s2-5,7 a0:1,6:1799124619,6:3

Numbers are relative to the offset. Here the application has received 9 messages, 2 to 5 and 7 are settled, 0 was
delivered once, and 6 was delivered three times and is due again at the given Unix time. The partition's next owner
resumes from this state. What does not fit is stored as a snapshot (`overflow.py`), to which the metadata points.

Releases up to 0.5.0 keep only the last entry of an offset and ignore negative ones, so due times and the pointer take
those forms. `spec/mappings/kafka.md` has the details.
"""

from __future__ import annotations

import base64
import zlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, pairwise

import msgspec

_PLAIN, _PACKED = "oms1", "oms2"
NOTHING_OPEN = f"{_PLAIN} d0 s a"
"""The metadata of a partition with no delivered or settled message beyond the committed offset."""
METADATA_BYTES = 4_000
"""Kafka refuses more than 4096 (`offset.metadata.max.bytes`)."""
_SETTLED_BYTES = 3_000
_UNPACKED_BYTES = 1 << 20
_POINTER = -1
"""The relative offset of the entries that point to a snapshot."""

Span = tuple[int, int]
"""A half-open range of offsets."""


class Pointer(msgspec.Struct, frozen=True):
    """The place of a snapshot: the CRC-32 of its bytes, and the offsets of the records that hold them."""

    checksum: int
    offsets: tuple[int, ...]


class Progress(msgspec.Struct):
    """A group's state in a partition beyond its committed offset."""

    begun: int
    """Unsettled messages below this offset were delivered at least once."""
    settled: list[Span] = []
    attempts: dict[int, int] = {}
    dues: dict[int, int] = {}
    """The Unix times in seconds at which waiting retries are due, by offset."""
    snapshot: Pointer | None = None
    """The place of an earlier state, to which this one adds."""

    def is_settled(self, offset: int) -> bool:
        """Whether the message at an offset is settled."""
        at = bisect_right(self.settled, offset, key=lambda span: span[0])
        return at > 0 and offset < self.settled[at - 1][1]

    def after(self, earlier: Progress) -> Progress:
        """Return the whole state, given the snapshot that this one points to."""
        settled = _merged([*earlier.settled, *self.settled])
        whole = Progress(self.begun, settled)

        attempts = earlier.attempts | self.attempts
        whole.attempts = {at: count for at, count in attempts.items() if not whole.is_settled(at)}
        whole.dues = {at: due for at, due in (earlier.dues | self.dues).items() if at in whole.attempts}
        return whole


class Metadata(msgspec.Struct, frozen=True):
    """The metadata string of a commit, and what it had room for."""

    text: str
    has_all_settled: bool
    has_all_attempts: bool


def encode_metadata(offset: int, progress: Progress) -> Metadata:
    """Encode as much of a state as fits into the metadata of a commit."""
    spans = [(first - offset, end - offset) for first, end in progress.settled]
    version, done = _PLAIN, ",".join([f"{a}-{b - 1}" if b > a + 1 else f"{a}" for a, b in spans])
    kept = len(spans)
    if len(done) > _SETTLED_BYTES:
        version = _PACKED
        while len(done := _packed(spans[:kept])) > _SETTLED_BYTES:
            kept = kept * 3 // 4

    text = f"{version} d{progress.begun - offset} s{done} a"
    entries, has_all_attempts = _fitting(_entries(offset, progress), METADATA_BYTES - len(text))
    return Metadata(text + entries, kept == len(spans), has_all_attempts)


def _entries(offset: int, progress: Progress) -> Iterator[str]:
    """Yield the parts of the list of attempts. A part is stored whole or not at all."""
    if (pointer := progress.snapshot) is not None:
        yield ",".join(f"{_POINTER}:{number}" for number in (pointer.checksum, *pointer.offsets))

    for at, count in sorted(progress.attempts.items()):
        entry = f"{at - offset}:{count}"
        due = progress.dues.get(at)
        yield entry if due is None else f"{at - offset}:{due},{entry}"


def decode_metadata(offset: int, text: str | None) -> Progress:
    """Decode commit metadata. That of other clients is ignored."""
    try:
        version, begun, done, made = (text or "").split(" ")
        if not is_ours(text) or len(text or "") > METADATA_BYTES + 100:
            return Progress(offset)

        spans = _unpacked(done[1:]) if version == _PACKED else list(map(_span, filter(None, done[1:].split(","))))
        progress = Progress(offset + int(begun[1:]), sorted((offset + a, offset + b) for a, b in spans))

        numbers: dict[int, list[int]] = {}
        for entry in filter(None, made[1:].split(",")):
            at, number = entry.split(":")
            numbers.setdefault(int(at), []).append(int(number))
    except ValueError, zlib.error:
        return Progress(offset)

    if pointer := numbers.pop(_POINTER, None):
        progress.snapshot = Pointer(pointer[0], tuple(pointer[1:]))
    progress.attempts = {offset + at: found[-1] for at, found in numbers.items()}
    progress.dues = {offset + at: found[-2] for at, found in numbers.items() if len(found) > 1}
    return progress


def is_ours(text: str | None) -> bool:
    """Whether this library wrote the metadata."""
    return (text or "").startswith((f"{_PLAIN} ", f"{_PACKED} "))


class _Snapshot(msgspec.Struct):
    """The stored form of a snapshot. Offsets and times are differences from the one before, which compress well."""

    settled: list[int]
    offsets: list[int]
    attempts: list[int]
    dues: list[int]


def encode_snapshot(progress: Progress) -> bytes:
    """Encode the settled offsets, attempts and due times of a state, however many there are."""
    offsets = sorted(progress.attempts)
    attempts = [progress.attempts[at] for at in offsets]
    dues = [progress.dues.get(at, 0) for at in offsets]

    snapshot = _Snapshot(_steps(chain(*progress.settled)), _steps(offsets), attempts, _steps(dues))
    return zlib.compress(msgspec.msgpack.encode(snapshot))


def decode_snapshot(data: bytes) -> Progress:
    """Decode the result of `encode_snapshot`."""
    snapshot = msgspec.msgpack.decode(zlib.decompress(data), type=_Snapshot)
    offsets = list(accumulate(snapshot.offsets))

    attempts = dict(zip(offsets, snapshot.attempts, strict=True))
    dues = {at: due for at, due in zip(offsets, accumulate(snapshot.dues), strict=True) if due}
    return Progress(0, _spans(snapshot.settled), attempts, dues)


def _merged(spans: Iterable[Span]) -> list[Span]:
    """Sort spans, and join those that overlap or touch."""
    merged: list[Span] = []
    for first, end in sorted(spans):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((first, end))
    return merged


def _span(text: str) -> Span:
    first, _, last = text.partition("-")
    return int(first), int(last or first) + 1


def _steps(numbers: Iterable[int]) -> list[int]:
    return [after - before for before, after in pairwise(chain((0,), numbers))]


def _spans(steps: Iterable[int]) -> list[Span]:
    edges = list(accumulate(steps))
    return list(zip(edges[::2], edges[1::2], strict=True))


def _packed(spans: Sequence[Span]) -> str:
    steps = ",".join(map(str, _steps(chain(*spans))))
    return base64.b64encode(zlib.compress(steps.encode())).decode()


def _unpacked(text: str) -> list[Span]:
    steps = zlib.decompressobj().decompress(base64.b64decode(text), _UNPACKED_BYTES)
    return _spans(map(int, steps.split(b",")))


def _fitting(parts: Iterable[str], room: int) -> tuple[str, bool]:
    """Join as many parts as fit, and tell whether all did."""
    kept: list[str] = []
    for part in parts:
        room -= len(part) + 1
        if room < 0:
            return ",".join(kept), False
        kept.append(part)
    return ",".join(kept), True
