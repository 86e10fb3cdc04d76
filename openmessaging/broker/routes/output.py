"""Builds a route's output batches, reusing the stored bytes where nothing changes.

Each target partition receives messages in source order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from openmessaging.broker.draft import Draft, batches
from openmessaging.broker.queue import Partition
from openmessaging.broker.state import Contents, State
from openmessaging.model.batch import (
    HEADER,
    HOLE,
    KEYED,
    SPARSE,
    Batch,
    BatchHeader,
    cut,
    encode,
    parse_header,
    unknown_header,
    with_own,
)
from openmessaging.model.driver.routing import Route
from openmessaging.model.message import Record, partition_of_key
from openmessaging.routing.steps import Subject

MIN_RUN = 8
"""Minimum adjacent messages that form a batch with their original header."""
Place = tuple[str, int, int | None]
"""A target, its partition, and a priority."""


class Piece(NamedTuple):
    """Part of a stored batch, as ordered ranges `[first, last)`."""

    partition: Partition
    base: int
    data: bytes
    """Empty if the batch is damaged."""
    header: BatchHeader
    spans: list[tuple[int, int]]


class Member(NamedTuple):
    """A message to forward."""

    position: int
    record: Record
    subject: Subject | None


def pieces(contents: Contents, partition: Partition, ranges: Iterable[tuple[int, int]]) -> Iterator[Piece]:
    """The stored batches that hold ranges of offsets, in order, each once. Raises `Code.STORAGE_SERVICE_ERROR`."""
    piece: Piece | None = None
    for start, end in ranges:
        at = start
        while at < end:
            if piece is None or at >= piece.base + piece.header.count:
                if piece is not None:
                    yield piece
                base, stop, data = contents.raw(partition.id, at)
                header = parse_header(data) if data else unknown_header(stop - base)
                piece = Piece(partition, base, data, header, [])
            first = max(at, piece.base) - piece.base
            last = min(end - piece.base, piece.header.count)
            if first < last:
                if piece.spans and piece.spans[-1][1] == first:
                    first = piece.spans.pop()[0]
                piece.spans.append((first, last))
            at = min(end, piece.base + piece.header.count)
    if piece is not None:
        yield piece


class Forwarding:
    """Puts messages of a route into a draft."""

    def __init__(self, draft: Draft, state: State, route: Route) -> None:
        self._draft = draft
        self._count = state.queues[route.source].count
        self._targets = [(name, state.queues[name].count) for name in route.targets]
        self._scattered: dict[Place, list[Record]] = {}
        self.bytes = 0
        """Bytes added to the draft."""

    def forward_whole(self, piece: Piece) -> bool:
        """Forward a piece unchanged; do nothing and return False if it must be decoded."""
        header = piece.header
        if piece.spans != [(0, header.count)] or header.attributes & SPARSE:
            return False
        if header.attributes & KEYED and any(count not in (1, self._count) for _, count in self._targets):
            return False
        batch = cut(piece.data, header)
        for name, count in self._targets:
            self._put((name, piece.partition.base % count, piece.partition.priority), batch)
        return True

    def forward(self, piece: Piece, members: Sequence[Member], shared: dict[str, Any]) -> None:
        """Forward messages of a piece, which have headers in common."""
        header = piece.header
        for name, count in self._targets:
            for number, chosen in self._spread(piece, members, count).items():
                place = name, number, piece.partition.priority
                if is_run(chosen, header):
                    self._put(place, _slice(piece.data, header, chosen))
                else:
                    owned = [with_own(header, shared, each.record, each.position) for each in chosen]
                    self._scattered.setdefault(place, []).extend(owned)

    def finish(self) -> None:
        """Add the buffered messages to the draft."""
        for place in list(self._scattered):
            self._flush(place)

    def _spread(self, piece: Piece, members: Sequence[Member], count: int) -> dict[int, list[Member]]:
        """Group messages by target partition, out of `count`."""
        by_number = piece.partition.base % count
        if count == 1:
            return {0: list(members)}
        same = count == self._count
        found: dict[int, list[Member]] = {}
        for member in members:
            moved = member.subject is not None and member.subject.moved
            key = member.record.message_key
            number = partition_of_key(key, count) if key is not None and (moved or not same) else by_number
            found.setdefault(number, []).append(member)
        return found

    def _put(self, place: Place, batch: Batch) -> None:
        if place in self._scattered:
            self._flush(place)
        name, number, priority = place
        self._draft.place(name, number, batch, priority)
        self.bytes += batch.size

    def _flush(self, place: Place) -> None:
        name, number, priority = place
        for batch in batches(self._scattered.pop(place), self._draft.now_ms):
            self._draft.place(name, number, batch, priority)
            self.bytes += batch.size


def is_run(members: Sequence[Member], header: BatchHeader) -> bool:
    """Whether messages are adjacent, unchanged, and enough for a batch of their own."""
    first, last = members[0].position, members[-1].position
    enough = len(members) >= min(MIN_RUN, header.count)
    unchanged = all(each.subject is None or not each.subject.changed for each in members)
    return enough and last - first == len(members) - 1 and unchanged


def _slice(data: bytes, header: BatchHeader, members: Sequence[Member]) -> Batch:
    """Encode adjacent messages with their original batch header, preserving ids and times."""
    return encode(
        [member.record for member in members],
        shared=data[HEADER.size : HEADER.size + header.shared_bytes],
        born_ms=header.born_ms,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        first_sequence=header.first_sequence + members[0].position,
        attributes=header.attributes & ~SPARSE,
        last_delta_ms=header.last_delta_ms,
    )


def members_of(piece: Piece, records: Sequence[Record]) -> Iterator[tuple[int, Record]]:
    """Yield a piece's positions and messages, skipping those removed by compaction."""
    for first, last in piece.spans:
        for position in range(first, last):
            if records[position] is not HOLE:
                yield position, records[position]


def changed_record(record: Record, subject: Subject) -> Record:
    """A message as the operators left it."""
    if not subject.changed:
        return record
    return Record(record.data, subject.key, subject.properties or None, record.headers)
